//! Chooses the name and the Unix name of a user that a sign-in creates.
//!
//! # Invariants
//! * Since [`ClusterVersion::KEY_ROTATION`], neither name has belonged to another person.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{UnixName, UserId};
use specs::version::ClusterVersion;
use specs::wire::client::{OpenIdIdentity, SsoProvider};
use specs::wire::revocation::Revoked;

use crate::command::VerifiedClaims;
use crate::state::State;
use crate::state::access::FIRST_ADMIN;

/// The length to which a user's name is cut, so that a number still fits behind it.
const NAME_BYTES_MAX: usize = 48;

pub(crate) struct NewNames {
    pub(crate) user: UserId,
    /// None if it equals the user's name.
    pub(crate) unix_name: Option<UnixName>,
}

/// The names that other people have or had.
#[derive(Default)]
struct TakenNames<'a> {
    users: BTreeSet<&'a str>,
    /// In lower case, because directory services ignore the case.
    unix_names: BTreeSet<String>,
    /// Removed users of which only the revocation list tells. Their Unix names are not known.
    unrecorded: BTreeSet<&'a str>,
}

/// Names like the provider's. A data directory may create [`FIRST_ADMIN`] at any time, so that name
/// is never free. At many providers a person chooses the name, and could choose another person's
/// Unix user. Linear in the users and the revocation list.
pub(crate) fn choose(
    state: &State,
    provider: &SsoProvider,
    claims: &VerifiedClaims,
) -> Result<NewNames, Fault> {
    let is_current = state.version >= ClusterVersion::KEY_ROTATION;
    let taken = if is_current {
        TakenNames::by_others(state, &claims.identity)
    } else {
        TakenNames::default()
    };
    let is_transliterated = is_current && !claims.ascii_name.is_empty();
    let stem = stem(if is_transliterated { &claims.ascii_name } else { &claims.name });
    let numbered = (2..u32::MAX).map(|number| format!("{stem}-{number}"));
    let mut names = [stem.clone()].into_iter().chain(numbered).flat_map(|it| UserId::new(&it));
    let user = names.find(|name| {
        !state.users.contains(name)
            && name.as_str() != FIRST_ADMIN
            && !taken.users.contains(name.as_str())
            && !taken.unix_names.contains(&format!("sso-{name}"))
    });
    let user = user.ok_or_else(|| Fault::new(FaultCode::Internal, "there is no free user name"))?;
    let is_trusted = provider.trusts_names
        && !taken.unix_names.contains(&claims.name.to_ascii_lowercase())
        && !taken.unrecorded.contains(stem.as_str());
    let claimed = UnixName::new(&claims.name).ok().filter(|_| is_trusted);
    let unix_name = claimed.or_else(|| UnixName::new(&format!("sso-{user}")).ok());
    Ok(NewNames { unix_name: unix_name.filter(|name| name.as_str() != user.as_str()), user })
}

/// People write an issuer with and without its final slash.
pub(crate) fn is_person(own: Option<&OpenIdIdentity>, person: &OpenIdIdentity) -> bool {
    own.is_some_and(|own| {
        own.subject == person.subject
            && own.issuer.trim_end_matches('/') == person.issuer.trim_end_matches('/')
    })
}

fn stem(wanted: &str) -> String {
    let local_part = wanted.split('@').next().unwrap_or_default();
    let words = local_part.split(|c: char| !c.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    let mut stem = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    stem.truncate(NAME_BYTES_MAX);
    Some(stem.trim_end_matches('-')).filter(|it| !it.is_empty()).unwrap_or("user").into()
}

impl<'a> TakenNames<'a> {
    fn by_others(state: &'a State, person: &OpenIdIdentity) -> Self {
        let mut taken = Self::default();
        for (name, user) in state.users.iter() {
            taken.add(name, user.unix_name.as_ref());
        }
        let mut recorded = BTreeSet::new();
        for former in state.former_names.values() {
            recorded.insert(&former.user);
            if !is_person(former.open_id.as_ref(), person) {
                taken.add(&former.user, former.unix_name.as_ref());
            }
        }
        for entry in state.revocations.values() {
            if let Revoked::User(name) = &entry.subject
                && !recorded.contains(name)
            {
                taken.add(name, None);
                taken.unix_names.insert(format!("sso-{name}"));
                taken.unrecorded.insert(name.as_str());
            }
        }
        taken
    }

    fn add(&mut self, user: &'a UserId, unix_name: Option<&UnixName>) {
        self.users.insert(user.as_str());
        let unix_name = unix_name.map_or(user.as_str(), UnixName::as_str);
        self.unix_names.insert(unix_name.to_ascii_lowercase());
    }
}

//! The records of access control: users, keys, the revocation list and the head of the audit log.
//! All of them are absent below [`ClusterVersion::USERS`].

use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::Blob;
use specs::id::{CallId, ControllerId, KeyId, NodeId, Revision, UnixName, UserId};
use specs::job::expose::EndpointId;
use specs::unit::{Millis, Timestamp};
#[cfg(doc)]
use specs::version::ClusterVersion;
use specs::wire::client::{
    KeyKind, NotifyChannel, OpenIdIdentity, PersonProfile, UserRights, UserRole,
};
use specs::wire::endpoint::Audience;
use specs::wire::revocation::{RevocationEntry, Revoked};

use super::site::Sponsor;
use super::table::Index;
use super::{AgreedState, State};

/// The name of the user that every site starts with.
pub const FIRST_ADMIN: &str = "admin";

specs::message! {
    pub struct User {
        1 => rights: UserRights,
        /// Jobs that were admitted before this revision belong to an earlier user of this name.
        2 => created: Revision,
        3 => created_at: Timestamp,
        /// The revision at which its role was last set. A merge ignores earlier entries.
        4 => changed: Revision,
        5 => open_id: Option<OpenIdIdentity>,
        /// Its jobs may use the account of its own name without a quota. Only [`FIRST_ADMIN`] has
        /// this, as before sites had users.
        6 => has_own_account: bool,
        /// None if its Unix user has the same name, and below [`ClusterVersion::TENANTS`].
        7 => unix_name: Option<UnixName>,
        /// Each sign-in sets its rights. Never below [`ClusterVersion::SIGN_ON`].
        8 => follows_groups: bool,
        /// Absent below [`ClusterVersion::KEY_ROTATION`], like the next two fields.
        1300 => profile: Option<PersonProfile>,
        /// None of its keys works until it signs in. Invariant: only if it follows its groups, like
        /// the next field.
        1301 => is_suspended: bool,
        /// The time from which it counts as suspended.
        1302 => sign_in_by: Option<Timestamp>,
        /// When it created its recent tokens. Empty below [`ClusterVersion::KEY_ROTATION`].
        1350 => token_creations: Vec<Timestamp>,
        /// Overrides the profile's address. Empty below [`ClusterVersion::BILLING`], like the next
        /// field.
        1610 => email: String,
        /// Counts only while the user is a gateway.
        1611 => sends: Option<NotifyChannel>,
    }

    /// The names that a user had before its removal, or before a change of its Unix name.
    pub struct FormerName {
        1 => user: UserId,
        2 => unix_name: Option<UnixName>,
        /// The only person to whom a sign-in gives them again.
        3 => open_id: Option<OpenIdIdentity>,
    }

    /// A public key that the site accepts.
    pub struct KeyRecord {
        1 => holder: KeyHolder,
        2 => kind: KeyKind,
        3 => added: Revision,
        4 => added_at: Timestamp,
        /// Absent unless it is the key of a token, like the next three fields.
        5 => expires_at: Option<Timestamp>,
        /// The highest role that the token has.
        6 => role: Option<UserRole>,
        /// `SubjectPublicKeyInfo`, DER.
        7 => public_key: Blob,
        /// The key that a login token was used for. The same login may be repeated.
        8 => used_by: Option<KeyId>,
        /// Present for the token of a session: the request that has registered it. Absent below
        /// [`ClusterVersion::SIGN_ON`].
        9 => sign_in: Option<CallId>,
        /// Absent below [`ClusterVersion::KEY_ROTATION`].
        1300 => sponsor: Option<Sponsor>,
        /// The credential with which its user created this token. Absent below
        /// [`ClusterVersion::KEY_ROTATION`], like the name.
        1350 => creator: Option<KeyId>,
        1351 => name: String,
    }

    /// A bearer key or a browser's pass. It enters one endpoint on behalf of its user.
    pub struct EndpointKey {
        1 => endpoint: EndpointId,
        2 => user: UserId,
        /// See [`User::created`].
        3 => user_created: Revision,
        /// The key, session or token with which the user has created it.
        4 => creator: KeyId,
        /// A pass is valid only while its creator is.
        5 => is_pass: bool,
        6 => name: String,
        7 => created_at: Timestamp,
        8 => expires_at: Option<Timestamp>,
        /// It is a bearer key whose creator had the role admin.
        9 => enters_all: bool,
        /// The sponsor on which its creator depends.
        10 => sponsor: Option<Sponsor>,
        /// It is a pass for the jobs of the submitter who shares the address. Never below
        /// [`ClusterVersion::V35`].
        2000 => is_invited: bool,
    }

    /// A submitter's jobs at an address that others may open. It counts only while one of those
    /// jobs has not ended.
    pub struct EndpointShare {
        1 => endpoint: EndpointId,
        2 => submitter: UserId,
        3 => audience: Audience,
        /// A later user of the same name is neither its submitter nor in its audience.
        4 => changed: Revision,
    }

    /// A BLAKE3 hash. It is stored inline because the state is cloned for every request.
    #[derive(Copy)]
    pub struct ChainHash {
        1 => high: u128,
        2 => low: u128,
    }

    /// The fields of access control that are not tables.
    #[derive(Default)]
    pub struct AccessHead {
        /// The number of the revocation list. Invariant: only grows.
        1 => list_number: u64,
        /// None while nothing is revoked.
        2 => list_digest: Option<u128>,
        /// The number of audit entries, and the hash of the last.
        3 => audit_entries: u64,
        4 => audit_hash: Option<ChainHash>,
        /// Removed controllers that may still be members of the Raft group. They are revoked once
        /// they have left it, because the change of membership may need their vote.
        5 => leaving_controllers: Vec<ControllerId>,
        /// Controllers up to this id were created without a recorded key, and announce it.
        6 => last_unrecorded_controller: ControllerId,
        /// The current recovery follows a rollback of the disk, so all administrators are admitted.
        7 => recovery_keeps_admins: bool,
        /// The limit that an admin has set for the tokens that users create.
        1350 => token_ttl_max: Option<Millis>,
        /// Used enrolment tokens were removed, so any name may have been a node's.
        1351 => has_forgotten_enrolments: bool,
    }
}

specs::choice! {
    /// The name that a key belongs to.
    #[derive(PartialOrd, Ord)]
    pub enum KeyHolder {
        1 => User(UserId),
        2 => Node(NodeId),
        3 => Controller(ControllerId),
    }
}

impl KeyRecord {
    /// The record of a key that is not a token.
    #[must_use]
    pub fn new(holder: KeyHolder, kind: KeyKind, added: Revision, added_at: Timestamp) -> Self {
        Self {
            holder,
            kind,
            added,
            added_at,
            expires_at: None,
            role: None,
            public_key: Blob::default(),
            used_by: None,
            sign_in: None,
            sponsor: None,
            creator: None,
            name: String::new(),
        }
    }
}

impl ChainHash {
    #[must_use]
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        let (high, low) = bytes.split_at(16);
        Self {
            high: u128::from_be_bytes(high.try_into().unwrap_or_default()),
            low: u128::from_be_bytes(low.try_into().unwrap_or_default()),
        }
    }

    #[must_use]
    pub fn to_blob(self) -> Blob {
        Blob([self.high.to_be_bytes(), self.low.to_be_bytes()].concat())
    }
}

impl State {
    /// The keys and tokens of a name.
    pub fn keys_of<'a>(
        &'a self,
        holder: &KeyHolder,
    ) -> impl Iterator<Item = (KeyId, &'a KeyRecord)> + use<'a> {
        let range = (holder.clone(), KeyId(0))..=(holder.clone(), KeyId(u128::MAX));
        let ids: Vec<KeyId> = self.holder_keys.range(range).map(|(key, ())| key.1).collect();
        ids.into_iter().filter_map(|id| Some((id, self.keys.get(&id)?)))
    }

    /// True if the key is in the site's revocation list.
    #[must_use]
    pub fn is_revoked(&self, key: KeyId) -> bool {
        self.revoked_keys.contains(&key)
    }

    pub(crate) fn forget_endpoint_keys(
        &mut self,
        selects: impl Fn(&Self, KeyId, &EndpointKey) -> bool,
    ) {
        let selected = self.endpoint_keys.iter().filter(|(id, key)| selects(self, **id, key));
        let ids: Vec<KeyId> = selected.map(|(id, _)| *id).collect();
        for id in &ids {
            self.agreed.endpoint_keys.remove(id);
        }
    }

    /// The controllers that were removed since the last rotation, and so have the current key.
    #[must_use]
    pub fn removed_key_holders(&self) -> Vec<ControllerId> {
        let rotated = self.authority.former.last().map_or(Revision(0), |key| key.revision);
        let entries = self.revocations.values().filter(|entry| entry.revision >= rotated);
        entries.filter_map(revoked_controller).collect()
    }
}

fn revoked_controller(entry: &RevocationEntry) -> Option<ControllerId> {
    match entry.subject {
        Revoked::Controller(id) => Some(id),
        Revoked::Key(_) | Revoked::User(_) | Revoked::Rights(_) | Revoked::Node(_) => None,
    }
}

pub(super) fn index_holders(agreed: &AgreedState) -> Index<(KeyHolder, KeyId), ()> {
    let mut index = Index::default();
    for (id, record) in agreed.keys.iter() {
        index.insert((record.holder.clone(), *id), ());
    }
    index
}

pub(super) fn index_revoked(agreed: &AgreedState) -> Index<KeyId, ()> {
    let mut index = Index::default();
    for entry in agreed.revocations.values() {
        if let Revoked::Key(revoked) = &entry.subject {
            index.insert(revoked.key, ());
        }
    }
    index
}

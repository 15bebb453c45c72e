//! Reads what a provider states about a person. See `specs/decisions/access.md`.
//!
//! The groups of the ID token are never merged with those of UserInfo. An outage of UserInfo would
//! otherwise lower a user's rights, or stop the sign-ins of sites that do not need it.

use federation_core::{ID_TOKEN_AGE_MAX, State, VerifiedClaims, plan_sign_in, users_of};
use federation_oidc::id_token::{self, Expected, SigningKeys};
use federation_oidc::{Claims, Memberships, Provider, ascii_name, base64_url};
use specs::fault::{Fault, FaultCode};
use specs::id::UserId;
use specs::unit::Timestamp;
use specs::wire::client::{OpenIdIdentity, SignInRequest, SsoProvider, provider_name};

use crate::shared::Shared;

/// The space for each list in the description of a refused person.
const NAMES_BYTES_MAX: usize = 300;
const GROUPS_BYTES_MAX: usize = 1_300;

pub(super) struct VerifiedPerson<'a> {
    provider: &'a SsoProvider,
    claims: Claims,
    /// Why the claims are only those of the ID token.
    user_info_fault: Option<Fault>,
}

impl<'a> VerifiedPerson<'a> {
    /// The keys are read for each sign-in, so a rotation at the provider needs no cache to expire.
    pub(super) async fn read(
        shared: &Shared,
        provider: &'a SsoProvider,
        args: &SignInRequest,
    ) -> Result<Self, Fault> {
        let found =
            Provider::discover(&provider.issuer).await.map_err(|it| at_leader(shared, it))?;
        let keys = found.signing_keys().await.map_err(|it| at_leader(shared, it))?;
        let expected = Expected {
            issuer: found.issuer(),
            client_id: &provider.client_id,
            nonce: &base64_url(&shared.env.crypto.sha256(&args.public_key.0)),
            now: shared.env.clock.wall(),
            age_max: ID_TOKEN_AGE_MAX,
        };
        let claims = id_token::verify(&args.id_token, &keys, &expected)?;
        let mut person = Self { provider, claims, user_info_fault: None };
        if person.needs_user_info()
            && let Err(fault) = person.add_user_info(&found, args, &keys, &expected).await
        {
            tracing::warn!(
                provider = provider_name(&provider.name),
                error = fault.message,
                "cannot read UserInfo; the sign-in has only the claims of its ID token"
            );
            person.user_info_fault = Some(at_leader(shared, fault));
        }
        Ok(person)
    }

    /// False if the person may have groups that did not arrive.
    pub(super) fn has_known_groups(&self) -> bool {
        let claim = &self.provider.groups_claim;
        let is_unreadable = self.claims.omits(claim) || self.claims.has_other_form(claim);
        !self.groups().is_empty() || (self.user_info_fault.is_none() && !is_unreadable)
    }

    /// The other groups of a person are not the site's business, and stay out of its state.
    pub(super) fn mapped_claims(&self, state: &State) -> VerifiedClaims {
        let memberships = Memberships::new(&self.groups());
        let mappings = state.sso.mappings_of(&self.provider.name);
        let mappings = mappings.filter(|it| memberships.contains(&it.group, it.includes_subgroups));
        let name = self.name().unwrap_or_default();
        VerifiedClaims {
            identity: OpenIdIdentity {
                issuer: self.provider.issuer.clone(),
                subject: self.claims.subject().to_owned(),
            },
            client_id: self.provider.client_id.clone(),
            groups: mappings.map(|it| it.group.clone()).collect(),
            ascii_name: ascii_name(&name),
            name,
            full_name: self.claims.full_name().unwrap_or_default(),
            email: self.claims.email().unwrap_or_default().to_owned(),
        }
    }

    /// The user of the session. A refusal for lack of claims names the cause of that lack.
    pub(super) fn plan_user(
        &self,
        state: &State,
        claims: &VerifiedClaims,
        at: Timestamp,
    ) -> Result<UserId, Fault> {
        // A user keeps its first name, which an outage must not choose.
        if let Some(cause) = self.user_info_fault.as_ref().filter(|it| it.code.is_retryable())
            && self.claims.user_name().is_none()
            && users_of(state, &claims.identity).next().is_none()
        {
            return Err(unread_claims(cause));
        }
        let mut fault = match plan_sign_in(state, claims, at) {
            Ok(plan) => return Ok(plan.user),
            Err(fault) => fault,
        };
        let has_mappings = state.sso.mappings_of(&self.provider.name).next().is_some();
        if fault.code != FaultCode::Forbidden || self.has_known_groups() || !has_mappings {
            return Err(fault);
        }
        let is_omitted = self.claims.omits(&self.provider.groups_claim);
        if let Some(cause) = self.user_info_fault.as_ref().filter(|_| !is_omitted) {
            return Err(unread_claims(cause));
        }
        fault.message += if is_omitted {
            "; the provider omits your groups, because there are too many"
        } else {
            "; the site cannot read your groups"
        };
        Err(fault)
    }

    /// The claims that have arrived, for a refused person and for the audit log.
    pub(super) fn describe(&self) -> String {
        let provider = provider_name(&self.provider.name);
        let claim = &self.provider.groups_claim;
        let names = listed(&self.claims.names(), NAMES_BYTES_MAX);
        let person = self.name().map(|name| format!(" for {name:?}")).unwrap_or_default();
        let groups: Vec<String> = self.groups().iter().map(|it| format!("{it:?}")).collect();
        let values = if groups.is_empty() && self.claims.has_other_form(claim) {
            format!("the claim {claim:?} is neither a text nor a list of texts")
        } else if groups.is_empty() {
            format!("no value of the claim {claim:?} has arrived")
        } else {
            format!("the claim {claim:?} has {}", listed(&groups, GROUPS_BYTES_MAX))
        };
        let failure = if self.user_info_fault.is_some() { "; UserInfo has failed" } else { "" };
        let text =
            format!("the provider {provider:?} sent the claims {names}{person}{failure}; {values}");
        // Backticks would show a person's text as a command.
        text.replace(|c: char| c == '`' || c.is_control(), "'")
    }

    fn groups(&self) -> Vec<String> {
        let SsoProvider { groups_claim, groups_separator, .. } = self.provider;
        self.claims.groups(groups_claim, groups_separator).unwrap_or_default()
    }

    /// A name that selects a Unix user must not come from a claim that the person can edit.
    fn name(&self) -> Option<String> {
        let name = self.claims.user_name();
        if self.provider.trusts_names {
            return name.map(str::to_owned);
        }
        name.or(self.claims.email()).map(str::to_owned).or_else(|| self.claims.full_name())
    }

    fn needs_user_info(&self) -> bool {
        let is_complete = !self.groups().is_empty() && self.claims.has_profile();
        !is_complete && !self.provider.skips_user_info
    }

    async fn add_user_info(
        &mut self,
        found: &Provider,
        args: &SignInRequest,
        keys: &SigningKeys,
        expected: &Expected<'_>,
    ) -> Result<(), Fault> {
        if let Some(body) = found.user_info(args.access_token.as_deref()).await? {
            let user_info =
                id_token::verify_user_info(&body, self.claims.subject(), keys, expected)?;
            self.claims.merge(user_info);
        }
        Ok(())
    }
}

/// The code is final: the gateway would take a retryable one for a fault of the controller.
fn unread_claims(cause: &Fault) -> Fault {
    let message = format!("cannot read your claims from the provider: {}", cause.message);
    Fault::new(FaultCode::Conflict, message).with_hint(
        "try again later; your rights are unchanged. For a provider that lists groups in its ID \
         tokens, an admin passes `--no-userinfo` to `federation sso set`",
    )
}

/// The gateway reaches the provider too, and the operator must know which machine could not.
fn at_leader(shared: &Shared, fault: Fault) -> Fault {
    Fault { message: format!("controller {}: {}", shared.id, fault.message), ..fault }
}

fn listed(items: &[String], bytes_max: usize) -> String {
    let mut bytes = 0;
    for (count, item) in items.iter().enumerate() {
        bytes += item.len() + ", ".len();
        if bytes > bytes_max {
            return format!("{} and {} more", items[..count].join(", "), items.len() - count);
        }
    }
    items.join(", ")
}

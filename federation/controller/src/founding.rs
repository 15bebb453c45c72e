//! Founds a site at the first start of its first controller.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fabric_quic::pki::{Credentials, key_facts};
use federation_core::{
    Command, FoundSite, PrepareAuthority, SetCountry, SetDefaultNotice, SetIsolation,
    SetRepairPolicy, SetTrust, State, UpdateUser,
};
use specs::site::NOTICE_MAX;
use specs::site::SiteSpec;
use specs::unit::Millis;
use specs::wire::client::UserSet;

use crate::data_dir::layout::{ADMIN, DataDir, admin_name};
use crate::shared::Shared;

/// The delay after a failed attempt to found the site.
const FOUND_RETRY_DELAY: Millis = Millis(20);

/// Initializes the Raft group and commits the site's settings. It is idempotent, so it can be
/// repeated after any interruption. A new site starts at the newest version, because it has no
/// earlier release to roll back to.
pub(crate) async fn found(shared: Arc<Shared>, spec: Arc<SiteSpec>, address: String) {
    loop {
        if is_founded(&shared.group.state(), &spec) {
            DataDir::forget_founding(&shared.local.dir);
            shared.is_founding.store(false, Ordering::Relaxed);
            return;
        }
        if shared.group.is_empty()
            && let Err(error) = shared.group.found(address.clone()).await
        {
            tracing::warn!(
                %error,
                "cannot initialize the Raft group; the new site is unavailable until a retry \
                 succeeds"
            );
        }
        match found_once(&shared, &spec, &address).await {
            Ok(()) => tracing::info!(site = %shared.site, "founded"),
            Err(why) => {
                tracing::debug!(why, "the founding is tried again");
                shared.env.sleep(FOUND_RETRY_DELAY).await;
            }
        }
    }
}

fn is_founded(state: &State, spec: &SiteSpec) -> bool {
    state.site.as_ref().is_some_and(|site| spec.trust.is_none() || site.trust.is_some())
}

async fn found_once(
    shared: &Arc<Shared>,
    spec: &Arc<SiteSpec>,
    address: &str,
) -> Result<(), String> {
    if shared.group.state().site.is_none() {
        // These fields need a later version than the one at which a log starts.
        let spec =
            SiteSpec { trust: None, isolation: None, is_country_stated: false, ..(**spec).clone() };
        let spec = Arc::new(spec);
        let command = FoundSite { spec, address: address.to_owned() };
        shared.propose(Command::FoundSite(command)).await.map_err(|fault| fault.to_string())?;
    }
    let Some(trust) = spec.trust else { return Ok(()) };
    loop {
        let version = shared.group.state().version;
        if version >= federation_core::KNOWN.newest {
            break;
        }
        let raised = shared.group.raise_version(version.next()).await;
        raised.map_err(|error| error.to_string())?;
    }
    if has_vouched_admin(shared) {
        let command = Command::UpdateUser(UpdateUser { change: known_keys_only() });
        shared.propose(command).await.map_err(|fault| fault.to_string())?;
    }
    let command = Command::SetDefaultNotice(SetDefaultNotice { notice: Some(NOTICE_MAX) });
    shared.propose(command).await.map_err(|fault| fault.to_string())?;
    let command = Command::SetRepairPolicy(SetRepairPolicy { preempts_equal_priority: true });
    shared.propose(command).await.map_err(|fault| fault.to_string())?;
    if spec.is_country_stated {
        let command = Command::SetCountry(SetCountry { country: spec.country });
        shared.propose(command).await.map_err(|fault| fault.to_string())?;
    }
    let chain = shared.key_ring().chain().clone();
    if !chain.records.is_empty() {
        let command = Command::PrepareAuthority(PrepareAuthority { chain });
        shared.propose(command).await.map_err(|fault| fault.to_string())?;
    }
    // The trust comes last: it completes the founding, and no request is served before that.
    if let Some(policy) = spec.isolation.clone() {
        let command = Command::SetIsolation(SetIsolation { change: policy.into() });
        shared.propose(command).await.map_err(|fault| fault.to_string())?;
    }
    shared
        .propose(Command::SetTrust(SetTrust { trust }))
        .await
        .map_err(|fault| fault.to_string())?;
    Ok(())
}

/// False if an earlier release created the directory. Its administrator has no voucher, and is
/// recorded on first use.
fn has_vouched_admin(shared: &Shared) -> bool {
    let admin = Credentials::load(&shared.env, &shared.local.dir.join("admin"), ADMIN).ok();
    let facts = admin.and_then(|admin| key_facts(&shared.env.crypto, admin.certificate()).ok());
    facts.is_some_and(|facts| !facts.voucher.0.is_empty())
}

fn known_keys_only() -> UserSet {
    UserSet { known_keys_only: true, ..UserSet::unchanged(admin_name()) }
}

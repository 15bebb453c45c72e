//! Sets and lists tenant prices and credits.

use federation_core::{Command, EnterCredit, Reply, SetPrices, visible_credits, visible_prices};
use specs::fault::{Fault, FaultCode};
use specs::version::ClusterVersion;
use specs::wire::client::{AccountCredits, CreditEntered, CreditRequest, Empty, TenantPrices};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) async fn set(
    shared: &Shared,
    request: &ClientRequest,
    TenantPrices { prices }: TenantPrices,
) -> Result<Empty, Fault> {
    shared.confirm().await?.version.require(ClusterVersion::BILLING, "a tenant price")?;
    audited::propose(shared, request, Command::SetPrices(SetPrices { prices })).await?;
    Ok(Empty {})
}

pub(crate) async fn list(shared: &Shared, request: &ClientRequest) -> Result<TenantPrices, Fault> {
    let state = shared.confirm().await?;
    Ok(TenantPrices { prices: visible_prices(&state, request.principal()?) })
}

pub(crate) async fn enter_credit(
    shared: &Shared,
    request: &ClientRequest,
    credit: CreditRequest,
) -> Result<CreditEntered, Fault> {
    shared.confirm().await?.version.require(ClusterVersion::BILLING, "a credit")?;
    let key = credit.key.clone();
    let command = EnterCredit { request: credit, at: shared.env.clock.wall() };
    let reply = audited::propose(shared, request, Command::EnterCredit(command)).await?;
    let Some(credit) = shared.confirm().await?.credits.get(&key).cloned() else {
        return Err(Fault::new(FaultCode::NotFound, format!("{} was purged", key.account)));
    };
    Ok(CreditEntered { credit, is_repeated: reply != Reply::Done })
}

pub(crate) async fn list_credits(
    shared: &Shared,
    request: &ClientRequest,
) -> Result<AccountCredits, Fault> {
    let state = shared.confirm().await?;
    Ok(AccountCredits { credits: visible_credits(&state, request.principal()?) })
}

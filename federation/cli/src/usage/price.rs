//! `federation usage price`.

use clap::{Args, Subcommand};
use federation_client::Client;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::id::{AccountId, GpuClass};
use specs::usage::PriceScope;
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, SetPriceRequest, TenantPrice, TenantPrices};
use specs::wire::method::rpc;

use crate::gpu::classes::{ClassScope, SiteClasses};
use crate::site::costs::parse_price;

#[derive(Debug, Subcommand)]
pub(crate) enum PriceCommand {
    /// List the prices; the most specific one applies: by account, then for spilled jobs, then by class
    Ls(FormatArgs),
    /// Set prices for the attempts that are placed from now on
    Set {
        /// Euros per GPU-hour with energy, for one class (`h200=4.50`) or for all others (`3.20`)
        #[arg(required = true, value_parser = parse_price, value_name = "[CLASS=]EUROS", allow_negative_numbers = true)]
        prices: Vec<SetPriceRequest>,
        #[command(flatten)]
        scope: PriceScopeArgs,
    },
    /// Remove one price
    Rm {
        /// Its GPU class; omit it to remove the price for all other classes
        class: Option<GpuClass>,
        #[command(flatten)]
        scope: PriceScopeArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PriceScopeArgs {
    /// Only for this account and its subaccounts [default: all accounts]
    #[arg(long)]
    account: Option<AccountId>,
    /// Only for jobs that run at a peer [default: all jobs]
    #[arg(long)]
    spilled: bool,
}

impl PriceScopeArgs {
    fn with_class(&self, class: Option<GpuClass>) -> PriceScope {
        PriceScope { account: self.account.clone(), is_spilled: self.spilled, class }
    }
}

pub(super) async fn run(app: &App, command: PriceCommand) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::BILLING, "a tenant price").await?;
    match command {
        PriceCommand::Ls(format) => app.output(format).list(&list(&mut client).await?, None)?,
        PriceCommand::Set { prices, scope } => set(&mut client, prices, &scope).await?,
        PriceCommand::Rm { class, scope } => {
            let removed = remove(&mut client, scope.with_class(class)).await?;
            app.note_deleted([removed]);
        }
    }
    client.close().await;
    Ok(())
}

async fn list(client: &mut Client) -> Outcome<Vec<TenantPrice>> {
    Ok(client.call(rpc::PriceList, &Empty {}).await?.prices)
}

async fn set(
    client: &mut Client,
    given: Vec<SetPriceRequest>,
    args: &PriceScopeArgs,
) -> Outcome<()> {
    let classes = SiteClasses::read(client, ClassScope::WithPeers).await?;
    let mut prices: Vec<TenantPrice> = Vec::new();
    for SetPriceRequest { class, price } in given {
        let class = class.map(|it| classes.resolve_or_warn(&it, "its price applies to nothing"));
        let scope = args.with_class(class);
        if prices.iter().any(|earlier| earlier.scope == scope) {
            return Err(Failure::usage("two prices are for the same class")
                .with_hint("name each class once, such as `3.20 h200=4.50`"));
        }
        prices.push(TenantPrice { scope, price: Some(price) });
    }
    client.call(rpc::PriceSet, &TenantPrices { prices }).await?;
    note("the prices apply from now on; running attempts keep theirs");
    warn_of_unpriced(client, &args.with_class(None)).await
}

/// Returns the removed price.
async fn remove(client: &mut Client, mut scope: PriceScope) -> Outcome<TenantPrice> {
    let before = list(client).await?;
    if before.iter().all(|it| it.scope != scope) {
        let classes = SiteClasses::read(client, ClassScope::WithPeers).await?;
        scope.class = scope.class.map(|class| classes.resolve(&class));
    }
    // The request comes first, so that a user without the right learns that.
    let prices = vec![TenantPrice { scope: scope.clone(), price: None }];
    client.call(rpc::PriceSet, &TenantPrices { prices }).await?;
    let Some(removed) = before.into_iter().find(|it| it.scope == scope) else {
        return Err(Failure::new(FaultCode::NotFound, "there is no such price").with_hint(
            "give its class, --account and --spilled as in `federation usage price ls`",
        ));
    };
    warn_of_unpriced(client, &scope).await?;
    Ok(removed)
}

async fn warn_of_unpriced(client: &mut Client, changed: &PriceScope) -> Outcome<()> {
    let prices = list(client).await?;
    let mut general = prices.iter().filter(|it| it.scope.covers(changed.is_spilled, None));
    let is_covered = general.any(|it| {
        let Some(owner) = &it.scope.account else { return true };
        changed.account.as_ref().is_some_and(|account| account.is_within(owner))
    });
    if !is_covered {
        note(
            "warning: for a class without a price, a tenant pays the host's costs and sees them in \
             its reports; a price without a class covers all classes",
        );
    }
    Ok(())
}

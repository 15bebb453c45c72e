//! `federation quota …`.

pub(crate) mod budget;
mod purge;

use clap::{Args, Subcommand};
use federation_client::Client;
use federation_client::documents::quota::{
    counts, guaranteed_text, max_text, pool_uid, used_text, weight,
};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{FormatArgs, parse_bytes, parse_gpus};
use federation_terminal::output::{Output, note};
use specs::fault::FaultCode;
use specs::id::{AccountId, GpuClass};
use specs::job::files::size_text;
use specs::quota::{Limit, Priorities};
use specs::unit::GpuCount;
use specs::version::ClusterVersion;
use specs::wire::client::{
    CpuLimit, PriceLimit, QuotaListRequest, QuotaView, QuotaViews, RemoveQuotaRequest,
    SetQuotaRequest, StorageLimit,
};
use specs::wire::method::rpc;

use crate::gpu::classes::{ClassScope, SiteClasses};
use budget::BudgetFlags;
use purge::PurgeOptions;

pub(crate) async fn run(app: &App, command: QuotaCommand) -> Outcome<()> {
    match command {
        QuotaCommand::Ls { guests: true, format } => {
            let mut client = app.client()?;
            let request = QuotaListRequest { with_guests: true };
            let views = client.call(rpc::QuotaList, &request).await?;
            let stale = client.close().await;
            app.output(format).as_of(stale).list(&views.guests, Some(views.revision))
        }
        QuotaCommand::Ls { guests: false, format } => {
            let mut client = app.client()?;
            let views =
                client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await?;
            let stale = client.close().await;
            app.output(format).as_of(stale).list(&views.quotas, Some(views.revision))
        }
        QuotaCommand::Show { account, format } => show(app, &account, app.output(format)).await,
        QuotaCommand::Add(args) => add(app, args).await,
        QuotaCommand::Set(args) => set(app, args).await,
        QuotaCommand::Rm { account, purge: true, yes, dry_run } => {
            purge::run(app, account, PurgeOptions { is_confirmed: yes, is_dry_run: dry_run }).await
        }
        QuotaCommand::Rm { account, purge: false, .. } => remove(app, account).await,
    }
}

async fn add(app: &App, args: QuotaSetArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let views = client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await?;
    client.close().await;
    let account = &args.account;
    if views.quotas.iter().any(|view| view.account == *account && view.quota.is_some()) {
        let failure = Failure::new(FaultCode::Conflict, format!("the account {account} exists"));
        return Err(failure.with_hint(format!("change it with `federation account set {account}`")));
    }
    set(app, QuotaSetArgs { weight: args.weight.or(Some(specs::quota::Quota::WEIGHT)), ..args })
        .await
}

/// The help of `set` explains the less common flags.
fn hide_flag(argument: clap::Arg) -> clap::Arg {
    let common = ["max", "model", "budget-hours"];
    let is_rare = argument.get_long().is_some_and(|name| !common.contains(&name));
    argument.hide(is_rare)
}

async fn remove(app: &App, account: AccountId) -> Outcome<()> {
    let mut client = app.client()?;
    let before = client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await?;
    let request = RemoveQuotaRequest { account: account.clone() };
    client.call(rpc::QuotaRemove, &request).await?;
    client.close().await;
    app.note_deleted(before.quotas.into_iter().filter(|view| view.account == account));
    note(&format!(
        "the quota of {account} is removed; those of its parent accounts still apply. Without \
         any, its waiting jobs start only once it is set up again. It keeps its users, its files, \
         its fair share and its Unix user id until `federation account rm {account} --purge`"
    ));
    Ok(())
}

async fn show(app: &App, account: &AccountId, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let views = client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await?;
    let stale = client.close().await;
    let view = find(&views, account).ok_or_else(|| {
        let failure = Failure::new(FaultCode::NotFound, format!("there is no account {account}"));
        failure.with_hint("see `federation account ls`")
    })?;
    let line = account.line().filter_map(|above| find(&views, &above)?.quota.as_ref());
    let Priorities { max, default } = Priorities::of(line);
    output.as_of(stale).one(view, Some(views.revision), || {
        vec![
            ("Account", view.account.to_string()),
            ("Limit", max_text(view).unwrap_or_else(|| "-".into())),
            ("Guaranteed", guaranteed_text(view).unwrap_or_else(|| "-".into())),
            ("Weight", weight(view).to_string()),
            ("In use", used_text(view)),
            ("Recent use", counts(&view.lately, view.lately_cpu_milli)),
            ("Budget", view.budget.as_ref().map(budget::describe).unwrap_or_default()),
            ("Storage used", size_text(view.stored_bytes)),
            ("Priority", format!("up to {max}; {default} if a job names none")),
            ("Unix user id", pool_uid(view).map(|uid| uid.to_string()).unwrap_or_default()),
        ]
    })
}

fn find<'a>(views: &'a QuotaViews, account: &AccountId) -> Option<&'a QuotaView> {
    views.quotas.iter().find(|view| view.account == *account)
}

async fn set(app: &App, args: QuotaSetArgs) -> Outcome<()> {
    let QuotaSetArgs {
        account,
        class,
        max,
        guaranteed,
        no_limit,
        cpus,
        no_cpu_limit,
        storage,
        no_storage_limit,
        max_price,
        no_max_price,
        weight,
        priority_max,
        priority_default,
        budget,
    } = args;
    let price = (max_price.is_some() || no_max_price).then_some(PriceLimit { max: max_price });
    let budget = budget.change();
    let has_priority = priority_max.is_some() || priority_default.is_some();
    let has_limit = max.is_some() || guaranteed.is_some() || no_limit;
    let cpus = (cpus.is_some() || no_cpu_limit).then_some(CpuLimit { max: cpus });
    let storage =
        (storage.is_some() || no_storage_limit).then_some(StorageLimit { max_bytes: storage });
    let has_other_limit =
        cpus.is_some() || storage.is_some() || budget.is_some() || price.is_some();
    if !has_limit && weight.is_none() && !has_priority && !has_other_limit {
        return Err(no_setting());
    }
    let mut client = app.client()?;
    let features = [
        (cpus.is_some(), ClusterVersion::ISOLATION, "a quota of CPUs"),
        (storage.is_some(), ClusterVersion::FILES, "a storage limit"),
        (price.is_some(), ClusterVersion::V35, "a highest price"),
    ];
    for (_, version, name) in features.into_iter().filter(|(is_used, ..)| *is_used) {
        client.require_version(version, name).await?;
    }
    if let Some(change) = budget {
        budget::check_version(&mut client, change).await?;
    }
    let class = match class {
        Some(name) => Some(limit_class(&mut client, &account, name).await?),
        None => None,
    };
    let limit = Limit { class, guaranteed: guaranteed.unwrap_or_default(), max };
    let request = SetQuotaRequest {
        account: account.clone(),
        limit: has_limit.then_some(limit),
        weight: weight.unwrap_or(0),
        priority_max,
        priority_default,
        cpus,
        storage,
        budget,
        price,
        removes_priority_default: false,
    };
    let changed = client.call(rpc::QuotaSet, &request).await?;
    client.close().await;
    if has_priority && !changed.knows_priorities {
        let message = "the site's controllers are of an older release, which sets no priorities";
        return Err(Failure::new(FaultCode::VersionMismatch, message));
    }
    changed.remarks.iter().for_each(|remark| note(&format!("note: {remark}")));
    note(&format!("the quota applies to {account} and all accounts below it from now on"));
    Ok(())
}

fn no_setting() -> Failure {
    let failure = Failure::new(FaultCode::InvalidArgument, "no setting was given");
    let hint = "give --max, --guaranteed, --no-limit, --cpus, --no-cpu-limit, --storage, \
             --no-storage-limit, --budget-hours, --budget-eur, --budget-mode, --no-budget, \
             --max-price, --no-max-price, --weight, --priority-max or --priority-default";
    failure.with_hint(hint)
}

/// Resolves a class name. An existing limit under that name can always be changed or removed.
async fn limit_class(
    client: &mut Client,
    account: &AccountId,
    name: GpuClass,
) -> Outcome<GpuClass> {
    let views = client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await?;
    let own = views.quotas.iter().filter(|view| view.account == *account);
    let mut limits = own.filter_map(|view| view.quota.as_ref()).flat_map(|quota| &quota.limits);
    if limits.any(|limit| limit.class.as_ref() == Some(&name)) {
        return Ok(name);
    }
    Ok(SiteClasses::read(client, ClassScope::WithPeers).await?.resolve(&name))
}

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List the accounts with their limits, current use, recent use and budgets
    Ls {
        /// List the Unix user ids that accounts of peers have at this site; needs access to all
        /// accounts
        #[arg(long)]
        guests: bool,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Show an account's limits, use and allowed job priorities
    Show {
        account: AccountId,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Create an account; takes all flags of `account set`
    #[command(mut_args = hide_flag)]
    Add(QuotaSetArgs),
    /// Set the limits of an account and its subaccounts, across this site and its peers
    Set(QuotaSetArgs),
    /// Remove an account's own limits, or purge the account
    Rm {
        account: AccountId,
        /// Delete the account and its subaccounts, with their results, checkpoints, uploads, users,
        /// secrets, registry logins, data sets, budgets, fair-share usage and Unix user ids;
        /// usage records
        /// stay
        #[arg(long)]
        purge: bool,
        /// Delete stored files without asking
        #[arg(long, short, requires = "purge")]
        yes: bool,
        /// List what a purge would delete, and change nothing
        #[arg(long, requires = "purge")]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct QuotaSetArgs {
    /// The account's path, such as `acme/vision/ada`
    pub(crate) account: AccountId,
    /// The GPU model that the limits apply to [default: all models together]
    #[arg(long = "model", alias = "class", value_name = "MODEL")]
    pub(crate) class: Option<GpuClass>,
    /// Most GPUs that the account may use at once
    #[arg(long, alias = "gpus", value_parser = parse_gpus, value_name = "GPUS")]
    pub(crate) max: Option<GpuCount>,
    /// GPUs guaranteed to the account: while it uses fewer, its jobs go before those of accounts
    /// above their guarantee
    #[arg(long, value_parser = parse_gpus, value_name = "GPUS")]
    pub(crate) guaranteed: Option<GpuCount>,
    /// Remove the GPU limit for the class
    #[arg(long, conflicts_with_all = ["max", "guaranteed"])]
    pub(crate) no_limit: bool,
    /// Most CPUs that the account's CPU-only jobs may use at once
    #[arg(long, value_name = "N")]
    pub(crate) cpus: Option<u32>,
    /// Remove the CPU limit
    #[arg(long, conflicts_with = "cpus")]
    pub(crate) no_cpu_limit: bool,
    /// Most space that the account's files may use in this site's stores, such as `2Ti`
    #[arg(long, value_parser = parse_bytes, value_name = "SIZE")]
    pub(crate) storage: Option<u64>,
    /// Remove the storage limit
    #[arg(long, conflicts_with = "storage")]
    pub(crate) no_storage_limit: bool,
    /// Most euros that the account's jobs pay for a GPU-hour at a peer; excludes peers without a price
    #[arg(long, value_parser = crate::decimal::parse_euros, value_name = "EUROS", conflicts_with = "class")]
    pub(crate) max_price: Option<specs::unit::MicroEuro>,
    /// Remove the highest price
    #[arg(long, conflicts_with = "max_price")]
    pub(crate) no_max_price: bool,
    /// The account's fair-share weight, relative to its sibling accounts [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000), value_name = "N")]
    pub(crate) weight: Option<u32>,
    /// Highest priority of new jobs of the account and its subaccounts; 100 for no limit
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=100), value_name = "N")]
    pub(crate) priority_max: Option<u32>,
    /// Priority of new jobs that set none [default: that of the parent account, or 50]
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=100), value_name = "N")]
    pub(crate) priority_default: Option<u32>,
    #[command(flatten)]
    pub(crate) budget: BudgetFlags,
}

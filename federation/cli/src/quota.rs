//! `federation quota …`.

mod purge;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::id::{AccountId, GpuClass};
use specs::job::files::size_text;
use specs::quota::{Limit, Priorities, Quota};
use specs::unit::{GpuCount, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{
    ClassCount, CpuLimit, Empty, GuestUidView, QuotaChanged, QuotaListRequest, QuotaView,
    QuotaViews, RemoveQuotaRequest, SetQuotaRequest, StorageLimit,
};
use specs::wire::method::Method;

use crate::app::App;
use crate::client::Client;
use crate::error::{Failure, Outcome};
use crate::gpu::classes::{ClassScope, SiteClasses};
use crate::options::{FormatArgs, parse_bytes, parse_gpus};
use crate::output::{Item, Listed, Output, note};
use purge::PurgeOptions;

pub(crate) async fn run(app: &App, command: QuotaCommand) -> Outcome<()> {
    match command {
        QuotaCommand::Ls { guests: true, format } => {
            let mut client = app.client()?;
            let request = QuotaListRequest { with_guests: true };
            let views: QuotaViews = client.read(Method::QuotaList, &request).await?;
            let stale = client.close().await;
            app.output(format).as_of(stale).list(&views.guests, Some(views.revision))
        }
        QuotaCommand::Ls { guests: false, format } => {
            let mut client = app.client()?;
            let views: QuotaViews = client.read(Method::QuotaList, &Empty {}).await?;
            let stale = client.close().await;
            app.output(format).as_of(stale).list(&views.quotas, Some(views.revision))
        }
        QuotaCommand::Show { account, format } => show(app, &account, app.output(format)).await,
        QuotaCommand::Set(args) => set(app, args).await,
        QuotaCommand::Rm { account, purge: true, yes, dry_run } => {
            purge::run(app, account, PurgeOptions { is_confirmed: yes, is_dry_run: dry_run }).await
        }
        QuotaCommand::Rm { account, purge: false, .. } => remove(app, account).await,
    }
}

async fn remove(app: &App, account: AccountId) -> Outcome<()> {
    let mut client = app.client()?;
    let before: QuotaViews = client.read(Method::QuotaList, &Empty {}).await?;
    let request = RemoveQuotaRequest { account: account.clone() };
    let Empty {} = client.change(Method::QuotaRemove, &request).await?;
    client.close().await;
    app.note_deleted(before.quotas.into_iter().filter(|view| view.account == account));
    note(&format!(
        "the quota of {account} is removed; those of its parent accounts still apply. Without \
         any, its waiting jobs start only once it is set up again. It keeps its users, its files, \
         its recorded usage and its Unix user id until `federation quota rm {account} --purge`"
    ));
    Ok(())
}

async fn show(app: &App, account: &AccountId, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let views: QuotaViews = client.read(Method::QuotaList, &Empty {}).await?;
    let stale = client.close().await;
    let view = find(&views, account).ok_or_else(|| {
        let failure = Failure::new(FaultCode::NotFound, format!("there is no account {account}"));
        failure.with_hint("see `federation quota ls`")
    })?;
    let line = account.line().filter_map(|above| find(&views, &above)?.quota.as_ref());
    let Priorities { max, default } = Priorities::of(line);
    output.as_of(stale).one(view, Some(views.revision), || {
        vec![
            ("Account", view.account.to_string()),
            ("Limit", max_text(view).unwrap_or_else(|| "-".into())),
            ("Guaranteed", guaranteed_text(view).unwrap_or_else(|| "-".into())),
            ("Weight", weight(view).to_string()),
            ("In use", counts(&view.used, view.used_cpu_milli)),
            ("Recent use", counts(&view.lately, view.lately_cpu_milli)),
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
        weight,
        priority_max,
        priority_default,
    } = args;
    let has_priority = priority_max.is_some() || priority_default.is_some();
    let has_limit = max.is_some() || guaranteed.is_some() || no_limit;
    let cpus = (cpus.is_some() || no_cpu_limit).then_some(CpuLimit { max: cpus });
    let storage =
        (storage.is_some() || no_storage_limit).then_some(StorageLimit { max_bytes: storage });
    if !has_limit && weight.is_none() && !has_priority && cpus.is_none() && storage.is_none() {
        let failure = Failure::new(FaultCode::InvalidArgument, "no setting was given");
        let hint = "give --max, --guaranteed, --no-limit, --cpus, --no-cpu-limit, --storage, \
             --no-storage-limit, --weight, --priority-max or --priority-default";
        return Err(failure.with_hint(hint));
    }
    let mut client = app.client()?;
    if cpus.is_some() {
        client.require_version(ClusterVersion::ISOLATION, "quotas of CPUs").await?;
    }
    if storage.is_some() {
        client.require_version(ClusterVersion::FILES, "quotas of storage").await?;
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
    };
    let changed: QuotaChanged = client.change(Method::QuotaSet, &request).await?;
    client.close().await;
    if has_priority && !changed.knows_priorities {
        let message = "the site's controllers are of an older release, which sets no priorities";
        return Err(Failure::new(FaultCode::VersionMismatch, message));
    }
    changed.remarks.iter().for_each(|remark| note(&format!("note: {remark}")));
    note(&format!("the quota applies to {account} and all accounts below it from now on"));
    Ok(())
}

/// Resolves a class name. An existing limit under that name can always be changed or removed.
async fn limit_class(
    client: &mut Client,
    account: &AccountId,
    name: GpuClass,
) -> Outcome<GpuClass> {
    let views: QuotaViews = client.read(Method::QuotaList, &Empty {}).await?;
    let own = views.quotas.iter().filter(|view| view.account == *account);
    let mut limits = own.filter_map(|view| view.quota.as_ref()).flat_map(|quota| &quota.limits);
    if limits.any(|limit| limit.class.as_ref() == Some(&name)) {
        return Ok(name);
    }
    Ok(SiteClasses::read(client, ClassScope::WithPeers).await?.resolve(&name))
}

fn class_text(class: Option<&GpuClass>) -> String {
    class.map_or_else(|| "all".into(), ToString::to_string)
}

/// GPUs by class, and the CPUs of jobs without GPUs.
fn counts(counts: &[ClassCount], cpu_milli: u64) -> String {
    let gpus = counts.iter().map(|it| format!("{} {}", it.gpus, it.class));
    let cpus = Some(cpu_milli.saturating_add(500) / 1_000).filter(|cpus| *cpus > 0);
    let texts: Vec<String> = gpus.chain(cpus.map(cpus_text)).collect();
    if texts.is_empty() { "0".into() } else { texts.join(", ") }
}

fn cpus_text(cpus: u64) -> String {
    if cpus == 1 { "1 CPU".into() } else { format!("{cpus} CPUs") }
}

fn joined(texts: Vec<String>) -> Option<String> {
    (!texts.is_empty()).then(|| texts.join(", "))
}

/// The account's upper limits, as text.
fn max_text(view: &QuotaView) -> Option<String> {
    let limits = view.quota.iter().flat_map(|quota| &quota.limits);
    let limits = limits.filter_map(|it| it.max.map(|max| (max, &it.class)));
    let gpus = limits.map(|(max, class)| format!("{max} {}", class_text(class.as_ref())));
    let cpus = view.quota.as_ref().and_then(|quota| quota.cpus_max);
    let storage = view.storage_max_bytes.map(size_text);
    joined(gpus.chain(cpus.map(|max| cpus_text(max.into()))).chain(storage).collect())
}

/// The account's guarantees, as text.
fn guaranteed_text(view: &QuotaView) -> Option<String> {
    let limits = view.quota.iter().flat_map(|quota| &quota.limits);
    let limits = limits.filter(|it| it.guaranteed.0 > 0);
    joined(
        limits.map(|it| format!("{} {}", it.guaranteed, class_text(it.class.as_ref()))).collect(),
    )
}

fn weight(view: &QuotaView) -> u32 {
    view.quota.as_ref().map_or(Quota::WEIGHT, Quota::weight)
}

fn pool_uid(view: &QuotaView) -> Option<u32> {
    (view.pool_uid != 0).then_some(view.pool_uid)
}

impl Listed for GuestUidView {
    const KIND: &'static str = "GuestAccount";
    const HEADERS: &'static [&'static str] = &["HOME", "ACCOUNT", "UID", "NOTE"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(&self.home),
            Item::of(&self.account),
            Item::of(self.pool_uid),
            Item::maybe(self.is_replaced.then_some("an earlier account of this name")),
        ]
    }

    fn name(&self) -> String {
        format!("{}:{}", self.home, self.account)
    }

    fn json(&self) -> Value {
        json!({
            "home": self.home.as_str(),
            "account": self.account.as_str(),
            "pool_uid": self.pool_uid,
            "replaced": self.is_replaced,
        })
    }
}

impl Listed for QuotaView {
    const KIND: &'static str = "Quota";
    const HEADERS: &'static [&'static str] = &[
        "ACCOUNT",
        "MAX",
        "GUARANTEED",
        "WEIGHT",
        "USED",
        "RECENT USE",
        "PRIORITY MAX",
        "PRIORITY DEFAULT",
        "UID",
    ];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let quota = self.quota.as_ref();
        vec![
            Item::of(&self.account),
            Item::maybe(max_text(self)),
            Item::maybe(guaranteed_text(self)),
            Item::of(weight(self)),
            Item::of(counts(&self.used, self.used_cpu_milli)),
            Item::of(counts(&self.lately, self.lately_cpu_milli)),
            Item::maybe(quota.and_then(|quota| quota.priority_max)),
            Item::maybe(quota.and_then(|quota| quota.priority_default)),
            Item::maybe(pool_uid(self)),
        ]
    }

    fn name(&self) -> String {
        self.account.to_string()
    }

    fn json(&self) -> Value {
        let limits: Vec<Value> =
            self.quota.iter().flat_map(|quota| &quota.limits).map(limit_json).collect();
        json!({
            "account": self.account.as_str(),
            "known": self.quota.is_some(),
            "limits": limits,
            "weight": weight(self),
            "priority_max": self.quota.as_ref().and_then(|quota| quota.priority_max),
            "priority_default": self.quota.as_ref().and_then(|quota| quota.priority_default),
            "pool_uid": pool_uid(self),
            "used": self.used.iter().map(count_json).collect::<Vec<_>>(),
            "lately": self.lately.iter().map(count_json).collect::<Vec<_>>(),
            "cpus_max": self.quota.as_ref().and_then(|quota| quota.cpus_max),
            "used_cpu_milli": self.used_cpu_milli,
            "lately_cpu_milli": self.lately_cpu_milli,
            "stored_bytes": self.stored_bytes,
            "storage_max_bytes": self.storage_max_bytes,
        })
    }
}

fn limit_json(limit: &Limit) -> Value {
    json!({
        "class": limit.class.as_ref().map(ToString::to_string),
        "guaranteed": limit.guaranteed.0,
        "max": limit.max.map(|max| max.0),
    })
}

fn count_json(count: &ClassCount) -> Value {
    json!({ "class": count.class.as_str(), "gpus": count.gpus.0 })
}

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List the accounts with their limits, current use and recent use
    #[command(visible_alias = "list")]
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
    /// Set the limits of an account and its subaccounts, across this site and its peers
    Set(QuotaSetArgs),
    /// Remove an account's own limits, or purge the account
    #[command(visible_alias = "remove")]
    Rm {
        account: AccountId,
        /// Delete the account and its subaccounts, with their results, checkpoints, uploads, users, registry logins, data sets, recorded usage and Unix user ids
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
    /// The GPU class that the limits apply to [default: all classes together]
    #[arg(long, value_name = "CLASS")]
    pub(crate) class: Option<GpuClass>,
    /// Most GPUs that the account may use at once
    #[arg(long, value_parser = parse_gpus, value_name = "GPUS")]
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
    /// The account's fair-share weight, relative to its sibling accounts [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000), value_name = "N")]
    pub(crate) weight: Option<u32>,
    /// Highest priority of new jobs of the account and its subaccounts; 100 for no limit
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=100), value_name = "N")]
    pub(crate) priority_max: Option<u32>,
    /// Priority of new jobs that set none [default: that of the parent account, or 50]
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=100), value_name = "N")]
    pub(crate) priority_default: Option<u32>,
}

//! `federation reservation …`.

pub(crate) mod args;

use federation_client::Client;
use federation_client::display::{self, joined};
use federation_client::documents::reservation::state;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::{Output, note};
use jiff::tz::TimeZone;
use specs::fault::FaultCode;
use specs::id::{AccountId, ReservationName};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{
    CreateReservationRequest, DeleteReservationRequest, Empty, Period, QuotaListRequest,
    ReservationView,
};
use specs::wire::method::rpc;

use crate::access::hidden::jobs_text;
use args::{CreateArgs, Moment, ReservationCommand, repeated};

/// The default of `--until`.
const YEAR: Millis = Millis(365 * 86_400_000);

pub(crate) async fn run(app: &App, command: ReservationCommand) -> Outcome<()> {
    match command {
        ReservationCommand::Ls(format) => {
            let mut client = app.client()?;
            let views = client.call(rpc::ReservationList, &Empty {}).await?;
            let stale = client.close().await;
            app.output(format).as_of(stale).list(&views.reservations, Some(views.revision))
        }
        ReservationCommand::Show { name, format } => show(app, &name, app.output(format)).await,
        ReservationCommand::Create(args) => create(app, *args).await,
        ReservationCommand::Delete { name } => {
            let mut client = app.client()?;
            let before = client.call(rpc::ReservationList, &Empty {}).await?;
            let request = DeleteReservationRequest { name: name.clone() };
            client.call(rpc::ReservationEnd, &request).await?;
            client.close().await;
            app.note_deleted(before.reservations.into_iter().filter(|view| view.name == name));
            note(&format!("{name} is over, and any queued jobs that name it are cancelled"));
            Ok(())
        }
    }
}

async fn show(app: &App, name: &ReservationName, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let views = client.call(rpc::ReservationList, &Empty {}).await?;
    let stale = client.close().await;
    let found = views.reservations.iter().find(|view| view.name == *name);
    let view = found.ok_or_else(|| {
        let failure =
            Failure::new(FaultCode::NotFound, format!("there is no reservation `{name}`"));
        failure.with_hint("see `federation reservation ls`")
    })?;
    output.as_of(stale).one(view, Some(views.revision), || details(view))
}

fn details(view: &ReservationView) -> Vec<(&'static str, String)> {
    let class = view.class.as_ref().map_or_else(|| "GPU".into(), ToString::to_string);
    let others = jobs_text(&view.others, view.hidden_others);
    let others = if others.is_empty() { "-".into() } else { others };
    vec![
        ("Reservation", view.name.to_string()),
        ("Account", view.account.to_string()),
        ("GPUs", format!("{} × {class}: {} used by it", view.gpus, view.used)),
        ("Charged", charge_text(view)),
        ("Start", display::moment(view.start)),
        ("End", display::moment(view.end)),
        ("State", state(view).into()),
        ("Nodes", joined(&view.nodes)),
        ("Repeated", repeats(view).unwrap_or_else(|| "-".into())),
        ("Other accounts' jobs", others),
        (
            "At its start",
            if view.evicts {
                "they are stopped"
            } else {
                "they continue; jobs of peers are stopped before"
            }
            .into(),
        ),
        ("Made", format!("{} by {}", display::moment(view.made_at), view.by)),
    ]
}

fn charge_text(view: &ReservationView) -> String {
    if view.is_maintenance {
        return "only its jobs (maintenance)".into();
    }
    if view.is_over_budget {
        return "nothing while its hard budget is spent".into();
    }
    format!("its jobs, and its unused GPUs ({} now)", display::decimal(view.charged_milli, 3))
}

async fn create(app: &App, args: CreateArgs) -> Outcome<()> {
    let now = app.env().clock.wall();
    let start = args.start.from(now);
    let end = match (args.end, args.duration) {
        (Some(end), _) => end.from(now),
        (None, Some(duration)) => Timestamp(start.0.saturating_add(duration.0)),
        (None, None) => start,
    };
    if let Some(until) = args.until.filter(|until| until.from(now) < end) {
        let message = format!(
            "--until is {}, which is before the first occurrence ends",
            display::local(until.from(now))
        );
        return Err(Failure::usage(message));
    }
    let later = args.repeat.map_or_else(Vec::new, |every| {
        let until = args.until.unwrap_or(Moment::In(YEAR)).from(now);
        repeated(&Period { start, end }, every, until, &TimeZone::system())
    });
    let request = CreateReservationRequest {
        name: args.name,
        account: args.account,
        class: args.class,
        gpus: args.gpus.unwrap_or_default(),
        nodes: args.node,
        start,
        end,
        beside_jobs: args.beside_jobs,
        evicts: args.stop_jobs,
        later,
        is_maintenance: args.maintenance,
    };
    let mut client = app.client()?;
    if args.maintenance {
        client.require_version(ClusterVersion::BILLING, "`--maintenance`").await?;
    }
    let is_charged = !args.maintenance
        && client.require_version(ClusterVersion::BILLING, "a charge").await.is_ok();
    if is_charged {
        warn_if_unknown(&mut client, &request.account).await;
    }
    let made = client.call(rpc::ReservationMake, &request).await?;
    client.close().await;
    let Some(view) = made.reservations.first() else {
        let message = format!("{} was created, and has since been deleted", request.name);
        return Err(Failure::new(FaultCode::Conflict, message));
    };
    let more = repeats(view).map_or_else(String::new, |more| format!("; {more}"));
    note(&format!("from {} until {}{more}", display::local(view.start), display::local(view.end)));
    let before = if view.is_on {
        "no job of another account starts there"
    } else if view.evicts {
        "other accounts' jobs may start there until an hour before; those that still run at the \
         start are stopped"
    } else {
        "until then, other accounts' jobs start there only if their time limit ends before the \
         reservation"
    };
    note(&format!("{before}. Until then, its nodes take only guests that can leave in time"));
    if is_charged && view.gpus.0 > 0 {
        note(&commitment(view));
    }
    app.output(args.format).one(view, Some(made.revision), || details(view))
}

/// The site accepts an unknown account without a parent, because it may be a later user's own.
async fn warn_if_unknown(client: &mut Client, account: &AccountId) {
    let request = QuotaListRequest { with_guests: false };
    let Ok(views) = client.call(rpc::QuotaList, &request).await else { return };
    if !views.quotas.iter().any(|view| account.is_within(&view.account)) {
        note(&format!("note: there is no account {account} yet; see `federation account ls`"));
    }
}

/// The GPU-hours of all periods of a new reservation.
fn commitment(view: &ReservationView) -> String {
    let first = view.end.since(view.start.max(view.made_at));
    let length = first.plus(view.end.since(view.start).times(view.times_left.into()));
    let hours = display::decimal(length.0.saturating_mul(view.gpus.0.into()).div_ceil(3_600), 3);
    format!("{} pays for its {} GPUs, used or not: {hours} GPU-hours", view.account, view.gpus)
}

/// Describes the remaining repetitions. `None` if there are none.
fn repeats(view: &ReservationView) -> Option<String> {
    let last = display::moment(view.last_end);
    match view.times_left {
        0 => None,
        1 => Some(format!("once more, until {last}")),
        times => Some(format!("{times} times more, the last until {last}")),
    }
}

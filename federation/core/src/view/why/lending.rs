//! The reasons for a wait that follow from recalls, paused peerings and the terms of hosts.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::rules::capacity::could_hold;
use federation_state::rules::price_limit::{ExceededPrice, LimitOwner, exceeded};
use federation_state::rules::{fits, recall};
use federation_state::state::{Job, Lease, Peer, State};
use specs::id::GpuClass;
use specs::job::JobSpec;
use specs::released::reason::TIME;
use specs::site::PeeringStage;
use specs::unit::Timestamp;
use specs::wire::client::QueueWhy;

use super::messages::{Reason, list, span, time_limit};
use crate::leader::placement::sites::{PeerStatus, Sites};
use crate::view::lending::recall_view;

/// The guests that leave for the job, and its latest start.
pub(super) fn leaving_guests(state: &State, at: Timestamp, job: &Job) -> Option<QueueWhy> {
    let recalls = state.recalls.iter().filter(|(_, recall)| recall.job == Some(job.id));
    let guests: Vec<&Lease> = recalls.filter_map(|(id, _)| state.leases.get(id)).collect();
    let ends = guests.iter().map(|it| recall_view(state, it)?.ends_by);
    let latest = ends.max_by_key(|end| end.unwrap_or(Timestamp(u64::MAX)))?;
    let names: Vec<String> =
        guests.iter().map(|it| format!("{} ({}) of {}", it.job, it.spec.name(), it.home)).collect();
    let change = match latest {
        Some(end) => format!("{TIME}: it starts in at most {}", span(end.since(at))),
        None => "their end".into(),
    };
    Some(QueueWhy {
        constraint: format!("jobs of peers are being stopped for it: {}", list(&names)),
        change,
    })
}

/// The guests on GPUs that the job could use, and that its site may not recall now.
pub(super) fn protected_guests(state: &State, at: Timestamp, spec: &JobSpec) -> Option<QueueWhy> {
    if state.version < recall::SINCE || spec.is_cpu_only() || !fits::may_be_here(state, spec) {
        return None;
    }
    let protected = state.guest_leases().filter(|lease| {
        lease.stop.is_none()
            && !recall::is_recallable(lease, at)
            && recall::class_of(state, lease)
                .is_some_and(|class| fits::may_take(state, spec, class))
    });
    let ends: Vec<Option<Timestamp>> = protected.map(recall::protected_until).collect();
    let constraint = match ends.iter().flatten().min() {
        Some(end) => format!("the first for another {}", span(end.since(at))),
        None => "until they end".into(),
    };
    (!ends.is_empty()).then(|| QueueWhy {
        constraint: format!("lend rules protect {} of the guests here, {constraint}", ends.len()),
        change: format!("{TIME}, or `federation loan recall`"),
    })
}

/// The host has recalled the job's last attempt.
pub(super) fn last_recall(job: &Job) -> Option<QueueWhy> {
    let attempt = job.attempts.last().filter(|attempt| attempt.is_recalled)?;
    Some(QueueWhy { constraint: attempt.outcome.as_ref()?.detail.clone(), change: String::new() })
}

pub(super) fn paused(state: &State, sites: &Sites<'_>, peer: &Peer) -> Option<Reason> {
    let site = &peer.site;
    let stage = state.peering(site).stage;
    if stage >= PeeringStage::Leaving {
        return Some(Reason::new("the peering is ending", ""));
    }
    if stage >= PeeringStage::Paused {
        let constraint = format!("the peering is {stage}");
        return Some(Reason::new(constraint, format!("federation site resume {site}")));
    }
    sites.status(site)?.stage.filter(|stage| *stage >= PeeringStage::Paused)?;
    Some(Reason::new("it has paused the peering", format!("`federation site resume` at {site}")))
}

/// The peer's rules give this site none of the classes that the job accepts.
pub(super) fn lends_nothing(status: Option<&PeerStatus>, spec: &JobSpec) -> Option<Reason> {
    let status = status?;
    let classes = status.capacity.iter().map(|it| &it.class);
    let suitable: Vec<&GpuClass> = classes.filter(|it| fits::class_will_do(spec, it)).collect();
    (!suitable.is_empty() && !suitable.iter().any(|class| status.lends(class))).then(|| {
        let constraint = format!("lends no {} to this site", list(&suitable));
        Reason::new(constraint, "`federation site lend set` there")
    })
}

/// The peer's rules never give this site enough GPUs of a class that the job accepts.
pub(super) fn lends_too_little(status: Option<&PeerStatus>, spec: &JobSpec) -> Option<Reason> {
    let status = status?;
    let suitable = status.capacity.iter().filter(|it| fits::class_will_do(spec, &it.class));
    let limits = suitable.map(|it| (status.limit_of(&it.class).unwrap_or(it.total), &it.class));
    let (limit, class) = limits.max().filter(|(limit, _)| *limit < spec.gpus())?;
    let constraint =
        format!("lends at most {limit} {class} to this site, the job needs {}", spec.gpus());
    Some(Reason::new(constraint, "`federation site lend set` there"))
}

/// The limit on the price that excludes a class of the peer which could hold the job.
pub(super) fn exceeded_price(
    state: &State,
    job: &Job,
    spec: &JobSpec,
    peer: &Peer,
    status: Option<&PeerStatus>,
) -> Option<ExceededPrice> {
    let suitable = status?.capacity.iter().filter(|it| could_hold(it, spec));
    suitable
        .filter_map(|it| exceeded(state, job, spec, &peer.site, &it.class))
        .min_by_key(|it| it.price)
}

pub(super) fn too_dear(
    state: &State,
    job: &Job,
    spec: &JobSpec,
    peer: &Peer,
    status: Option<&PeerStatus>,
) -> Option<Reason> {
    let ExceededPrice { owner, limit, price } = exceeded_price(state, job, spec, peer, status)?;
    let (whose, change) = match owner {
        LimitOwner::Job => ("the job's".into(), "a higher spec.placement.maxPrice".into()),
        LimitOwner::Account(account) => (
            format!("account {account}'s"),
            format!("federation account set {account} --max-price"),
        ),
        LimitOwner::Home => {
            ("this site's".into(), "federation site weights set --max-price".into())
        }
    };
    let highest = format!("{whose} highest price is {} €", limit.to_price_text());
    Some(match price {
        Some(price) => {
            Reason::new(format!("{} € a GPU-hour, and {highest}", price.to_price_text()), change)
        }
        None => Reason::new(format!("publishes no price, and {highest}"), "a price at that site"),
    })
}

/// The job would fit if it ended before a reservation of the peer begins.
pub(super) fn reserved_soon(
    status: &PeerStatus,
    spec: &JobSpec,
    class: &GpuClass,
) -> Option<Reason> {
    let nodes = &status.offer_of(class)?.detail.as_ref()?.nodes;
    let limits = nodes.iter().filter_map(|it| it.stay_max).map(|stay| stay.minus(spec.grace));
    let fitting = limits.filter(|limit| {
        status.room_for(&JobSpec { time_limit: *limit, ..spec.clone() }, class).now.holds(spec)
    });
    let limit = fitting.max()?;
    let constraint = "its free nodes are reserved before the job would have to end";
    Some(Reason::new(constraint, time_limit(limit)))
}

/// The peer does not lend some GPUs of the class, because it has recalled guests.
pub(super) fn pause_after_recall(status: Option<&PeerStatus>, class: &GpuClass) -> Option<Reason> {
    let pause = status?.lending_pauses.iter().find(|pause| class.covers(&pause.class))?;
    let constraint = format!("has paused the lending of {} {class} after a recall", pause.gpus);
    Some(Reason::new(constraint, format!("{TIME}: {}", span(pause.remaining))))
}

/// The peer's notice excludes the job from every class that it could use there.
pub(super) fn short_notice(
    state: &State,
    sites: &Sites<'_>,
    spec: &JobSpec,
    peer: &Peer,
) -> Option<Reason> {
    let classes = sites.status(&peer.site)?.capacity.iter().map(|it| &it.class);
    let usable = classes.filter(|class| fits::may_take(state, spec, class));
    let notices: Vec<_> = usable.map(|class| sites.notice(&peer.site, class)).collect();
    if notices.iter().any(|notice| notice.suits(spec)) {
        return None;
    }
    let notice = span(notices.iter().filter_map(|notice| notice.span).max()?);
    let rule = format!("its lend rule recalls guests with a notice of {notice}");
    if !spec.is_preemptible() {
        let change = "`spec.preemptible: true`, or a rule with `--notice none` there";
        return Some(Reason::new(format!("{rule}, and the job is not preemptible"), change));
    }
    let constraint = format!("{rule}, and the job needs {} to save", span(spec.grace));
    Some(Reason::new(constraint, format!("`spec.time.grace` of at most {notice}")))
}

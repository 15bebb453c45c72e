//! Job submission, by single calls or on a lane. Submissions that arrive together are committed
//! together.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::lane::{Lane, LaneSender};
use federation_core::{
    AdmitDependentJobs, AdmitJobs, Command, CostPreview, PackedSpec, Principal, Reply,
    ResolvedDependency, State, account_remark, check_buckets, check_cpu_quota, check_data,
    check_hard_budget, cost_preview, cpu_remark, data_remark, exclusion_remark, fit_to_site,
    if_submitted, never, notify_remark, over_quota_remark, port_remark, resolve_mounts,
    script_remark, shape_remark, sign_in_warning, spill_remark, unix_user, with_account_secrets,
    with_priority,
};
use federation_raft::Committed;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::codec::{DecodeError, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{JobId, RequestId, Revision};
use specs::job::JobSpec;
use specs::job::dependency::Condition;
use specs::job::versioned::{FieldKind, VERSIONED_FIELDS};
use specs::jobfile::closest;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{
    JobSubmit, JobSubmitted, SiteGroup, SubmitAnswer, SubmitFrame, UnixUser,
};

use crate::access::audited;
use crate::access::authenticate::{self, Consistency};
use crate::request::ClientRequest;
use crate::service::dependencies;
use crate::service::invitation::token_id;
use crate::shared::Shared;

/// The limit of a lane's submissions that are committed together.
const GROUP_SIZE_MAX: usize = 256;
/// The limit of their jobs. Every controller applies a group without a pause.
const GROUP_JOBS_MAX: u32 = 10_000;
/// A lane is not read while it has this many groups in flight.
const GROUPS_MAX: usize = 8;
/// Most sites whose reasons a refusal names.
const SITES_NAMED_MAX: usize = 8;

type SubmitOutcome = Result<JobSubmitted, Fault>;

/// A new id whose order follows the wall clock: a version 7 UUID. The elements of an array have the
/// same time, so that a node resolves their image's tag once.
fn stamp(shared: &Shared, at: Timestamp) -> JobId {
    let random: [u8; 10] = shared.env.random_bytes();
    JobId(uuid::Builder::from_unix_timestamp_millis(at.0, &random).into_uuid().as_u128())
}

pub(super) fn preview_cost(
    shared: &Shared,
    principal: &Principal,
    state: &State,
    spec: &JobSpec,
) -> Result<CostPreview, Fault> {
    if state.budgets.is_empty() && spec.time_limit == Millis::ZERO {
        return Ok(CostPreview::default());
    }
    shared.with_leader(|leader, _| cost_preview(state, leader, principal, spec))
}

/// The note that the job would fit further peers with `--nodes auto`; otherwise empty.
pub(super) fn preview_shape(shared: &Shared, state: &State, spec: &JobSpec) -> String {
    if state.peers.is_empty() || spec.gpus().0 <= 1 || state.version < ClusterVersion::V35 {
        return String::new();
    }
    shared.with_leader(|leader, _| shape_remark(state, leader, spec)).unwrap_or_default()
}

/// The remarks that are not empty, as one.
pub(super) fn joined_remarks(remarks: impl IntoIterator<Item = String>) -> String {
    remarks.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join("; ")
}

fn quota_warning(principal: &Principal, state: &State, spec: Option<&JobSpec>) -> Option<String> {
    let mut spec = spec.filter(|it| !state.quotas.is_empty() && it.check().is_ok())?.clone();
    spec.account = principal.account_for(state, spec.account.as_ref()).ok()?;
    let (job, _) = if_submitted(state, &spec, principal.user.as_str(), Timestamp::ZERO);
    over_quota_remark(state, &job)
}

/// Validates, stamps and commits a submission. It is acknowledged once it is durable on a majority.
pub(crate) async fn submit(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: JobSubmit,
) -> Result<JobSubmitted, Fault> {
    let state = shared.group.state();
    // Admission reports the error.
    let fitted = fitted(shared, request, &state, args.spec.clone()).ok();
    let of_quota =
        quota_warning(request.principal()?, &state, fitted.as_deref()).unwrap_or_default();
    let fitted =
        fitted.filter(|it| (it.is_cpu_only() || has_slurm_options(it)) && it.check().is_ok());
    // The remark names another account.
    let sees_all = request.principal()?.sees_all_accounts;
    let mut remark = if sees_all { account_remark(&state, &args.spec) } else { String::new() };
    if remark.is_empty()
        && let Some(spec) = &fitted
    {
        remark = shared.with_leader(|leader, _| cpu_remark(&state, leader, spec))?;
    }
    let of_script = fitted.map(|spec| script_remark(&state, &spec)).unwrap_or_default();
    let of_data = data_remark(&state, request.principal()?, &args.spec);
    let of_user = sign_in_warning(&state, &request.principal()?.user, shared.env.clock.wall());
    let of_notify =
        notify_remark(&state, &request.principal()?.user, &args.spec).unwrap_or_default();
    let of_nodes = exclusion_remark(&state, &args.spec).unwrap_or_default();
    let of_user = of_user.unwrap_or_default();
    let of_shape = preview_shape(shared, &state, &args.spec);
    let of_spill = spill_remark(&state, &args.spec);
    let remarks =
        [remark, of_script, of_data, of_quota, of_user, of_notify, of_nodes, of_shape, of_spill];
    let remarks = remarks.into_iter().chain([port_remark(&state, &args.spec)]);
    let unix_user = script_user(request.principal()?, &state, &args.spec);
    let outcome = admit(shared, request, state, vec![args]).await.pop();
    let mut submitted = outcome.unwrap_or_else(lost)?;
    submitted.remark = joined_remarks(remarks.chain([submitted.remark]));
    Ok(JobSubmitted { unix_user, ..submitted })
}

fn script_user(principal: &Principal, state: &State, spec: &JobSpec) -> Option<UnixUser> {
    spec.script.as_ref()?;
    let account = principal.account_for(state, spec.account.as_ref()).ok()?;
    unix_user(state, principal.user.as_str(), account)
}

/// Receives and answers submissions until the lane ends.
pub(crate) async fn lane(shared: &Arc<Shared>, request: &ClientRequest, lane: Lane) {
    let (sender, mut receiver) = lane.split();
    let mut frames = Vec::new();
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(answers) = in_flight.next() => {
                if send(&sender, answers).await.is_none() {
                    return;
                }
            }
            count = receiver.recv_many(&mut frames, GROUP_SIZE_MAX),
                if in_flight.len() < GROUPS_MAX =>
            {
                if count == 0 {
                    break;
                }
                let mut groups = Vec::new();
                let decoded = decode_groups(&mut frames, &mut groups);
                in_flight.extend(groups.into_iter().map(|group| answer(shared, request, group)));
                if let Err(error) = decoded {
                    tracing::warn!(
                        %error, submitter = request.user(),
                        "cannot decode a job submission; closing the client's submission stream"
                    );
                    break;
                }
            }
        }
    }
    // The lane is no longer read, but the submissions in flight are still answered.
    while let Some(answers) = in_flight.next().await {
        if send(&sender, answers).await.is_none() {
            return;
        }
    }
}

/// Empties `frames` into groups. After an error, `groups` has the submissions before the bad frame.
fn decode_groups(
    frames: &mut Vec<Bytes>,
    groups: &mut Vec<Vec<SubmitFrame>>,
) -> Result<(), DecodeError> {
    let mut jobs: u32 = 0;
    for bytes in frames.drain(..) {
        let frame = SubmitFrame::decode(&bytes)?;
        let elements = frame.submit.spec.array;
        jobs = jobs.saturating_add(elements);
        if let Some(group) = groups.last_mut().filter(|_| jobs <= GROUP_JOBS_MAX) {
            group.push(frame);
            continue;
        }
        jobs = elements;
        groups.push(vec![frame]);
    }
    Ok(())
}

async fn send(sender: &LaneSender, answers: Vec<SubmitAnswer>) -> Option<()> {
    for answer in answers {
        sender.send(answer.encode()).await.ok()?;
    }
    Some(())
}

/// Authorises a group of a lane's submissions against the current state, and admits them.
async fn answer(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    group: Vec<SubmitFrame>,
) -> Vec<SubmitAnswer> {
    let (numbers, submits): (Vec<_>, Vec<_>) =
        group.into_iter().map(|frame| (frame.number, frame.submit)).unzip();
    let mut request = request.clone();
    let state = shared.group.state();
    let outcomes = match authorize(shared, &state, &mut request).await {
        Ok(()) => admit(shared, &request, state, submits).await,
        Err(fault) => vec![Err(fault); numbers.len()],
    };
    numbers.into_iter().zip(outcomes).map(|(number, outcome)| answer_of(number, outcome)).collect()
}

async fn authorize(
    shared: &Shared,
    state: &State,
    request: &mut ClientRequest,
) -> Result<(), Fault> {
    shared.check_founded(state)?;
    shared.check_leads()?;
    authenticate::admit(shared, state, request, Consistency::Leader).await
}

fn answer_of(number: u64, outcome: SubmitOutcome) -> SubmitAnswer {
    match outcome {
        Ok(submitted) => SubmitAnswer { number, submitted: Some(submitted), fault: None },
        Err(fault) => SubmitAnswer { number, submitted: None, fault: Some(fault) },
    }
}

/// Admits the valid submissions in one proposal. Returns one outcome for each submission, in order.
async fn admit(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    mut state: State,
    submits: Vec<JobSubmit>,
) -> Vec<SubmitOutcome> {
    // A new leader may not have applied the commands that its predecessor acknowledged.
    if submits.iter().any(|it| reads_earlier_commands(&it.spec)) {
        state = match shared.confirm().await {
            Ok(state) => state,
            Err(fault) => return vec![Err(fault); submits.len()],
        };
    }
    let at = shared.env.clock.wall();
    let has_exposed = submits.iter().any(|it| it.spec.expose.is_some());
    let mut commands = Vec::with_capacity(submits.len());
    let mut checked = Vec::with_capacity(submits.len());
    for submit in submits {
        let id = submit.request.clone();
        let prepared = prepare(shared, request, &state, submit, at).await;
        checked.push(prepared.map(|(command, cost)| {
            commands.push(command);
            (id, cost)
        }));
    }
    // Holding it during the commit would keep old versions of its tables in memory.
    drop(state);
    let count = commands.len();
    let mut agreed = match audited::agree(shared, request, commands).await {
        Ok(agreed) => agreed.into_iter().map(submitted).collect::<Vec<_>>(),
        Err(fault) => vec![Err(fault); count],
    }
    .into_iter();
    let outcomes = checked.into_iter().map(|checked| {
        let (id, cost) = checked?;
        let outcome = agreed.next().unwrap_or_else(lost);
        let submitted = outcome.map_err(|fault| with_own_id(shared, request, &id, fault))?;
        Ok(JobSubmitted { remark: cost.warning, highest_cost: cost.highest, ..submitted })
    });
    let mut outcomes: Vec<SubmitOutcome> = outcomes.collect();
    let state = shared.group.state();
    for submitted in outcomes.iter_mut().flatten() {
        let number = match submitted.jobs.iter().find_map(|id| state.jobs.get(id)) {
            Some(job) => job.array_number(),
            None => Box::pin(archived_number(shared, &submitted.jobs)).await,
        };
        submitted.script_number = number.unwrap_or_default();
    }
    if has_exposed {
        for submitted in outcomes.iter_mut().flatten() {
            submitted.url = url(shared, request, &submitted.jobs).unwrap_or_default();
        }
    }
    outcomes
}

fn url(shared: &Shared, request: &ClientRequest, jobs: &[JobId]) -> Option<String> {
    let state = shared.group.state();
    super::exposed::url_of(shared, request.principal.as_ref()?, state.jobs.get(jobs.first()?)?)
}

fn reads_earlier_commands(spec: &JobSpec) -> bool {
    let has_secrets = spec.pod.as_ref().is_some_and(|pod| !pod.secret_references().is_empty());
    !spec.after.all.is_empty() || spec.files.is_some() || has_secrets
}

/// The jobs of a repeated request may be archived by now.
async fn archived_number(shared: &Shared, jobs: &[JobId]) -> Option<u64> {
    shared.group.archived_job(*jobs.first()?).await.ok()??.array_number()
}

/// Checks one submission, and builds its command.
async fn prepare(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    submit: JobSubmit,
    at: Timestamp,
) -> Result<(Command, CostPreview), Fault> {
    let submitter = request.user();
    let id = stored_id(shared, request.principal()?, submit.request);
    let mut spec =
        in_scope(shared, request, state, with_known_account(request, state, &id, submit.spec))?;
    if !state.requests.contains(&id) {
        spec = with_data_sets(shared, request, state, spec)?;
    }
    let spec = with_priority(state, &submitter, Some(&id), spec);
    let spec = fitted(shared, request, state, with_known_options(state, spec))?;
    // A repeated request keeps the Secrets of its jobs, and a successor those of its parent.
    let is_settled = state.requests.contains(&id) || request.principal()?.attempt.is_some();
    let spec = if is_settled { spec } else { with_account_secrets(state, &submitter, spec)? };
    let spec = with_inputs(shared, request, state, &id, spec).await?;
    check(shared, state, &id, &spec)?;
    if !state.requests.contains(&id) {
        check_cpu_quota(state, &spec, &submitter)?;
        check_buckets(state, &spec, &submitter)?;
        check_hard_budget(state, &spec, &submitter)?;
    }
    let jobs = (0..spec.array).map(|_| stamp(shared, at)).collect();
    let admit = AdmitJobs { request: id, jobs, spec: PackedSpec::from(&*spec), submitter, at };
    let command = command_of(shared, request, state, &spec, admit).await?;
    Ok((command, preview_cost(shared, request.principal()?, state, &spec)?))
}

/// Resolves the inputs of a job with files.
pub(super) async fn with_inputs(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    id: &RequestId,
    spec: Arc<JobSpec>,
) -> Result<Arc<JobSpec>, Fault> {
    // A successor has its parent's inputs, whose names may mean other jobs by now.
    if spec.files.is_none() || request.principal()?.attempt.is_some() {
        return Ok(spec);
    }
    // Boxed, so that other submissions do not pay for its size.
    Box::pin(super::files::resolve_inputs(shared, request, state, id, spec)).await
}

/// Resolves what a batch script, or a job with `--nodes auto`, leaves to the site.
pub(super) fn fitted(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    spec: Arc<JobSpec>,
) -> Result<Arc<JobSpec>, Fault> {
    if !has_slurm_options(&spec) && !spec.has_auto_nodes {
        return Ok(spec);
    }
    let principal = request.principal()?;
    shared.with_leader(|leader, now| fit_to_site(state, leader, now, principal, spec))?
}

fn has_slurm_options(spec: &JobSpec) -> bool {
    spec.script.is_some() || spec.cluster.is_some()
}

/// Gives a repeated request the account of its jobs: the user's default may have changed since.
fn with_known_account(
    request: &ClientRequest,
    state: &State,
    id: &RequestId,
    mut spec: Arc<JobSpec>,
) -> Arc<JobSpec> {
    let has_default = request.principal.as_ref().is_some_and(|it| !it.accounts.is_empty());
    if has_default
        && spec.account.is_none()
        && let Some(known) = state.requests.get(id)
    {
        let job = known.jobs.as_slice().iter().find_map(|job| state.jobs.get(job));
        Arc::make_mut(&mut spec).account = job.and_then(|job| job.spec.account());
    }
    spec
}

/// Fixes the job's account, and refuses an account or a reservation that the user may not see.
pub(crate) fn in_scope(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    mut spec: Arc<JobSpec>,
) -> Result<Arc<JobSpec>, Fault> {
    let principal = request.principal()?;
    let account = principal.account_for(state, spec.account.as_ref()).inspect_err(|fault| {
        if let Some(account) = &spec.account {
            audited::note_refusal(shared, request, &format!("account/{account}"), fault.code);
        }
    })?;
    if let Some(name) = spec.reservation.as_ref().filter(|_| !principal.sees_all_accounts) {
        principal.check_reservation(state, name).inspect_err(|fault| {
            audited::note_refusal(shared, request, &format!("reservation/{name}"), fault.code);
        })?;
    }
    if account != spec.account {
        Arc::make_mut(&mut spec).account = account;
    }
    Ok(spec)
}

/// Refuses a data set that is unknown, or that the user may not see. This precedes every check whose
/// answer depends on the data set's rules or size. Resolves the versions that the job mounts.
pub(super) fn with_data_sets(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    spec: Arc<JobSpec>,
) -> Result<Arc<JobSpec>, Fault> {
    if spec.data.is_empty() || state.version < ClusterVersion::SITES {
        return Ok(spec);
    }
    let principal = request.principal()?;
    let spec = resolve_mounts(state, principal, spec)?;
    shared.with_leader(|leader, now| check_data(state, leader, now, principal, &spec))??;
    Ok(spec)
}

/// The id under which a request is recorded. Each user has its own ids, so that it can neither
/// detect nor block the requests of others. The first administrator keeps the ids that it had before
/// the site had users.
fn stored_id(shared: &Shared, principal: &Principal, id: RequestId) -> RequestId {
    if principal.created == Revision(0) {
        return id;
    }
    let named = [&principal.created.0.to_be_bytes(), id.as_str().as_bytes()].concat();
    let digest = token_id(shared.env.crypto.sha256(&named));
    RequestId::new(&format!("{:032x}", digest.0)).unwrap_or(id)
}

/// Replaces the stored id in a fault by the one that the user chose.
fn with_own_id(shared: &Shared, request: &ClientRequest, id: &RequestId, fault: Fault) -> Fault {
    let Some(principal) = &request.principal else { return fault };
    let stored = stored_id(shared, principal, id.clone());
    Fault { message: fault.message.replace(stored.as_str(), id.as_str()), ..fault }
}

fn lost() -> SubmitOutcome {
    Err(Fault::new(FaultCode::Internal, "the submission was lost"))
}

async fn command_of(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    spec: &JobSpec,
    admit: AdmitJobs,
) -> Result<Command, Fault> {
    let is_singleton = spec.script.as_ref().is_some_and(|script| script.start.is_singleton);
    if spec.after.all.is_empty() && !is_singleton {
        return Ok(Command::AdmitJobs(admit));
    }
    let after = match dependencies::resolve(shared, request, state, spec).await {
        Ok(after) => after,
        // The names of a repeated request may no longer resolve. `apply` answers it from its
        // record. If that has been archived by then, so have these jobs, and `apply` refuses the
        // command.
        Err(_) if let Some(known) = state.requests.get(&admit.request) => {
            let jobs = known.jobs.as_slice().to_vec();
            vec![ResolvedDependency {
                condition: Condition::Any,
                jobs,
                succeeded: None,
                failed: None,
                admissions: Vec::new(),
            }]
        }
        Err(fault) => return Err(fault),
    };
    Ok(Command::AdmitDependentJobs(AdmitDependentJobs { admit, after }))
}

fn submitted(committed: Committed) -> SubmitOutcome {
    let revision = committed.revision;
    match committed.reply {
        Reply::Jobs { jobs, repeated } => Ok(JobSubmitted::new(jobs, revision, repeated)),
        Reply::Refused(fault) => Err(fault),
        Reply::Done
        | Reply::NoOp(_)
        | Reply::Controller(_)
        | Reply::Placed { .. }
        | Reply::Each(_) => {
            Err(Fault::new(FaultCode::Internal, "unexpected response to the submission"))
        }
    }
}

/// Checks against the state that the job may be proposed.
pub(crate) fn check(
    shared: &Shared,
    state: &State,
    request: &RequestId,
    spec: &JobSpec,
) -> Result<(), Fault> {
    if state.site.is_none() {
        return Err(Fault::new(FaultCode::Busy, "the site is being created"));
    }
    spec.check().map_err(|error| {
        Fault::new(FaultCode::InvalidArgument, format!("the job is not valid: {error}"))
    })?;
    if let Some(field) = spec.newest_field() {
        state.version.require(field.since, field.name)?;
    }
    if state.requests.contains(request) {
        return Ok(());
    }
    let at = shared.env.clock.wall();
    if spec.due(at).is_some_and(|due| due <= at) {
        let message = "the job is not valid: spec.time.finishBy: has passed";
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    if spec.expose.is_some() {
        super::stores::require_store(shared, state, "requests to an endpoint")?;
    }
    federation_core::check_pod_fields(state, spec)?;
    placeable(shared, state, spec)
}

/// Removes the optional fields that the site's version cannot store.
fn with_known_options(state: &State, mut spec: Arc<JobSpec>) -> Arc<JobSpec> {
    for field in VERSIONED_FIELDS {
        if field.kind == FieldKind::Optional && field.since > state.version {
            (field.reset)(Arc::make_mut(&mut spec));
        }
    }
    spec
}

/// Refuses a job that no known site could ever run, with the reasons.
pub(super) fn placeable(shared: &Shared, state: &State, spec: &JobSpec) -> Result<(), Fault> {
    let reasons = shared.with_leader(|leader, _| never(state, leader, spec))?;
    if reasons.is_empty() {
        return Ok(());
    }
    let groups = SiteGroup::nearest_first(&reasons);
    let mut sites: Vec<String> =
        groups.iter().take(SITES_NAMED_MAX).map(ToString::to_string).collect();
    let further: usize = groups.iter().skip(SITES_NAMED_MAX).map(|group| group.sites.len()).sum();
    if further > 0 {
        sites.push(format!("and so on at {further} more sites"));
    }
    let message = format!("no site could ever run `{}`: {}", spec.name(), sites.join("; "));
    let helpful = reasons.iter().filter(|why| !why.change.is_empty());
    // A site that the job names comes first.
    let fits_peer = fits_if_it_spills(shared, state, spec);
    let nearest = helpful.min_by_key(|why| {
        let is_home = state.is_own(&why.site);
        (!spec.placement.sites.contains(&why.site), fits_peer && is_home, why.rank)
    });
    let of_shape = preview_shape(shared, state, spec);
    let hint = match nearest {
        _ if let Some(hint) = missing_place(state, spec) => hint,
        _ if !of_shape.is_empty() => of_shape,
        Some(why) => format!("what would help: {}; see `federation capacity`", why.change),
        None => "see `federation capacity` for what each site has".to_owned(),
    };
    Err(Fault::new(FaultCode::Unplaceable, message).with_hint(hint))
}

/// The hint for a job that names an unknown site, or whose site has nowhere to run anything.
fn missing_place(state: &State, spec: &JobSpec) -> Option<String> {
    let known: Vec<&str> =
        state.own().into_iter().chain(state.peers.keys()).map(|it| it.as_str()).collect();
    if let Some(unknown) = spec.placement.sites.iter().find(|it| !known.contains(&it.as_str())) {
        return Some(match closest(unknown.as_str(), known.iter().copied()) {
            Some(close) => format!("there is no site `{unknown}`; did you mean `{close}`?"),
            None => format!("there is no site `{unknown}`; see `federation site ls`"),
        });
    }
    (state.nodes.is_empty() && state.peers.is_empty())
        .then(|| "this site has no node; add one with `federation node add`".to_owned())
}

/// True for a batch script that stays at home, and that a peer could run.
fn fits_if_it_spills(shared: &Shared, state: &State, spec: &JobSpec) -> bool {
    if spec.script.is_none() || spec.placement.spill {
        return false;
    }
    let mut spilling = spec.clone();
    spilling.placement.spill = true;
    shared.with_leader(|leader, _| never(state, leader, &spilling).is_empty()).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(array: u32) -> Bytes {
        let spec = Arc::new(JobSpec { array, ..JobSpec::sample() });
        let submit = JobSubmit { request: "request".parse().unwrap(), spec };
        SubmitFrame { number: 1, submit }.encode().into()
    }

    #[test]
    fn large_arrays_do_not_share_a_group() {
        let mut frames = [1, 1, 10_000, 6_000, 4_000, 1, u32::MAX, 1].map(frame).to_vec();
        let mut groups = Vec::new();
        decode_groups(&mut frames, &mut groups).unwrap();
        assert_eq!(groups.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1, 2, 1, 1, 1]);
    }

    #[test]
    fn submissions_before_a_bad_frame_are_kept() {
        let mut frames = vec![frame(1), frame(1), Bytes::from_static(b"\xff"), frame(1)];
        let mut groups = Vec::new();
        assert!(decode_groups(&mut frames, &mut groups).is_err());
        assert_eq!(groups.concat().len(), 2);
    }
}

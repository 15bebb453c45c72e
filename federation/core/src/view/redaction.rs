//! Removes the jobs, accounts, reservations and data sets of others from a user's views.
//!
//! Views are built for an administrator and then redacted. Every text is searched for job ids, so a
//! new explanation that names a job needs no change here.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::state::{Job, State};
use specs::id::{JobId, ReservationName};
use specs::job::JobSpec;
use specs::wire::client::{
    GpuView, JobView, LoanView, MentionedJob, NodeView, QueueWhy, QuotaView, ReservationView,
    SiteView, SiteWhy,
};

use super::prices;

/// Stands for a job that the user may not see.
const OTHER_JOB: &str = "another job";
/// The length of a job id's text.
const JOB_ID_BYTES: usize = JobId::PREFIX.len() + 32;

/// Redacts views for one principal. It changes nothing for one that sees all accounts.
#[derive(Clone, Copy)]
pub struct Redaction<'a> {
    state: &'a State,
    principal: &'a Principal,
}

impl<'a> Redaction<'a> {
    #[must_use]
    pub fn new(state: &'a State, principal: &'a Principal) -> Self {
        Self { state, principal }
    }

    #[must_use]
    pub fn job(self, mut view: JobView) -> JobView {
        if self.principal.sees_all_accounts {
            return view;
        }
        self.text(&mut view.reason);
        self.text(&mut view.next);
        view.gaps.iter_mut().for_each(|gap| self.text(&mut gap.message));
        view.preempted.retain(|id| self.sees_job(*id));
        for attempt in &mut view.attempts {
            self.text(&mut attempt.outcome);
            attempt.preempted_by.take_if(|id| !self.sees_job(*id));
        }
        view
    }

    /// The numbers of the jobs whose ids are in a text that has been redacted.
    pub fn mentioned(self, text: &str) -> impl Iterator<Item = MentionedJob> {
        text.match_indices(JobId::PREFIX).filter_map(move |(start, _)| {
            self.mention(text.get(start..start + JOB_ID_BYTES)?.parse().ok()?)
        })
    }

    fn mention(self, id: JobId) -> Option<MentionedJob> {
        let job = self.state.jobs.get(&id)?;
        let array_index = (job.spec().array > 1).then_some(job.array_index);
        Some(MentionedJob { id, number: job.array_number()?, array_index })
    }

    /// Redacts the dependencies in the spec of a job that another user has submitted.
    pub fn spec(self, job: &Job, spec: &mut Arc<JobSpec>) {
        if self.principal.sees_all_accounts || self.principal.owns(job) || spec.after.all.is_empty()
        {
            return;
        }
        let after = &mut Arc::make_mut(spec).after.0;
        after.bindings.clear();
        for dependency in &mut after.all {
            self.text(&mut dependency.job);
        }
    }

    pub fn why(self, sites: &mut [SiteWhy], queue: &mut [QueueWhy]) {
        if self.principal.sees_all_accounts {
            return;
        }
        prices::redact_scores(self.state, self.principal, sites);
        let sites = sites.iter_mut().flat_map(|why| [&mut why.constraint, &mut why.change]);
        let queue = queue.iter_mut().flat_map(|why| [&mut why.constraint, &mut why.change]);
        for text in sites.chain(queue) {
            self.text(text);
            self.reservations_in(text);
        }
    }

    #[must_use]
    pub fn node(self, mut view: NodeView) -> NodeView {
        view.hidden_jobs = self.remove_hidden(&mut view.jobs);
        for claim in &mut view.claims {
            claim.job.take_if(|id| !self.sees_job(*id));
        }
        for failure in view.failures.iter_mut().filter(|_| !self.principal.sees_all_accounts) {
            failure.job.take_if(|id| !self.sees_job(*id));
            self.text(&mut failure.detail);
        }
        view.reservations.retain(|name| self.sees_reservation(name));
        view
    }

    #[must_use]
    pub fn gpu(self, mut view: GpuView) -> GpuView {
        self.remove_hidden(&mut view.sharing_jobs);
        view.job = view.job.filter(|id| self.sees_job(*id)).or(view.sharing_jobs.first().copied());
        view.numbered_job = view.job.and_then(|id| self.mention(id));
        view.reservations.retain(|name| self.sees_reservation(name));
        if !self.principal.sees_all_accounts {
            self.text(&mut view.why);
        }
        view
    }

    pub fn site(self, view: &mut SiteView) {
        prices::redact_costs(self.state, self.principal, view);
        view.disputes.retain(|_| self.principal.sees_all_accounts);
        view.data.retain(|data| self.principal.sees_data_set(self.state, &data.name));
        if let Some(peering) = &mut view.peering {
            self.remove_hidden(&mut peering.jobs_with_pending_files);
        }
    }

    #[must_use]
    pub fn sees_loan(self, view: &LoanView) -> bool {
        self.principal.sees_all_accounts
            || (self.state.is_own(&view.home) && self.sees_job(view.job))
    }

    #[must_use]
    pub fn quotas(self, mut views: Vec<QuotaView>) -> Vec<QuotaView> {
        views.retain(|view| self.principal.sees_account(&view.account));
        views
    }

    #[must_use]
    pub fn reservations(self, mut views: Vec<ReservationView>) -> Vec<ReservationView> {
        views.retain(|view| self.principal.sees_resources_of(&view.account));
        for view in &mut views {
            view.hidden_others = self.remove_hidden(&mut view.others);
        }
        views
    }

    /// Returns the number of jobs that it has removed.
    fn remove_hidden(self, jobs: &mut Vec<JobId>) -> u32 {
        let count = jobs.len();
        jobs.retain(|id| self.sees_job(*id));
        u32::try_from(count - jobs.len()).unwrap_or(u32::MAX)
    }

    /// The account of an archived job is not known here, so such a job counts as hidden.
    fn sees_job(self, id: JobId) -> bool {
        self.principal.sees_all_accounts
            || self.state.jobs.get(&id).is_some_and(|job| self.principal.sees(self.state, job))
    }

    fn sees_reservation(self, name: &ReservationName) -> bool {
        self.principal.sees_all_accounts
            || self.principal.check_reservation(self.state, name).is_ok()
    }

    /// Replaces the ids of hidden jobs, together with the name in parentheses that follows one.
    fn text(self, text: &mut String) {
        let mut from = 0;
        while let Some(found) = text.get(from..).and_then(|rest| rest.find(JobId::PREFIX)) {
            let start = from + found;
            from = start + JobId::PREFIX.len();
            let id = text.get(start..start + JOB_ID_BYTES).and_then(|it| it.parse::<JobId>().ok());
            let Some(id) = id.filter(|id| !self.sees_job(*id)) else { continue };
            let end = start + JOB_ID_BYTES;
            let named = self
                .name_of(id)
                .and_then(|name| text[end..].strip_prefix(" (")?.strip_prefix(name.as_str()));
            let rest = match named {
                Some(rest) if let Some(details) = rest.strip_prefix(", ") => format!(" ({details}"),
                Some(rest) if let Some(after) = rest.strip_prefix(')') => after.into(),
                Some(_) | None => text[end..].into(),
            };
            text.replace_range(start.., &format!("{OTHER_JOB}{rest}"));
        }
    }

    /// The name of a job of this site, or of a guest.
    fn name_of(self, id: JobId) -> Option<String> {
        if let Some(job) = self.state.jobs.get(&id) {
            return Some(job.spec().name().into());
        }
        let mut guests = self.state.peers.keys().flat_map(|home| self.state.guests_for(home, id));
        let lease = guests.find_map(|guest| self.state.leases.get(&guest.lease?))?;
        Some(lease.spec.name().into())
    }

    fn reservations_in(self, text: &mut String) {
        for (name, reservation) in self.state.reservations.iter() {
            if !self.principal.sees_resources_of(&reservation.account) {
                *text =
                    text.replace(&format!("{} ({name})", reservation.account), "another account");
            }
        }
    }
}

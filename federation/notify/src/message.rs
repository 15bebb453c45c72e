//! The texts of messages.

use federation_client::display::moment;
use federation_client::documents::job::{cause_text, status_word};
use specs::id::{AccountId, JobId, SiteId};
use specs::job::notify::NotifyEvent;
use specs::wire::client::Gap;
use specs::wire::notification::{LowBudget, Recipient, WatchedJob, WatchedState};

const GAP_EVENT: &str = "gap";
const ARRAY_NOTE: &str = "\nThe other jobs of the array send no message of this kind.\n";

specs::message! {
    #[derive(Default)]
    pub struct Notification {
        /// Unique at the site, and the same for a repetition.
        1 => id: String,
        2 => event: String,
        3 => subject: String,
        4 => body: String,
        5 => recipients: Vec<Recipient>,
        6 => job: Option<JobId>,
        7 => account: Option<AccountId>,
    }
}

impl Notification {
    /// The subject as one line, without an encoded word that a mail reader would expand.
    pub(crate) fn title(&self, site: &SiteId) -> String {
        format!("[{site}] {}", one_line(&self.subject).replace("=?", "= ?"))
    }

    /// A message about one job. `happening` continues the subject, as in "has started".
    pub(crate) fn of_job(job: &WatchedJob, event: NotifyEvent, happening: &str) -> Self {
        let index = if job.array > 1 { format!("[{}]", job.array_index) } else { String::new() };
        let is_repeatable = matches!(event, NotifyEvent::Stall | NotifyEvent::Requeue);
        let epoch = if event == NotifyEvent::Stall { job.stalled } else { job.requeued };
        let attempt = if is_repeatable { format!(".{}", epoch.0) } else { String::new() };
        Self {
            id: format!("{}.{event}{attempt}", job.id()),
            event: event.to_string(),
            subject: format!("Job {}{index} {happening}", label(job)),
            body: job_details(job) + if job.array > 1 { ARRAY_NOTE } else { "" },
            recipients: job.recipient.iter().cloned().collect(),
            job: Some(job.id()),
            account: Some(job.account.clone()),
        }
    }

    /// The first gap of its kind.
    pub(crate) fn of_gap(job: &WatchedJob, gap: &Gap) -> Self {
        let message = Self::of_job(job, NotifyEvent::Fail, &format!("has a gap ({})", gap.kind));
        Self {
            id: format!("{}.{GAP_EVENT}.{}", job.id(), gap.kind),
            event: GAP_EVENT.into(),
            ..message
        }
    }

    /// The end of a job, or of an array with these elements. If one has failed, `job` has.
    pub(crate) fn of_end(job: &WatchedJob, elements: &[WatchedState]) -> Self {
        let (event, happening) = match job.state {
            WatchedState::Failed => (NotifyEvent::Fail, failure_text(job)),
            WatchedState::Cancelled => (NotifyEvent::End, "was cancelled".into()),
            WatchedState::Active | WatchedState::Succeeded => {
                (NotifyEvent::End, "has succeeded".into())
            }
        };
        let mut message = Self::of_job(job, event, &happening);
        if job.array == 1 {
            return message;
        }
        let counts = WatchedState::ALL.iter().filter_map(|state| {
            let count = elements.iter().filter(|element| *element == state).count();
            (count > 0).then(|| format!("{count} {state}"))
        });
        let counts = Vec::from_iter(counts).join(", ");
        message.body =
            format!("The array has {} jobs. {}:\n\n{}", job.array, message.subject, message.body);
        message.subject = format!("Array {} has ended: {counts}", label(job));
        message
    }

    /// The id changes with the period, the limits and the credits, and when the budget is spent.
    pub(crate) fn of_budget(low: &LowBudget) -> Self {
        let LowBudget { account, budget, renewed_at, purged_in, recipients } = low;
        let (event, happening) = if budget.is_spent() {
            ("budget-spent", "has spent".into())
        } else {
            ("budget-low", format!("has used {} % of", budget.used_percent()))
        };
        let effect = match (budget.is_spent(), budget.is_hard) {
            (false, false) => "When it is spent, no further job starts",
            (false, true) => "When it is spent, running jobs are stopped and wait",
            (true, false) => "No further job starts",
            (true, true) => "Running jobs are stopped, and wait",
        };
        let limits = [budget.gpu_micros, budget.nano_euros].map(|it| it.unwrap_or(0).to_string());
        Self {
            id: format!("{account}.{purged_in}.{}.{}.{event}", renewed_at.0, limits.join(".")),
            event: event.into(),
            subject: format!("Account {account} {happening} its budget"),
            // The users of subaccounts may know only the rounded share.
            body: format!(
                "Budget: {}\n\n{effect} until the budget is raised or renewed.\n",
                budget.limits_text(),
            ),
            recipients: recipients.clone(),
            job: None,
            account: Some(account.clone()),
        }
    }
}

/// The name, after the number of a batch script.
fn label(job: &WatchedJob) -> String {
    job.script_number.map(|number| format!("{number} ")).unwrap_or_default() + &job.name
}

fn failure_text(job: &WatchedJob) -> String {
    let cause = cause_text(job.status.cause_number).filter(|cause| *cause != "exit");
    match (cause, job.status.exit_code) {
        (Some(cause), _) => format!("has failed ({cause})"),
        (None, Some(code)) => format!("has failed with exit code {code}"),
        (None, None) => format!("has failed ({})", status_word(&job.status)),
    }
}

fn job_details(job: &WatchedJob) -> String {
    let facts = [
        ("Job", Some(job.id().to_string())),
        ("Account", Some(job.account.to_string())),
        ("State", Some(status_word(&job.status).into())),
        ("Exit code", job.status.exit_code.map(|code| code.to_string())),
        ("Reason", Some(one_line(&job.reason)).filter(|reason| !reason.is_empty())),
        ("Site", job.host.as_ref().map(ToString::to_string)),
        ("Last start", job.started_at.map(moment)),
        ("Ended", job.ended_at.map(moment)),
    ];
    let gaps = job.gaps.iter().map(|gap| ("Gap", Some(one_line(&gap.message))));
    let lines = facts
        .into_iter()
        .chain(gaps)
        .filter_map(|(name, text)| Some(format!("{name}: {}\n", text?)));
    format!("{}\nfederation job logs {}\n", String::from_iter(lines), job.id())
}

fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

//! Why a temporary agent has not started. The agent writes it into the comment of its Slurm job,
//! because it may have neither a route to the site nor a writable folder. The engine lists it.

use fabric_quic::env::Env;
use specs::unit::Millis;

use super::commands::SlurmCommand;
use crate::allocation::{Allocation, variable};

const PREFIX: &str = "spillway agent on ";
/// An enrolment that takes longer is reported. The agent keeps trying: if the site is down, nobody
/// withdraws the allocation, and it does not have to wait in Slurm's queue again.
const ENROLMENT_EXPECTED: Millis = Millis(15_000);
const TEXT_CHARS_MAX: usize = 300;

/// The job's user can write any comment, so this affects only that job.
pub(super) struct StartProblem {
    pub machine: String,
    pub text: String,
}

impl StartProblem {
    pub(super) fn parse(comment: &str) -> Option<Self> {
        let (machine, text) = comment.strip_prefix(PREFIX)?.split_once(": ")?;
        Some(Self { machine: machine.to_owned(), text: printable(text) })
    }
}

/// Awaits the enrolment. In a Slurm allocation, the job's comment says so while it is overdue.
pub async fn report_delay<T>(
    env: &Env,
    allocation: Option<&Allocation>,
    mut enrolment: impl Future<Output = T> + Unpin,
) -> T {
    if allocation.is_none_or(|allocation| allocation.is_pod) {
        return enrolment.await;
    }
    if let Ok(result) = env.timeout(ENROLMENT_EXPECTED, &mut enrolment).await {
        return result;
    }
    let (result, ()) = tokio::join!(enrolment, report(env, "cannot reach the controllers by UDP"));
    set_comment(env, "").await;
    result
}

pub async fn report(env: &Env, text: &str) {
    let Ok(machine) = variable("SLURMD_NODENAME") else { return };
    set_comment(env, &format!("{PREFIX}{machine}: {}", printable(text))).await;
}

async fn set_comment(env: &Env, comment: &str) {
    let Ok(job) = variable("SLURM_JOB_ID") else { return };
    let arguments = ["update".to_owned(), format!("JobId={job}"), format!("Comment={comment}")];
    if let Err(error) = Box::pin(SlurmCommand::new("scontrol", arguments).run(env)).await {
        tracing::warn!(
            %error,
            "cannot set the comment of the Slurm job; `job why` will lack this agent's state"
        );
    }
}

fn printable(text: &str) -> String {
    text.chars().filter(|it| !it.is_control()).take(TEXT_CHARS_MAX).collect()
}

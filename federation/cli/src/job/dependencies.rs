//! Job files that are submitted together and depend on each other.

use specs::fault::FaultCode;
use specs::wire::client::{JobSubmit, JobSubmitted};
use specs::wire::method::Method;

use super::input::Input;
use crate::client::Client;
use crate::error::{Failure, Outcome};

/// Refuses a dependency on a later file. Its name would resolve to an older job of that name.
pub(crate) fn check_order(inputs: &[Input]) -> Outcome<()> {
    for (position, input) in inputs.iter().enumerate() {
        for dependency in &input.spec.after.all {
            let name = dependency.job.split('[').next().unwrap_or_default();
            let first = inputs.iter().position(|other| other.spec.name() == name);
            let Some(later) = first.filter(|first| *first > position) else { continue };
            let message = format!(
                "{} starts after `{name}`, which is submitted later by {}",
                input.file.display(),
                inputs[later].file.display()
            );
            return Err(Failure::usage(message)
                .with_hint("list each file after the files that it depends on"));
        }
    }
    Ok(())
}

/// Submits one job after the other, so that each can name the earlier ones. Stops at the first
/// error.
pub(crate) async fn submit_in_order(
    client: &mut Client,
    requests: &[JobSubmit],
) -> Vec<Outcome<JobSubmitted>> {
    let mut outcomes: Vec<Outcome<JobSubmitted>> = Vec::new();
    for request in requests {
        if outcomes.last().is_some_and(Result::is_err) {
            outcomes
                .push(Err(Failure::new(FaultCode::Conflict, "an earlier file was not submitted")));
            continue;
        }
        outcomes.push(client.change(Method::JobSubmit, request).await);
    }
    outcomes
}

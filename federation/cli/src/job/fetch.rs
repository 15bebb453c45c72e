//! `--fetch`: copies the results of a job that the command has waited for.

use std::path::Path;

use federation_client::jobs::files::copy::Copier;
use federation_client::jobs::files::fetch::FetchTarget;
use federation_client::jobs::wait::CompletedJobs;
use federation_terminal::app::{App, unless_interrupted};
use federation_terminal::error::{Failure, Outcome};
use specs::job::JobSpec;

use super::wait;

/// Gives a job without files a work folder, and refuses a job that can have no results.
pub(super) fn prepare<'a>(
    folder: &Path,
    specs: impl Iterator<Item = &'a mut JobSpec>,
) -> Outcome<FetchTarget> {
    for spec in specs {
        if spec.files.is_none() && spec.workdir.is_empty() {
            spec.files = Some(Box::default());
            spec.require_features();
        }
        let has_outputs = spec.files.as_ref().is_some_and(|files| !files.outputs.is_empty());
        if !has_outputs && !spec.output_rules().has_default_results {
            let hint = if spec.workdir.is_empty() {
                "name its --outputs"
            } else {
                "use --upload instead of a working directory"
            };
            let message = format!("{} will have no results for --fetch", spec.name());
            return Err(Failure::usage(message).with_hint(hint));
        }
    }
    Ok(FetchTarget::prepare(folder)?)
}

pub(super) async fn copy_results(
    app: &App,
    target: Option<&FetchTarget>,
    ends: &CompletedJobs,
) -> Outcome<()> {
    let Some(target) = target else { return Ok(()) };
    let mut client = app.client_for_waiting()?;
    let mut outcome = Ok(());
    for job in &ends.jobs {
        let element = (job.spec.array > 1).then(|| target.of_element(job.array_index));
        let target = element.as_ref().unwrap_or(target);
        // `job cp` would replace the files that the user has changed in the target.
        let resume = format!("federation job cp {} NEW_FOLDER", job.id);
        let copy = async { Ok(Box::pin(Copier::fetch(&mut client, job, target)).await) };
        let copied = unless_interrupted(copy, || format!("continue with: {resume}")).await?;
        outcome = outcome.and(copied.map_err(|failure| wait::abort_copy(app, failure, &resume)));
    }
    client.close().await;
    outcome
}

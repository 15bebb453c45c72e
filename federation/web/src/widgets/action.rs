//! A button that opens a dialog, whose form goes to a route of the HTTP API.

use askama::Template;
use askama::filters::HtmlSafe;
use specs::id::{JobId, NodeId};
use specs::wire::client::{ApiTokenView, EndpointKeyView, GpuView, JobView};
use specs::wire::notebook::NotebookView;
use specs::wire::secret::SecretView;

use super::text::counted;

#[derive(Template)]
#[template(path = "widgets/action.html")]
pub(crate) struct Action {
    /// Unique on its page.
    id: String,
    label: &'static str,
    question: String,
    effect: String,
    /// The equivalent command, without a reason.
    command: String,
    route: String,
    /// The name of the route's parameter, and of the command's flag, that takes a reason.
    reason: Option<&'static str>,
}

impl HtmlSafe for Action {}

impl Action {
    /// `selector` names a job, or all elements of an array of which `active` have not ended.
    pub(crate) fn cancel(selector: &str, name: &str, active: Option<u32>) -> Self {
        let effect = match active {
            Some(count) => format!("This ends {} of the array.", counted(count, "element")),
            None => "The job ends, and does not run again.".into(),
        };
        let quote = if active.is_some() { "'" } else { "" };
        Self {
            id: "cancel".into(),
            label: "Cancel job",
            question: format!("Cancel {name}?"),
            effect: format!(
                "{effect} Running tasks get SIGTERM, and SIGKILL after the grace period."
            ),
            command: format!("federation job cancel {quote}{selector}{quote}"),
            route: format!("/api/v1/jobs/{selector}/cancel"),
            reason: None,
        }
    }

    pub(crate) fn drain(node: &NodeId, jobs: u32) -> Self {
        Self {
            id: "drain".into(),
            label: "Drain",
            question: format!("Drain {node}?"),
            effect: match jobs {
                0 => format!("No new job starts on {node}. Nothing runs there."),
                _ => format!(
                    "No new job starts on {node}. It keeps its {}.",
                    counted(jobs, "running job")
                ),
            },
            command: format!("federation node drain {node}"),
            route: format!("/api/v1/nodes/{node}/drain"),
            reason: Some("reason"),
        }
    }

    pub(crate) fn restart(JobView { id, epoch, .. }: &JobView, name: &str) -> Self {
        Self {
            id: "restart".into(),
            label: "Restart",
            question: format!("Restart {name}?"),
            effect:
                "Running tasks get SIGTERM, and SIGKILL after the grace period. The next attempt \
                uses no retry. Work after the last checkpoint is lost."
                    .into(),
            command: format!("federation job restart {id}"),
            route: format!("/api/v1/jobs/{id}/restart?epoch={epoch}"),
            reason: None,
        }
    }

    pub(crate) fn resume_job(job: JobId, name: &str) -> Self {
        Self {
            id: "resume".into(),
            label: "Resume job",
            question: format!("Resume {name}?"),
            effect: "A new job with the same spec starts from the last checkpoint.".into(),
            command: format!("federation job rerun --resume {job}"),
            route: format!("/api/v1/jobs/{job}/rerun?resume=true"),
            reason: None,
        }
    }

    pub(crate) fn stop_notebook(NotebookView { name, account, .. }: &NotebookView) -> Self {
        Self {
            id: format!("stop-{name}/{account}"),
            label: "Stop",
            question: format!("Stop {name}?"),
            effect: "Its folder is saved, and its GPUs are freed. Running cells end.".into(),
            command: format!("federation notebook stop {name} --account {account}"),
            route: format!("/api/v1/notebooks/{name}/stop?account={account}"),
            reason: None,
        }
    }

    pub(crate) fn remove_notebook(NotebookView { name, account, .. }: &NotebookView) -> Self {
        Self {
            id: format!("remove-{name}/{account}"),
            label: "Delete",
            question: format!("Delete the folder of {name}?"),
            effect: "All its files are deleted. This cannot be undone.".into(),
            command: format!("federation notebook rm {name} --account {account}"),
            route: format!("/api/v1/notebooks/{name}/remove?account={account}"),
            reason: None,
        }
    }

    pub(crate) fn remove_secret(SecretView { name, account, .. }: &SecretView) -> Self {
        Self {
            id: format!("remove-{name}/{account}"),
            label: "Remove",
            question: format!("Remove {name} of {account}?"),
            effect: "Running jobs keep the value. Queued jobs wait until it is set again.".into(),
            command: format!("federation secret rm {name} --account {account}"),
            route: format!("/api/v1/secrets/{name}/remove?account={account}"),
            reason: None,
        }
    }

    pub(crate) fn revoke_token(
        ApiTokenView { id, name, .. }: &ApiTokenView,
        is_current: bool,
    ) -> Self {
        let warning = if is_current { " You are signed in with this token." } else { "" };
        Self {
            id: format!("revoke-{id}"),
            label: "Revoke",
            question: format!("Revoke {}?", if name.is_empty() { "this token" } else { name }),
            effect: format!(
                "It stops working at once, as does any token created with it. Jobs \
                 continue.{warning}"
            ),
            command: format!("federation token rm {id}"),
            route: format!("/api/v1/tokens/{id}/revoke"),
            reason: None,
        }
    }

    pub(crate) fn revoke_key(EndpointKeyView { id, name, .. }: &EndpointKeyView) -> Self {
        Self {
            id: format!("revoke-{id}"),
            label: "Revoke",
            question: format!("Revoke {}?", if name.is_empty() { "this key" } else { name }),
            effect: "It stops working within seconds, and its open requests are aborted.".into(),
            command: format!("federation endpoint key rm {id}"),
            route: format!("/api/v1/endpoint-keys/{id}/remove"),
            reason: None,
        }
    }

    pub(crate) fn resume(node: &NodeId) -> Self {
        Self {
            id: "resume".into(),
            label: "Resume",
            question: format!("Resume {node}?"),
            effect: format!("{node} takes new jobs again. A pending reboot is cancelled."),
            command: format!("federation node resume {node}"),
            route: format!("/api/v1/nodes/{node}/resume"),
            reason: None,
        }
    }

    pub(crate) fn quarantine(GpuView { node, index, job, .. }: &GpuView) -> Self {
        let running = if job.is_some() { " Its running job continues." } else { "" };
        Self {
            id: format!("quarantine-{index}"),
            label: "Quarantine",
            question: format!("Quarantine {node}/{index}?"),
            effect: format!("No new job starts on this GPU.{running}"),
            command: format!("federation gpu quarantine {node} {index}"),
            route: format!("/api/v1/gpus/{node}/{index}/quarantine"),
            reason: Some("why"),
        }
    }

    pub(crate) fn release(GpuView { node, index, .. }: &GpuView) -> Self {
        Self {
            id: format!("release-{index}"),
            label: "Release",
            question: format!("Release {node}/{index}?"),
            effect: "The GPU returns to service. A site that requires proofs burns it in first."
                .into(),
            command: format!("federation gpu release {node} {index}"),
            route: format!("/api/v1/gpus/{node}/{index}/release"),
            reason: None,
        }
    }
}

//! A button that opens a dialog, whose form goes to a route of the HTTP API.

use askama::Template;
use askama::filters::HtmlSafe;
use federation_client::display::texts;
use specs::id::{JobId, NodeId};
use specs::job::expose::EndpointId;
use specs::wire::client::{ApiTokenView, EndpointKeyView, GpuView, JobView};
use specs::wire::endpoint::EndpointView;
use specs::wire::notebook::NotebookView;
use specs::wire::secret::SecretView;

use super::dialog_field::DialogField;
use super::text::{counted, link};

#[derive(Template)]
#[template(path = "widgets/action.html")]
pub(crate) struct Action {
    /// Unique on its page.
    id: String,
    label: &'static str,
    question: String,
    effect: String,
    /// The equivalent command, to which each field adds a flag. It may be empty.
    command: String,
    route: String,
    fields: Vec<DialogField>,
}

impl HtmlSafe for Action {}

impl Action {
    /// The label also heads the dialog, unless [`Self::asking`] replaces it.
    pub(crate) fn new(
        id: impl Into<String>,
        label: &'static str,
        route: String,
        effect: &str,
    ) -> Self {
        Self {
            id: id.into(),
            label,
            question: label.into(),
            effect: effect.into(),
            command: String::new(),
            route,
            fields: Vec::new(),
        }
    }

    pub(crate) fn asking(self, question: String) -> Self {
        Self { question, ..self }
    }

    pub(crate) fn with(mut self, field: DialogField) -> Self {
        self.fields.push(field);
        self
    }

    pub(crate) fn delete_files(job: JobId, name: &str) -> Self {
        let effect = "Its results, checkpoints, uploads and stored logs are deleted. This cannot be undone. \
            Identical uploads are stored once, so other jobs that have ended lose them too.";
        let route = format!("/api/v1/jobs/{job}/remove-files");
        let action = Self::new(format!("delete-{job}"), "Delete files", route, effect);
        let command = format!("federation job files rm {job}");
        Self { command, ..action.asking(format!("Delete the files of {name}?")) }
    }

    pub(crate) fn share(view: &EndpointView) -> Self {
        let EndpointId { account, name, .. } = &view.endpoint;
        let audience = view.share.as_ref().map(|it| it.audience.clone()).unwrap_or_default();
        let effect = "Visitors act with the job's rights: whatever the app can read or do, they can too. \
            Sharing lasts until your jobs at this address have ended. To end it and all its \
            connections earlier, clear both fields.";
        let route =
            link(&format!("/api/v1/endpoints/{name}/share"), &[("account", account.as_str())]);
        let users = texts(&audience.users).join(", ");
        Self::new(format!("share-{}", view.endpoint.label()), "Share", route, effect)
            .asking(format!("Who may open {name}?"))
            .with(DialogField::switch(
                "with_account",
                &format!("All users of {account}"),
                audience.has_account,
            ))
            .with(
                DialogField::text("users", "Colleagues by name", users)
                    .such_as("ben, carla")
                    .always(),
            )
    }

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
            fields: Vec::new(),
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
            fields: vec![DialogField::text("reason", "Reason", "")],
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
            fields: Vec::new(),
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
            fields: Vec::new(),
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
            fields: Vec::new(),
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
            fields: Vec::new(),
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
            fields: Vec::new(),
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
            fields: Vec::new(),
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
            fields: Vec::new(),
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
            fields: Vec::new(),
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
            fields: vec![DialogField::text("why", "Reason", "")],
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
            fields: Vec::new(),
        }
    }
}

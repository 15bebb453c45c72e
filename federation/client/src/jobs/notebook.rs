//! Starts, finds and stops notebooks. See `specs/decisions/sessions.md`.

use serde_json::json;
use specs::fault::FaultCode;
use specs::id::{AccountId, ExposedName, JobId, UserId};
use specs::job::JobSpec;
use specs::job::notebook::NOTEBOOK_FOLDER;
use specs::jobfile::{API_VERSION, KIND, OneOrMany, RawJobFile, written_span};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::Empty;
use specs::wire::listing::JobFilter;
use specs::wire::method::rpc;
use specs::wire::notebook::{NotebookRemoval, NotebookSettings, NotebookView, NotebookViews};

use super::cancel::cancel;
use super::lookup::is_unsupported;
use super::submit::{new_request_id, submit};
use crate::documents::notebook::NotebookStartDocument;
use crate::{Client, ClientError, ClientResult};

pub const DEFAULT_NOTEBOOK: &str = "notebook";

/// A notebook as a user names it.
#[derive(Debug, Clone)]
pub struct NotebookName {
    pub name: ExposedName,
    /// None for the caller's default account.
    pub account: Option<AccountId>,
    /// None for the caller.
    pub user: Option<UserId>,
}

/// The choices of one start, in the syntax of a job file.
#[derive(Debug, Default)]
pub struct NotebookOptions {
    pub gpus: Option<u64>,
    pub models: Vec<String>,
    pub cpus: Option<u64>,
    pub memory: Option<String>,
    pub time: Option<String>,
    pub image: Option<String>,
    pub idle_limit: Option<Millis>,
}

pub struct StartedNotebook {
    pub job: JobId,
    /// False if it had been started before, so that the options have no effect.
    pub is_new: bool,
    /// The site's remark on the submission; usually empty.
    pub remark: String,
}

impl StartedNotebook {
    pub fn document(&self, url: Option<String>) -> NotebookStartDocument {
        let warning = Some(self.remark.clone()).filter(|text| !text.is_empty());
        NotebookStartDocument { job: self.job.to_string(), created: self.is_new, url, warning }
    }
}

impl NotebookName {
    /// A removed user's notebook comes after that of the present user of the same name.
    pub fn find<'a>(&self, views: &'a NotebookViews) -> ClientResult<&'a NotebookView> {
        let account = self.account.as_ref().or(views.default_account.as_ref());
        let found = views.notebooks.iter().rfind(|view| {
            view.name == self.name
                && Some(&view.account) == account
                && self.user.as_ref().map_or(view.is_own, |user| view.user == *user)
        });
        found.ok_or_else(|| {
            let place = account.map(|it| format!(" in the account {it}")).unwrap_or_default();
            let message = format!("there is no notebook `{}`{place}", self.name);
            ClientError::new(FaultCode::NotFound, message).with_hint("see `federation notebook ls`")
        })
    }
}

impl NotebookOptions {
    pub fn job_file(
        self,
        notebook: &NotebookName,
        settings: &NotebookSettings,
    ) -> ClientResult<RawJobFile> {
        let idle_seconds = self.idle_limit(settings)?.0.div_ceil(1_000);
        let name = notebook.name.as_str();
        let tree = json!({
            "apiVersion": API_VERSION,
            "kind": KIND,
            "metadata": { "name": name },
            "spec": {
                "expose": { "name": name, "personal": true },
                "checkpoint": { "path": NOTEBOOK_FOLDER },
                "run": { "command": ["/bin/sh", "-c", r#"eval "$NOTEBOOK_LAUNCHER""#] },
            },
        });
        let mut file: RawJobFile = serde_json::from_value(tree).expect("the tree has a fixed form");
        let spec = &mut file.spec;
        let variables = [
            ("NOTEBOOK_LAUNCHER", include_str!("notebook/launch.sh").to_owned()),
            ("NOTEBOOK_CONFIG", include_str!("notebook/jupyter_server_config.py").to_owned()),
            ("NOTEBOOK_COMMAND", settings.command.clone()),
            ("NOTEBOOK_IDLE_SECONDS", idle_seconds.to_string()),
        ];
        spec.run.env.extend(variables.map(|(name, value)| (name.to_owned(), value)));
        spec.run.image = self.image.or_else(|| settings.images.first().cloned());
        spec.account = notebook.account.as_ref().map(ToString::to_string);
        spec.resources.gpus.count = self.gpus;
        spec.resources.gpus.model =
            Some(self.models).filter(|it| !it.is_empty()).map(OneOrMany::Many);
        spec.resources.cpus = self.cpus;
        spec.resources.memory = self.memory;
        spec.time.limit = self.time;
        Ok(file)
    }

    fn idle_limit(&self, settings: &NotebookSettings) -> ClientResult<Millis> {
        let longest = settings.idle_limit;
        let limit = self.idle_limit.unwrap_or(longest);
        if longest != Millis::ZERO && (limit == Millis::ZERO || limit > longest) {
            let message = format!("the idle limit is at most {} here", written_span(longest));
            return Err(ClientError::usage(message)
                .with_hint("a notebook is not idle while a cell or a command runs"));
        }
        Ok(limit)
    }
}

pub async fn list(client: &mut Client) -> ClientResult<NotebookViews> {
    let views = client.call(rpc::NotebookList, &Empty {}).await;
    if views.as_ref().is_err_and(is_unsupported) {
        client.require_version(ClusterVersion::ENDPOINTS, "a notebook").await?;
    }
    views
}

/// Submits the notebook's job, unless it has one. The site decides between concurrent starts.
pub async fn start(
    client: &mut Client,
    notebook: &NotebookName,
    spec: JobSpec,
) -> ClientResult<StartedNotebook> {
    if let Some(started) = active(client, notebook).await? {
        return Ok(started);
    }
    let request = new_request_id(client)?;
    let mut done = match Box::pin(submit(client, &request, spec)).await {
        Ok(done) => done,
        Err(error) if error.code() == FaultCode::Conflict => {
            return active(client, notebook).await?.ok_or(error);
        }
        Err(error) if error.code() == FaultCode::OutcomeUnknown => {
            return Err(error.with_hint("start it again; it never runs twice"));
        }
        Err(error) => return Err(error),
    };
    let job = done.jobs.pop().ok_or_else(|| ClientError::internal("the answer names no job"))?;
    Ok(StartedNotebook { job, is_new: true, remark: done.remark })
}

/// Cancels the notebook's job, if it has one. The last save follows.
pub async fn stop(client: &mut Client, notebook: &NotebookName) -> ClientResult<NotebookView> {
    let view = notebook.find(&list(client).await?)?.clone();
    if !view.is_active {
        return Ok(view);
    }
    cancel(client, vec![view.job.to_string()], &JobFilter::default()).await?;
    notebook.find(&list(client).await?).cloned()
}

/// Deletes the folder of a stopped notebook, and returns the notebook as it was.
pub async fn remove(client: &mut Client, notebook: &NotebookName) -> ClientResult<NotebookView> {
    let view = notebook.find(&list(client).await?)?.clone();
    // The record of a job without a save disappears when the job is archived.
    let job = view.saved.as_ref().map_or(view.job, |save| save.job);
    client.call(rpc::NotebookRemove, &NotebookRemoval { job }).await?;
    Ok(view)
}

async fn active(
    client: &mut Client,
    notebook: &NotebookName,
) -> ClientResult<Option<StartedNotebook>> {
    let views = list(client).await?;
    let view = notebook.find(&views).ok().filter(|view| view.is_active);
    Ok(view.map(|view| StartedNotebook { job: view.job, is_new: false, remark: String::new() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job_file(idle_limit: Option<Millis>) -> ClientResult<RawJobFile> {
        let name = NotebookName { name: "lab".parse().unwrap(), account: None, user: None };
        let options = NotebookOptions { idle_limit, ..NotebookOptions::default() };
        options.job_file(&name, &NotebookSettings::default())
    }

    #[test]
    fn the_default_job_may_spill_and_be_recalled() {
        let spec = JobSpec::try_from(job_file(None).unwrap()).unwrap();
        assert!(spec.is_notebook() && spec.placement.spill);
        assert_eq!(spec.preemptible, Some(true));
    }

    #[test]
    fn a_start_can_only_shorten_the_idle_limit() {
        assert!(job_file(Some(Millis(1))).is_ok());
        assert!(job_file(Some(Millis::ZERO)).is_err());
        assert!(job_file(Some(Millis(3_600_001))).is_err());
    }
}

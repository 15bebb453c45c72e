//! The files that travel with a job: `--upload`, `federation job cp` and `federation job files …`.

pub(super) mod copy;
pub(super) mod describe;
mod ignored;
mod list;
mod local;
pub(super) mod notices;
mod remove;
pub(super) mod results;
mod store_access;
mod tracked;
pub(super) mod upload;

use clap::Subcommand;
use fabric_files::fetch::{RemoteFolder, Stores};
use fabric_files::select::{OnConflict, PartListing, Selection};
use futures::future::try_join_all;
use specs::fault::Fault;
use specs::job::{JobFeature, JobSpec};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{JobFilesQuery, JobFilesViews, JobView};
use specs::wire::method::Method;
use specs::wire::parts::{NodeFolder, StoreAddress};

use crate::app::App;
use crate::client::Client;
use crate::error::Outcome;

const FEATURE: &str = "the files of jobs";

#[derive(Debug, Subcommand)]
pub(crate) enum FilesCommand {
    /// List the uploads, the checkpoints and the results that are stored for a job
    #[command(visible_alias = "list")]
    Ls(list::FilesListArgs),
    /// Delete the stored files of jobs that have ended; an upload stays while an active job needs it
    #[command(visible_alias = "remove")]
    Rm {
        /// Job names, ids or id prefixes; `sweep[3]` for an element of an array
        #[arg(required = true, value_name = "JOB")]
        jobs: Vec<String>,
    },
}

pub(super) async fn run(app: &App, command: FilesCommand) -> Outcome<()> {
    match command {
        FilesCommand::Ls(args) => list::run(app, args).await,
        FilesCommand::Rm { jobs } => remove::run(app, jobs).await,
    }
}

/// The files of all jobs that a text names.
pub(super) async fn read(client: &mut Client, text: &str) -> Outcome<JobFilesViews> {
    let mut query = JobFilesQuery { text: text.to_owned(), first_index: 0, wait: Millis::ZERO };
    let mut all: JobFilesViews = client.poll(Method::FilesList, &query, Millis::ZERO).await?;
    while let Some(next_index) = all.next_index.filter(|next| *next > query.first_index) {
        query.first_index = next_index;
        let page: JobFilesViews = client.poll(Method::FilesList, &query, Millis::ZERO).await?;
        all.jobs.extend(page.jobs);
        all.next_index = page.next_index;
    }
    Ok(all)
}

/// Refuses jobs with files that the site's version would not store completely.
pub(crate) async fn check_site_version<'a>(
    client: &mut Client,
    mut specs: impl Iterator<Item = &'a JobSpec>,
) -> Outcome<()> {
    if specs.any(|spec| spec.since() >= ClusterVersion::STORES) {
        return client.require_version(ClusterVersion::STORES, "log patterns").await;
    }
    client.require_version(ClusterVersion::FILES, "jobs with files").await
}

fn has_files(job: &JobView) -> bool {
    job.spec.needs.attributes.contains_key(&JobFeature::Files.attribute())
}

/// The stores that are up, and then those that are down and have files of the jobs.
fn stores_to_read(views: &JobFilesViews) -> Vec<StoreAddress> {
    let mut stores = views.stores.clone();
    for store in views.jobs.iter().flat_map(|view| &view.down_stores) {
        if !stores.contains(store) {
            stores.push(store.clone());
        }
    }
    stores
}

/// The folders that the nodes of a job have sent, with their listings.
struct OpenParts<'a> {
    parts: &'a [NodeFolder],
    folders: Vec<RemoteFolder>,
}

impl<'a> OpenParts<'a> {
    async fn open(stores: &Stores, parts: &'a [NodeFolder]) -> Result<Self, Fault> {
        let folders = try_join_all(parts.iter().map(|part| stores.open(&part.folder))).await?;
        Ok(Self { parts, folders })
    }

    fn select(&self, path: &str, on_conflict: OnConflict) -> Result<Selection, Fault> {
        let listings = self.parts.iter().zip(&self.folders);
        let listings: Vec<PartListing<'_>> = listings
            .map(|(part, folder)| PartListing {
                node: part.node.as_ref(),
                entries: &folder.entries,
            })
            .collect();
        Selection::of(&listings, path.as_bytes(), on_conflict)
            .map_err(|fault| fault.with_hint("copy the files of one node: `job cp --node NODE`"))
    }
}

/// `1 file`, `2 files`.
fn files_text(count: u64) -> String {
    if count == 1 { "1 file".into() } else { format!("{count} files") }
}

fn after_colon(detail: &str) -> String {
    if detail.is_empty() { String::new() } else { format!(": {detail}") }
}

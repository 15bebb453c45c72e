//! The files that travel with a job.

pub mod checkpoints;
pub mod copy;
pub mod data_import;
mod data_scan;
pub mod data_transfer;
pub mod exports;
pub mod fetch;
mod ignored;
pub mod list;
mod local;
pub(crate) mod notices;
pub mod recovered;
pub mod results;
mod store_access;
mod tracked;
pub mod upload;

use fabric_files::fetch::{RemoteFolder, Stores};
use fabric_files::select::{OnConflict, PartListing, Selection};
use futures::future::try_join_all;
use specs::fault::Fault;
use specs::job::JobFeature;
use specs::unit::Millis;
use specs::wire::client::{JobFilesQuery, JobFilesViews, JobView};
use specs::wire::method::rpc;
use specs::wire::parts::{EarlierOutputs, NodeFolder, StoreAddress};

use crate::{Client, ClientResult};

pub const FEATURE: &str = "managing the files of jobs";

/// The files of all jobs that a text names.
pub async fn read(client: &mut Client, text: &str) -> ClientResult<JobFilesViews> {
    let mut query = JobFilesQuery { text: text.to_owned(), first_index: 0, wait: Millis::ZERO };
    let mut all = client.poll(rpc::FilesList, &query, Millis::ZERO).await?;
    while let Some(next_index) = all.next_index.filter(|next| *next > query.first_index) {
        query.first_index = next_index;
        let page = client.poll(rpc::FilesList, &query, Millis::ZERO).await?;
        all.jobs.extend(page.jobs);
        all.next_index = page.next_index;
    }
    Ok(all)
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
struct OpenParts {
    parts: Vec<NodeFolder>,
    folders: Vec<RemoteFolder>,
    /// Its parts are the last ones.
    earlier: Option<EarlierOutputs>,
}

impl OpenParts {
    async fn open(stores: &Stores, parts: &[NodeFolder]) -> Result<Self, Fault> {
        Self::with_earlier(stores, parts, None).await
    }

    async fn with_earlier(
        stores: &Stores,
        parts: &[NodeFolder],
        earlier: Option<EarlierOutputs>,
    ) -> Result<Self, Fault> {
        let parts = [parts, earlier.as_ref().map_or(&[], |it| &it.parts)].concat();
        let folders = try_join_all(parts.iter().map(|part| stores.open(&part.folder))).await?;
        Ok(Self { parts, folders, earlier })
    }

    fn listings(&self) -> Vec<PartListing<'_>> {
        let listings = self.parts.iter().zip(&self.folders);
        listings
            .map(|(part, folder)| PartListing {
                node: part.node.as_ref(),
                entries: &folder.entries,
            })
            .collect()
    }

    fn select(&self, path: &str, on_conflict: OnConflict) -> Result<Selection, Fault> {
        let listings = self.listings();
        Selection::with_earlier(&listings, self.earlier.as_ref(), path.as_bytes(), on_conflict)
            .map_err(|fault| fault.with_hint("copy the files of one node: `job cp --node NODE`"))
    }
}

//! Lists and copies the results that a restore has recovered.

use std::fs;
use std::path::Path;

use fabric_files::directory::Directory;
use fabric_files::select::OnConflict;
use fabric_files::unpack::{UnpackMode, unpack};
use specs::id::JobId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{RecoveredQuery, RecoveredResults};
use specs::wire::method::rpc;
use specs::wire::parts::{NodeFolder, StoreAddress};

use super::OpenParts;
use super::store_access::StoreAccess;
use crate::{Client, ClientError, ClientResult};

/// The results of one job, or of all jobs.
pub async fn read(client: &mut Client, job: Option<JobId>) -> ClientResult<RecoveredResults> {
    client.require_version(ClusterVersion::COPIES, "recovering results").await?;
    let mut all = client.call(rpc::RecoveredList, &RecoveredQuery { job, cursor: None }).await?;
    while all.cursor.is_some() {
        let page =
            client.call(rpc::RecoveredList, &RecoveredQuery { job, cursor: all.cursor }).await?;
        all.results.extend(page.results);
        all.cursor = page.cursor;
    }
    Ok(all)
}

/// Joins the parts in the folder `destination`.
pub async fn copy(
    client: &Client,
    stores: Vec<StoreAddress>,
    parts: &[NodeFolder],
    destination: &Path,
    patience: Option<Millis>,
) -> ClientResult<()> {
    let access = StoreAccess::new(client, stores, patience);
    let copying = access.run(async {
        let parts = OpenParts::open(&access.stores, parts).await?;
        let selection = parts
            .select("", OnConflict::Fail)
            .map_err(|fault| fault.with_hint("copy the files of one node with --node"))?;
        let opened = fs::create_dir_all(destination).and_then(|()| Directory::open(destination));
        let directory =
            opened.map_err(|error| ClientError::file("create the folder", destination, &error))?;
        unpack(&parts.folders, selection, &directory, b"", UnpackMode::Update).await?;
        Ok(())
    });
    copying.await
}

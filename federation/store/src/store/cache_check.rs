//! Lists the folders that the store keeps for other homes, and deletes those that are obsolete. See
//! `specs/decisions/inputs.md`.

use std::sync::Arc;

use fabric_files::directory::run_blocking;
use specs::fault::Fault;
use specs::job::files::FolderId;
use specs::unit::Millis;
use specs::wire::cached_copies::{CHECK_INTERVAL, StoredCopies};
use specs::wire::method::rpc;
use specs::wire::store::PAGE_FOLDERS_MAX;

use super::Store;

const PAGE_PAUSE: Millis = Millis(500);

/// Never returns.
pub(crate) async fn run(store: &Arc<Store>) {
    loop {
        store.env.sleep(CHECK_INTERVAL).await;
        if let Err(fault) = check_all(store).await {
            tracing::debug!(%fault, "cannot check the folders of other homes");
        }
    }
}

async fn check_all(store: &Arc<Store>) -> Result<(), Fault> {
    store.catalog().count_idle_guest_bytes(store.now());
    let complete = store.catalog().guest_copies(&store.site);
    let partial = store.catalog().interrupted_inputs();
    check_pages(store, &complete, false).await?;
    check_pages(store, &partial, true).await
}

async fn check_pages(store: &Arc<Store>, ids: &[FolderId], are_partial: bool) -> Result<(), Fault> {
    for page in ids.chunks(PAGE_FOLDERS_MAX) {
        check(store.clone(), StoredCopies { folders: page.to_vec(), are_partial }).await?;
        store.env.sleep(PAGE_PAUSE).await;
    }
    Ok(())
}

async fn check(store: Arc<Store>, copies: StoredCopies) -> Result<(), Fault> {
    let asked_at = store.now();
    let obsolete = store.link.call_leader(rpc::StoreCacheCheck, &copies).await?;
    run_blocking(move || {
        let answered = copies.folders.iter().filter(|id| obsolete.answered.contains(&id.home));
        store.catalog().confirm(answered, asked_at);
        for id in &obsolete.folders {
            store.catalog().delete_interrupted(id);
        }
        store.delete(&obsolete.folders, asked_at);
        Ok(())
    })
    .await
}

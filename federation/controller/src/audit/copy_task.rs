//! Copies new entries of the audit log to the configured destinations.

use std::sync::Arc;

use super::export::Export;
use crate::journals::FLUSH_INTERVAL;
use crate::shared::Shared;

pub(crate) async fn run(shared: Arc<Shared>) {
    let store = &shared.group.journals().audit;
    let mut exports: Vec<Export> = Vec::new();
    loop {
        shared.env.sleep(FLUSH_INTERVAL).await;
        let destinations = shared.audit_settings.lock().destinations.clone();
        if !exports.iter().map(|export| &export.destination).eq(&destinations) {
            exports = destinations.into_iter().map(|it| Export::resume(store.dir(), it)).collect();
            shared.audit_copy_error.lock().clear();
        }
        let stored = store.status().index.stored;
        if exports.iter().all(|export| export.copied >= stored) {
            continue;
        }
        let copied = store.off_thread(move |store| {
            let errors: Vec<String> =
                exports.iter_mut().filter_map(|export| copy_error(export, store.dir())).collect();
            Ok((exports, errors.join("; ")))
        });
        let error;
        (exports, error) = copied.await.unwrap_or_default();
        let mut reported = shared.audit_copy_error.lock();
        if !error.is_empty() && reported.is_empty() {
            tracing::warn!(
                error,
                "cannot copy the audit log; the copy lacks new entries until a retry succeeds"
            );
        }
        *reported = error;
    }
}

fn copy_error(export: &mut Export, dir: &std::path::Path) -> Option<String> {
    let error = export.catch_up(dir).err()?;
    Some(format!("cannot copy to {}: {error}", export.destination.path().display()))
}

//! `federation job files rm`.

use federation_client::display::files_text;
use federation_client::jobs::files::{FEATURE, read};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::output::note;
use specs::job::files::{Folder, size_text};
use specs::version::ClusterVersion;
use specs::wire::client::{JobFilesView, JobSelector};
use specs::wire::method::rpc;

pub(super) async fn run(app: &App, jobs: Vec<String>) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::FILES, FEATURE).await?;
    for text in jobs {
        let before = read(&mut client, &text).await?.jobs;
        client.call(rpc::FilesRemove, &JobSelector { text: text.clone() }).await?;
        let after = read(&mut client, &text).await?.jobs;
        note(&format!("the files of {text} are deleted"));
        note_sum(
            "results",
            before.iter().flat_map(JobFilesView::all_results).map(|part| &part.folder),
        );
        let checkpoints = before.iter().flat_map(|job| &job.checkpoints);
        note_sum("checkpoints", checkpoints.flat_map(|it| &it.parts).map(|part| &part.folder));
        note_sum("uploads", uploads(&before).iter().filter(|it| !uploads(&after).contains(it)));
        note_sum("except uploads that active jobs need", uploads(&after).iter());
    }
    client.close().await;
    Ok(())
}

/// The elements of an array share their uploads.
fn uploads(jobs: &[JobFilesView]) -> &[Folder] {
    jobs.first().map_or(&[], |job| &job.uploads)
}

fn note_sum<'a>(kind: &str, folders: impl Iterator<Item = &'a Folder> + Clone) {
    let files = folders.clone().map(|folder| folder.files).sum();
    let bytes = folders.map(|folder| folder.bytes).sum();
    if files > 0 {
        note(&format!("  {kind}: {}, {}", files_text(files), size_text(bytes)));
    }
}

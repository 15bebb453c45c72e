//! Samples of the messages about notebooks.

use specs::id::JobId;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::JobState;
use specs::wire::notebook::*;

use super::{Sample, sample};

pub(crate) fn all() -> Vec<Sample> {
    let images = NotebookImages { names: vec!["jupyter/base-notebook".into()] };
    let settings = NotebookSettings { images: images.names.clone(), ..NotebookSettings::default() };
    let save = NotebookSave { job: JobId(1), at: Timestamp(2), bytes: 3, files: 4 };
    let view = NotebookView {
        name: "notebook".parse().unwrap(),
        account: "acme".parse().unwrap(),
        user: "ada".parse().unwrap(),
        is_own: true,
        job: JobId(5),
        state: Some(JobState::Queued),
        is_saving: true,
        saved: Some(save.clone()),
        warning: "the store is full".into(),
        is_active: true,
    };
    let default_account = Some(view.account.clone());
    vec![
        sample(&images),
        sample(&settings),
        sample(&save),
        sample(&view),
        sample(&NotebookViews { notebooks: vec![view], settings, default_account }),
        sample(&NotebookRemoval { job: JobId(5) }),
        sample(&NotebookSettingsChange {
            images: Some(images),
            command: Some("jupyter lab".into()),
            idle_limit: Some(Millis(6)),
        }),
    ]
}

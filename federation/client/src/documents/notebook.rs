//! Notebooks, and the site's settings for them.

use serde_json::Value;
use specs::job::files::size_text;
use specs::unit::Timestamp;
use specs::wire::notebook::{NotebookSettings, NotebookView};

use super::{Item, Listed, to_json};
use crate::display::age;

document! {
    /// A user's notebook, and its saved folder.
    pub struct NotebookDocument(view: &NotebookView) {
        name: String = view.name.to_string(),
        account: String = view.account.to_string(),
        user: String = view.user.to_string(),
        /// `queued`, `starting`, `running`, `stopping`, `saving` or `stopped`.
        state: String = state_word(view).into(),
        /// The job of its latest start.
        job: String = view.job.to_string(),
        /// The job that has the saved folder, as its checkpoint `notebook`.
        saved_job: Option<String> = view.saved.as_ref().map(|save| save.job.to_string()),
        /// In milliseconds since 1970.
        saved_ms: Option<u64> = view.saved.as_ref().map(|save| save.at.0),
        bytes: u64 = view.saved.as_ref().map_or(0, |save| save.bytes),
        files: u64 = view.saved.as_ref().map_or(0, |save| save.files),
        /// Why the saved folder lacks something.
        warning: Option<String> = Some(view.warning.clone()).filter(|text| !text.is_empty()),
    }
}

document! {
    /// The defaults with which a notebook starts.
    pub struct NotebookSettingsDocument(settings: &NotebookSettings) {
        /// The first is the default.
        images: Vec<String> = settings.images.clone(),
        command: String = settings.command.clone(),
        /// Zero for none.
        idle_limit_ms: u64 = settings.idle_limit.0,
    }
}

/// The answer to a start.
#[derive(Debug, serde::Serialize, schemars::JsonSchema)]
pub struct NotebookStartDocument {
    pub job: String,
    /// False if it had been started before, so that the options have no effect.
    pub created: bool,
    /// Its address, if a web server publishes endpoints.
    pub url: Option<String>,
    pub warning: Option<String>,
}

pub fn state_word(view: &NotebookView) -> &'static str {
    match view.state {
        Some(state) => state.as_str(),
        None if view.is_saving => "saving",
        None => "stopped",
    }
}

impl Listed for NotebookView {
    const KIND: &'static str = "Notebook";
    const HEADERS: &'static [&'static str] =
        &["NOTEBOOK", "ACCOUNT", "USER", "STATE", "SIZE", "SAVED", "JOB"];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(&self.name),
            Item::of(&self.account),
            Item::of(&self.user),
            Item::of(state_word(self)),
            Item::maybe(self.saved.as_ref().map(|save| size_text(save.bytes))),
            Item::maybe(self.saved.as_ref().map(|save| format!("{} ago", age(save.at, now)))),
            Item::of(self.job),
        ]
    }

    fn name(&self) -> String {
        self.name.to_string()
    }

    fn json(&self) -> Value {
        to_json(NotebookDocument::from(self))
    }
}

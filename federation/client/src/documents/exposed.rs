//! The endpoints of exposed jobs.

use serde_json::Value;
use specs::unit::Timestamp;
use specs::wire::endpoint::{EndpointView, ShareView};

use super::{Item, Listed, to_json};
use crate::display::{joined, texts};

document! {
    /// An endpoint with jobs that have not ended.
    pub struct ExposedEndpointDocument(view: &EndpointView) {
        name: String = view.endpoint.name.to_string(),
        account: String = view.endpoint.account.to_string(),
        /// The owner of a notebook; null for other endpoints.
        user: Option<String> = view.endpoint.user.as_ref().map(ToString::to_string),
        /// Its DNS label under the apps domain.
        label: String = view.endpoint.label().to_string(),
        /// Null unless `federation web` publishes it.
        url: Option<String> = Some(view.url.clone()).filter(|url| !url.is_empty()),
        /// The number of running jobs. Their servers may not be ready yet.
        running: u32 = view.running,
        /// The number of jobs that are queued, starting or stopping.
        pending: u32 = view.pending,
        /// The sites of the running jobs.
        sites: Vec<String> = texts(&view.sites),
        newest_job: String = view.newest_job.to_string(),
        /// Null if only submitters enter it in a browser.
        shared: Option<ShareDocument> = view.share.as_ref().map(Into::into),
    }
}

document! {
    /// The users that may open a submitter's jobs at an address.
    pub struct ShareDocument(view: &ShareView) {
        submitter: String = view.submitter.to_string(),
        /// The users of the endpoint's account, and of the accounts above it.
        with_account: bool = view.audience.has_account,
        users: Vec<String> = texts(&view.audience.users),
    }
}

impl Listed for EndpointView {
    const KIND: &'static str = "ExposedEndpoint";
    const HEADERS: &'static [&'static str] =
        &["ENDPOINT", "ACCOUNT", "RUNNING", "SITES", "URL", "SHARED WITH"];
    const WIDE_HEADERS: &'static [&'static str] = &["SHARED WITH"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let owner = self.endpoint.user.as_ref().map(|user| format!(" ({user})"));
        vec![
            Item::of(format!("{}{}", self.endpoint.name, owner.unwrap_or_default())),
            Item::of(&self.endpoint.account),
            Item::of(format!("{}/{}", self.running, self.running.saturating_add(self.pending))),
            Item::maybe(Some(joined(&self.sites)).filter(|sites| !sites.is_empty())),
            Item::maybe(Some(self.url.clone()).filter(|url| !url.is_empty())),
            Item::maybe(self.share.as_ref().map(|it| it.audience.text(&self.endpoint.account))),
        ]
    }

    fn name(&self) -> String {
        self.endpoint.name.to_string()
    }

    fn json(&self) -> Value {
        to_json(ExposedEndpointDocument::from(self))
    }
}

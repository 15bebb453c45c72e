//! Stores.

use serde_json::Value;
use specs::job::files::size_text;
use specs::unit::Timestamp;
use specs::wire::client::StoreView;

use super::{CellStyle, Item, Listed, to_json};
use crate::display::heard;

document! {
    /// A store of job files.
    pub struct StoreDocument(view: &StoreView) {
        name: String = view.store.name.to_string(),
        /// `up`, `draining`, `standby` or `down`.
        state: &'static str = state_word(view),
        address: String = view.store.address.clone(),
        used_bytes: u64 = view.used_bytes,
        max_bytes: u64 = view.max_bytes,
        pending: u64 = view.pending,
        shared_dir: String = view.store.shared_dir.clone(),
        heard_ms: Option<u64> = view.heard.map(|span| span.0),
        available_bytes: Option<u64> = view.space.map(|space| space.available_bytes),
        guest_bytes: Option<u64> = view.space.map(|space| space.guest_bytes),
        guest_max_bytes: Option<u64> = view.space.map(|space| space.guest_bytes_max),
        single_copy_folders: u64 = view.single_copies.as_ref().map_or(0, |it| it.folders),
        single_copy_bytes: u64 = view.single_copies.as_ref().map_or(0, |it| it.bytes),
        copy_obstacle: String = view.single_copies.clone().unwrap_or_default().obstacle,
        controller: Option<String> = view.owner.as_ref().map(|it| it.controller.to_string()),
    }
}

fn state_word(view: &StoreView) -> &'static str {
    if !view.is_up {
        return "down";
    }
    if view.is_standby {
        return "standby";
    }
    if view.store.is_read_only { "draining" } else { "up" }
}

impl Listed for StoreView {
    const KIND: &'static str = "Store";
    const HEADERS: &'static [&'static str] = &[
        "NAME",
        "STATE",
        "ADDRESS",
        "USED",
        "MAX",
        "PENDING",
        "SHARED",
        "LAST SEEN",
        "FREE",
        "GUESTS",
        "ONE COPY",
    ];
    const WIDE_HEADERS: &'static [&'static str] =
        &["SHARED", "GUESTS", "PENDING", "LAST SEEN", "ADDRESS"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let store = &self.store;
        vec![
            Item::of(&store.name),
            Item::with(if self.is_up { CellStyle::Good } else { CellStyle::Bad }, state_word(self)),
            Item::maybe(Some(&store.address).filter(|address| !address.is_empty())),
            Item::maybe(self.heard.map(|_| size_text(self.used_bytes))),
            Item::of(size_text(self.max_bytes)),
            Item::of(self.pending),
            Item::maybe(Some(&store.shared_dir).filter(|directory| !directory.is_empty())),
            Item::of(heard(self.heard)),
            Item::maybe(self.space.map(|space| size_text(space.available_bytes))),
            Item::maybe(self.space.map(|space| size_text(space.guest_bytes))),
            Item::maybe(self.single_copies.as_ref().map(|it| size_text(it.bytes))),
        ]
    }

    fn name(&self) -> String {
        self.store.name.to_string()
    }

    fn json(&self) -> Value {
        to_json(StoreDocument::from(self))
    }
}

//! Stores.

use serde_json::{Value, json};
use specs::job::files::size_text;
use specs::unit::Timestamp;
use specs::wire::client::StoreView;

use super::{CellStyle, Item, Listed};
use crate::display::heard;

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
        let single = self.single_copies.clone().unwrap_or_default();
        json!({
            "name": self.store.name.as_str(),
            "state": state_word(self),
            "address": self.store.address,
            "used_bytes": self.used_bytes,
            "max_bytes": self.max_bytes,
            "pending": self.pending,
            "shared_dir": self.store.shared_dir,
            "heard_ms": self.heard.map(|span| span.0),
            "available_bytes": self.space.map(|space| space.available_bytes),
            "guest_bytes": self.space.map(|space| space.guest_bytes),
            "guest_max_bytes": self.space.map(|space| space.guest_bytes_max),
            "single_copy_folders": single.folders,
            "single_copy_bytes": single.bytes,
            "copy_obstacle": single.obstacle,
            "controller": self.owner.as_ref().map(|owner| owner.controller.to_string()),
        })
    }
}

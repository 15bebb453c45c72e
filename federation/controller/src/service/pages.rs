//! Listings in pages. What fills one is measured in bytes as it is made, so that no listing grows
//! past the limit of an answer, nor takes memory beyond it.

use bytes::Bytes;
use specs::codec::{Blob, Message, Value};
use specs::fault::Fault;
use specs::wire::listing::Page;
use specs::wire::method::RESPONSE_MAX;

use crate::service::malformed;

/// A page for an asker who continues with the next.
const PAGE_BYTES: usize = 2 << 20;
/// An answer for an asker who does not. It may travel within another answer.
const ANSWER_BYTES: usize = RESPONSE_MAX - (1 << 20);

/// What is left of a page.
pub(crate) struct Room {
    bytes: usize,
    items: usize,
    is_new: bool,
    scratch: Vec<u8>,
}

impl Room {
    /// A page of at most so many items; zero for as many as fit.
    pub(crate) fn new(page: &Page, items: u32) -> Self {
        let bytes = if page.is_paged { PAGE_BYTES } else { ANSWER_BYTES };
        let items = usize::try_from(items).ok().filter(|most| *most > 0).unwrap_or(usize::MAX);
        Self { bytes, items, is_new: true, scratch: Vec::new() }
    }

    /// True if there is room for the item, which is taken then. The first always fits, so that every
    /// page gets on.
    pub(crate) fn takes(&mut self, item: &impl Value) -> bool {
        self.scratch.clear();
        item.put(&mut self.scratch);
        // Its key in the answer.
        let bytes = self.scratch.len() + 2;
        if self.items == 0 || (bytes > self.bytes && !self.is_new) {
            return false;
        }
        self.bytes = self.bytes.saturating_sub(bytes);
        self.items -= 1;
        self.is_new = false;
        true
    }
}

/// A page, and the place of its last item if more follow.
pub(crate) struct Filled<T> {
    pub(crate) items: Vec<T>,
    pub(crate) next: Blob,
}

/// Takes items, each with its place, for as long as there is room.
pub(crate) fn fill<K: Message, T: Value>(
    mut room: Room,
    items: impl Iterator<Item = (K, T)>,
) -> Filled<T> {
    let mut taken = Vec::new();
    let mut last = None;
    for (place, item) in items {
        if !room.takes(&item) {
            return Filled { items: taken, next: place_after(last) };
        }
        taken.push(item);
        last = Some(place);
    }
    Filled { items: taken, next: Blob::default() }
}

fn place_after(last: Option<impl Message>) -> Blob {
    last.map(|place| Blob(place.encode())).unwrap_or_default()
}

/// Where the page begins that is asked for; none for the first.
pub(crate) fn place<K: Message>(after: &Blob) -> Result<Option<K>, Fault> {
    if after.0.is_empty() {
        return Ok(None);
    }
    K::decode(&after.0).map(Some).map_err(|error| malformed(&error))
}

/// Reads the part of a request that says which page is meant; a request without any is for the
/// first.
pub(crate) fn page_of(body: &Bytes) -> Result<Page, Fault> {
    Page::decode(body).map_err(|error| malformed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    specs::message! {
        pub struct Place {
            1 => number: u64,
        }
    }

    /// Numbers and sizes of items; the page that begins behind `after`.
    fn page(page: &Page, most: u32, sizes: &[usize]) -> (usize, Option<u64>) {
        let item = |(number, size): (u64, &usize)| (Place { number }, "x".repeat(*size));
        let after: Option<Place> = place(&page.after).unwrap();
        let after = after.map_or(0, |place| place.number);
        let items = (1..).zip(sizes).filter(|(number, _)| *number > after).map(item);
        let Filled { items, next } = fill(Room::new(page, most), items);
        (items.len(), place::<Place>(&next).unwrap().map(|place| place.number))
    }

    #[test]
    fn a_page_ends_where_its_bytes_do_and_the_next_goes_on_there() {
        let sizes = [PAGE_BYTES / 3; 7];
        let mut ask = Page { is_paged: true, after: Blob::default() };
        let mut seen = Vec::new();
        loop {
            let (count, next) = page(&ask, 0, &sizes);
            seen.push(count);
            let Some(number) = next else { break };
            ask.after = Blob(Place { number }.encode());
        }
        assert_eq!(seen, [2, 2, 2, 1]);
    }

    #[test]
    fn an_asker_who_does_not_page_gets_one_answer_below_the_limit() {
        let (count, next) = page(&Page::default(), 0, &[1 << 20; 20]);
        assert_eq!((count, next), (14, Some(14)));
    }

    #[test]
    fn a_page_gets_on_however_large_an_item_is() {
        let ask = Page { is_paged: true, after: Blob::default() };
        assert_eq!(page(&ask, 0, &[PAGE_BYTES * 2, 1]), (1, Some(1)));
        assert_eq!(page(&ask, 2, &[1, 1, 1]), (2, Some(2)));
        assert_eq!(page(&ask, 2, &[1, 1]), (2, None));
    }
}

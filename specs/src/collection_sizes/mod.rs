//! Counts the entries of a daemon's collections, so that a metric shows which one grows. A struct
//! that outlives a request lists its collections with [`collections!`](crate::collections).

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A collection, or a struct that contains some.
pub trait Collections {
    fn count_entries(&self, sizes: &mut CollectionSizes);
}

#[derive(Debug, Default)]
pub struct CollectionSizes {
    /// The fields that lead to the current collection.
    path: Vec<&'static str>,
    entries: BTreeMap<String, usize>,
}

impl CollectionSizes {
    /// The number of entries of each collection, by its path of fields, such as
    /// `leader.nodes.tracked`.
    #[must_use]
    pub fn of(root: &impl Collections) -> BTreeMap<String, usize> {
        let mut sizes = Self::default();
        root.count_entries(&mut sizes);
        sizes.entries
    }

    /// Counts a field. Fields with the same path add up.
    pub fn field(&mut self, name: &'static str, count: impl FnOnce(&mut Self)) {
        // The content of a newtype has the name of that type's field.
        if name == "0" {
            return count(self);
        }
        self.path.push(name);
        count(self);
        self.path.pop();
    }

    /// Adds entries to the current collection.
    pub fn add(&mut self, entries: usize) {
        *self.entries.entry(self.path.join(".")).or_default() += entries;
    }
}

/// Implements [`Collections`] for a struct. A field behind a mutex is written `field.lock()`. The
/// field after `; each` is a map whose values contain collections.
#[macro_export]
macro_rules! collections {
    ($owner:ty: $($field:tt $(.$lock:ident())?),+ $(; each $map:ident $(.$map_lock:ident())?)?) => {
        impl $crate::collection_sizes::Collections for $owner {
            fn count_entries(&self, sizes: &mut $crate::collection_sizes::CollectionSizes) {
                $(sizes.field(stringify!($field), |sizes| self.$field$(.$lock())?.count_entries(sizes));)+
                $(for value in self.$map$(.$map_lock())?.values() {
                    sizes.field(stringify!($map), |sizes| value.count_entries(sizes));
                })?
            }
        }
    };
}

macro_rules! count_by_length {
    ($($name:ident<$($parameter:ident),+>),+) => {$(
        impl<$($parameter),+> Collections for $name<$($parameter),+> {
            fn count_entries(&self, sizes: &mut CollectionSizes) {
                sizes.add(self.len());
            }
        }
    )+};
}

count_by_length!(BTreeMap<K, V>, BTreeSet<T>, Vec<T>, VecDeque<T>);

impl<T: Collections> Collections for Option<T> {
    fn count_entries(&self, sizes: &mut CollectionSizes) {
        if let Some(inner) = self {
            inner.count_entries(sizes);
        }
    }
}

impl<T: Collections> Collections for Arc<T> {
    fn count_entries(&self, sizes: &mut CollectionSizes) {
        T::count_entries(self, sizes);
    }
}

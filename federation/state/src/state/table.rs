//! The ordered maps that agreed state is made of: persistent, so that a reader's or a planner's
//! view is one cheap clone, and always iterated in the order of their keys.

mod btree;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::fmt;
use core::ops::RangeBounds;

use specs::codec::{DecodeError, Field, Reader, Value, Wire};
use specs::collection_sizes::{CollectionSizes, Collections};

use btree::Tree;

/// An ordered map of records whose clone shares all of them with the original. A shared record is
/// copied on write.
#[derive(Clone, PartialEq, Eq)]
pub struct Table<K, V>(Tree<K, Arc<V>>);

/// An ordered map of small values, stored inline with their keys. Otherwise like [`Table`].
#[derive(Clone, PartialEq, Eq)]
pub struct Index<K, V>(Tree<K, V>);

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self(Tree::default())
    }
}

impl<K, V> Default for Index<K, V> {
    fn default() -> Self {
        Self(Tree::default())
    }
}

impl<K: Ord + Clone, V: Clone> Table<K, V> {
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.0.get_mut(key).map(Arc::make_mut)
    }

    pub fn insert(&mut self, key: K, value: V) {
        self.0.insert(key, Arc::new(value));
    }

    /// Removes the record and returns it.
    pub fn take<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.0.remove(key).map(Arc::unwrap_or_clone)
    }

    /// True if neither table was written since one was cloned from the other. Constant time.
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.is_same(&other.0)
    }

    /// Visits the keys of records that only one of the tables has, or that were written since one
    /// was cloned from the other, each with its record in this table. The cost is proportional to
    /// the writes.
    pub fn diff<'a>(&'a self, other: &'a Self, mut visit: impl FnMut(&'a K, Option<&'a V>)) {
        btree::diff(&self.0, &other.0, Arc::ptr_eq, |key, value| {
            visit(key, value.map(Self::value))
        });
    }

    fn value(stored: &Arc<V>) -> &V {
        stored
    }
}

impl<K: Ord + Clone, V: Clone> Index<K, V> {
    /// True if neither index was written since one was cloned from the other. Constant time.
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.is_same(&other.0)
    }

    /// Like [`Table::diff`], but compares the values.
    pub fn diff<'a>(&'a self, other: &'a Self, visit: impl FnMut(&'a K, Option<&'a V>))
    where
        V: PartialEq,
    {
        btree::diff(&self.0, &other.0, PartialEq::eq, visit);
    }

    pub fn insert(&mut self, key: K, value: V) {
        self.0.insert(key, value);
    }

    fn value(stored: &V) -> &V {
        stored
    }
}

/// The writes to a table since an earlier version of it.
pub struct Changes<K, T> {
    pub keys: Vec<K>,
    /// The earlier version.
    pub before: T,
}

impl<K: Ord + Clone, V: Clone> Collections for Table<K, V> {
    fn count_entries(&self, sizes: &mut CollectionSizes) {
        sizes.add(self.len());
    }
}

impl<K: Ord + Clone, V: Clone> Collections for Index<K, V> {
    fn count_entries(&self, sizes: &mut CollectionSizes) {
        sizes.add(self.len());
    }
}

/// Methods that both kinds have.
macro_rules! reads {
    ($($name:ident),*) => {$(
        impl<K: Ord + Clone, V: Clone> $name<K, V> {
            /// Like [`Self::diff`], for the keys alone.
            pub fn changed_since<'a>(&'a self, other: &'a Self, mut visit: impl FnMut(&'a K))
            where
                V: PartialEq,
            {
                self.diff(other, |key, _| visit(key));
            }

            /// Returns the writes since the version `seen`, and replaces `seen` with this table.
            /// The cost is proportional to the writes.
            pub fn changes(&self, seen: &mut Self) -> Changes<K, Self>
            where
                V: PartialEq,
            {
                let mut keys = Vec::new();
                self.changed_since(seen, |key| keys.push(key.clone()));
                Changes { keys, before: core::mem::replace(seen, self.clone()) }
            }

            #[must_use]
            pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
            where
                K: Borrow<Q>,
            {
                self.0.get(key).map(Self::value)
            }

            #[must_use]
            pub fn contains<Q: Ord + ?Sized>(&self, key: &Q) -> bool
            where
                K: Borrow<Q>,
            {
                self.0.get(key).is_some()
            }

            #[must_use]
            pub fn len(&self) -> usize {
                self.0.len()
            }

            #[must_use]
            pub fn is_empty(&self) -> bool {
                self.0.len() == 0
            }

            pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
                self.0.iter().map(|(key, value)| (key, Self::value(value)))
            }

            /// The entry whose key is the greatest.
            #[must_use]
            pub fn last(&self) -> Option<(&K, &V)> {
                self.0.last().map(|(key, value)| (key, Self::value(value)))
            }

            pub fn keys(&self) -> impl Iterator<Item = &K> {
                self.0.iter().map(|(key, _)| key)
            }

            pub fn values(&self) -> impl Iterator<Item = &V> {
                self.0.iter().map(|(_, value)| Self::value(value))
            }

            pub fn range<Q, R>(&self, range: R) -> impl Iterator<Item = (&K, &V)>
            where
                K: Borrow<Q>,
                Q: Ord + ?Sized,
                R: RangeBounds<Q>,
            {
                self.0.range(range).map(|(key, value)| (key, Self::value(value)))
            }

            /// Appends an entry. Returns false and does nothing unless its key is the greatest.
            pub fn append(&mut self, key: K, value: V) -> bool {
                let is_last = self.0.last().is_none_or(|(last, _)| *last < key);
                if is_last {
                    self.insert(key, value);
                }
                is_last
            }

            pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> bool
            where
                K: Borrow<Q>,
            {
                self.0.remove(key).is_some()
            }
        }

        impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for $name<K, V> {
            fn from_iter<T: IntoIterator<Item = (K, V)>>(pairs: T) -> Self {
                let mut made = Self::default();
                for (key, value) in pairs {
                    made.insert(key, value);
                }
                made
            }
        }

        impl<K: Ord + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for $name<K, V> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_map().entries(self.iter()).finish()
            }
        }

        /// Encoded as protobuf's map: one entry message per pair.
        impl<K: Value + Ord + Clone, V: Value + Clone> Field for $name<K, V> {
            type Slot = Self;

            fn put_field(&self, tag: u32, out: &mut Vec<u8>) {
                for (key, value) in self.iter() {
                    specs::codec::put_entry(key, value, tag, out);
                }
            }

            fn fill(
                slot: &mut Self::Slot,
                tag: u32,
                wire: Wire,
                reader: &mut Reader<'_>,
            ) -> Result<(), DecodeError> {
                let (key, value) = specs::codec::get_entry(tag, wire, reader)?;
                slot.insert(key, value);
                Ok(())
            }

            fn finish(slot: Self::Slot, _name: &'static str) -> Result<Self, DecodeError> {
                Ok(slot)
            }
        }
    )*};
}

reads!(Table, Index);

#[cfg(test)]
mod tests;

//! A list that stores a single item without an allocation. A site holds up to a million jobs, and
//! most requests create one.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::slice;

use specs::codec::{DecodeError, Field, Reader, Value, Wire};

/// A list that usually has one item.
#[derive(Debug, Clone)]
pub enum Few<T> {
    One(T),
    Many(Arc<[T]>),
}

impl<T> Few<T> {
    #[must_use]
    pub fn as_slice(&self) -> &[T] {
        match self {
            Self::One(one) => slice::from_ref(one),
            Self::Many(many) => many,
        }
    }
}

impl<T: Clone> From<&[T]> for Few<T> {
    fn from(items: &[T]) -> Self {
        match items {
            [one] => Self::One(one.clone()),
            many => Self::Many(many.into()),
        }
    }
}

impl<T: PartialEq> PartialEq for Few<T> {
    fn eq(&self, other: &Self) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl<T: Eq> Eq for Few<T> {}

impl<T: Value + Clone> Field for Few<T> {
    type Slot = Vec<T>;

    fn put_field(&self, tag: u32, out: &mut Vec<u8>) {
        for item in self.as_slice() {
            specs::codec::put_present(item, tag, out);
        }
    }

    fn fill(
        slot: &mut Vec<T>,
        tag: u32,
        wire: Wire,
        reader: &mut Reader<'_>,
    ) -> Result<(), DecodeError> {
        Vec::fill(slot, tag, wire, reader)
    }

    fn finish(slot: Vec<T>, _name: &'static str) -> Result<Self, DecodeError> {
        Ok(slot.as_slice().into())
    }
}

//! Records as small as they can be: a million jobs are known, and most of them have ended.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Deref;
use core::slice;

use specs::codec::{DecodeError, Field, Reader, Value, Wire};
use specs::job::JobSpec;
use specs::packed::PackedSpec;

/// The request of a lease's job: all of it as bytes, which the leases of an array share, and the
/// fields by which a site decides at hand.
#[derive(Debug, Clone)]
pub struct LeaseSpec {
    packed: PackedSpec,
    /// Invariant: absent only while a chunk is read, of a spec that is as the one before.
    outline: Option<Arc<JobSpec>>,
}

impl LeaseSpec {
    /// The spec with command, environment and working directory, too.
    #[must_use]
    pub fn whole(&self) -> Arc<JobSpec> {
        self.packed.whole()
    }

    #[must_use]
    pub fn packed(&self) -> &PackedSpec {
        &self.packed
    }

    /// As [`PackedSpec::as_before`].
    pub(crate) fn as_before() -> Self {
        Self { packed: PackedSpec::as_before(), outline: None }
    }
}

impl From<PackedSpec> for LeaseSpec {
    fn from(packed: PackedSpec) -> Self {
        Self { outline: Some(packed.outline()), packed }
    }
}

impl Deref for LeaseSpec {
    type Target = JobSpec;

    /// Without command, environment and working directory.
    fn deref(&self) -> &JobSpec {
        self.outline
            .as_ref()
            .expect("only in a chunk that is being read is a spec as the one before")
    }
}

impl PartialEq for LeaseSpec {
    fn eq(&self, other: &Self) -> bool {
        self.packed == other.packed
    }
}

impl Eq for LeaseSpec {}

impl Value for LeaseSpec {
    const WIRE: Wire = Wire::Bytes;

    fn put(&self, out: &mut Vec<u8>) {
        self.packed.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let packed = PackedSpec::get(reader)?;
        if packed.is_as_before() {
            return Ok(Self::as_before());
        }
        let outline = Some(Arc::new(packed.read_outline()?));
        Ok(Self { packed, outline })
    }
}

/// A list that mostly holds one.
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

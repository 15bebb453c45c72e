//! The spec of a lease, stored compactly.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Deref;

use specs::codec::{DecodeError, Reader, Value, Wire};
use specs::job::JobSpec;
use specs::job::packed::PackedSpec;

/// The spec of a lease's job: the packed bytes, which the leases of an array share, and the decoded
/// fields that scheduling reads.
#[derive(Debug, Clone)]
pub struct LeaseSpec {
    packed: PackedSpec,
    /// Invariant: absent only while a chunk is read, for a reference to the previous spec.
    outline: Option<Arc<JobSpec>>,
}

impl LeaseSpec {
    /// The complete spec, including command, environment and working directory.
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

//! Agreed state in chunks of bounded size, so that a snapshot is written, sent and read without
//! holding all of its bytes in memory.
//!
//! ```text
//!  chunk of table 0:   an `AgreedState` whose tables are empty
//!  chunk of table n:   the pairs of field n of `AgreedState`, each as a delimited map entry
//! ```
//!
//! The jobs and leases of an array share one spec. Since [`ClusterVersion::ENDINGS`] a chunk stores
//! it once: a record without a spec has that of the previous record.
//!
//! # Invariants
//! * Equal states produce equal chunks: tables ascend, keys ascend, and a chunk ends where the next
//!   record would make it too long.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::iter;

use specs::codec::{DecodeError, Message, Reader, Value, get_pair, put_pair};
use specs::job::packed::PackedSpec;
use specs::version::ClusterVersion;

use super::lease_spec::LeaseSpec;
use super::{AgreedState, Job, Lease, State};

/// Maximum size of a chunk, unless it holds a single record that is longer.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// The table number of the fields outside all tables.
const REST: u16 = 0;

/// A piece of agreed state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The table's field number in [`AgreedState`]; zero for the fields outside all tables.
    pub table: u16,
    pub records: u32,
    pub bytes: Vec<u8>,
}

/// Why chunks do not form a state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    #[error("table {0} is unknown: a newer version wrote this")]
    Table(u16),
    #[error("a record of table {0} stands in the wrong place")]
    Order(u16),
    #[error("a chunk of table {table} holds {found} records instead of {declared}")]
    Count { table: u16, declared: u32, found: u32 },
    #[error("the first chunk is missing")]
    First,
    #[error("a record of table {table} cannot be read")]
    Record { table: u16, source: DecodeError },
}

/// Builds a state from its chunks, in the order in which [`State::chunks`] returns them.
#[derive(Debug, Default)]
pub struct StateBuilder {
    /// None before the first chunk.
    agreed: Option<AgreedState>,
    /// The table of the last chunk.
    table: u16,
}

/// A spec that may be a reference to the previous record's spec.
trait Spec: Clone {
    fn as_before() -> Self;
    fn packed(&self) -> &PackedSpec;
}

impl Spec for PackedSpec {
    fn as_before() -> Self {
        Self::as_before()
    }

    fn packed(&self) -> &PackedSpec {
        self
    }
}

impl Spec for LeaseSpec {
    fn as_before() -> Self {
        Self::as_before()
    }

    fn packed(&self) -> &PackedSpec {
        self.packed()
    }
}

/// Access to the spec in the records of a table, if they have one.
trait HasSpec<V> {
    type Spec: Spec;
    fn spec(record: &V) -> Option<&Self::Spec>;
    fn spec_mut(record: &mut V) -> Option<&mut Self::Spec>;
}

/// Records without a spec.
struct Plain;

impl<V> HasSpec<V> for Plain {
    type Spec = PackedSpec;
    fn spec(_record: &V) -> Option<&PackedSpec> {
        None
    }
    fn spec_mut(_record: &mut V) -> Option<&mut PackedSpec> {
        None
    }
}

struct OfJob;

impl HasSpec<Job> for OfJob {
    type Spec = PackedSpec;
    fn spec(record: &Job) -> Option<&PackedSpec> {
        Some(&record.spec)
    }
    fn spec_mut(record: &mut Job) -> Option<&mut PackedSpec> {
        Some(&mut record.spec)
    }
}

struct OfLease;

impl HasSpec<Lease> for OfLease {
    type Spec = LeaseSpec;
    fn spec(record: &Lease) -> Option<&LeaseSpec> {
        Some(&record.spec)
    }
    fn spec_mut(record: &mut Lease) -> Option<&mut LeaseSpec> {
        Some(&mut record.spec)
    }
}

/// Lists the tables once, in the order of their field numbers. A table that is not listed is still
/// encoded, but in the first chunk, whose size is then unbounded.
macro_rules! tables {
    ($( $number:literal => $table:ident : $spec:ident ),* $(,)?) => {
        /// Agreed state without its tables.
        fn rest(agreed: &AgreedState) -> AgreedState {
            AgreedState { $( $table: Default::default(), )* ..agreed.clone() }
        }

        fn is_rest(agreed: &AgreedState) -> bool {
            true $( && agreed.$table.is_empty() )*
        }

        fn table_chunks(agreed: &AgreedState) -> impl Iterator<Item = Chunk> + '_ {
            let shares = agreed.version >= ClusterVersion::ENDINGS;
            // A chain of all tables would exceed the compiler's limit for nested types.
            let tables: Vec<Box<dyn Iterator<Item = Chunk> + Send + '_>> = alloc::vec![
                $( Box::new(chunks_of::<_, _, $spec>($number, shares, agreed.$table.iter())) ),*
            ];
            tables.into_iter().flatten()
        }

        fn push_records(
            agreed: &mut AgreedState,
            number: u16,
            bytes: &[u8],
        ) -> Result<u32, ChunkError> {
            match number {
                $( $number => {
                    let last = agreed.$table.last().and_then(|(_, it)| $spec::spec(it)).cloned();
                    append_all::<_, _, $spec>(number, last, bytes, |key, value| {
                        agreed.$table.append(key, value)
                    })
                } )*
                _ => Err(ChunkError::Table(number)),
            }
        }
    };
}

tables! {
    3 => jobs: OfJob,
    4 => requests: Plain,
    5 => nodes: Plain,
    6 => leases: OfLease,
    8 => guests: Plain,
    9 => grants: Plain,
    11 => held: Plain,
    12 => peers: Plain,
    13 => tokens: Plain,
    14 => controllers: Plain,
    16 => lapsed: OfLease,
    30 => quotas: Plain,
    31 => recent: Plain,
    42 => data_sets: Plain,
    43 => links: Plain,
    60 => reservations: Plain,
    61 => reboots: Plain,
    62 => renames: Plain,
    70 => blocked: Plain,
    71 => awaited: Plain,
    91 => users: Plain,
    92 => keys: Plain,
    93 => revocations: Plain,
    94 => included_lists: Plain,
    95 => peer_revocations: Plain,
    96 => revoked_nodes: Plain,
    100 => identities: Plain,
    101 => guest_uids: Plain,
    110 => registry_logins: Plain,
    121 => recalls: Plain,
    122 => recall_holds: Plain,
    123 => peerings: Plain,
    130 => stores: Plain,
    131 => folders: Plain,
    132 => job_files: Plain,
    133 => file_waits: Plain,
    134 => storage_limits: Plain,
    140 => purges: Plain,
    160 => engines: Plain,
    161 => node_requests: Plain,
    171 => meters: Plain,
    172 => unbilled: Plain,
    173 => outbox: Plain,
    174 => settlements: Plain,
    175 => tariffs: Plain,
    176 => spending: Plain,
    177 => budgets: Plain,
    178 => spent_budgets: Plain,
    230 => repairs: Plain,
    320 => logs: Plain,
    321 => deleted_logs: Plain,
    341 => batch_gaps: Plain,
    342 => restored_meters: Plain,
    343 => restored_usage: Plain,
    344 => recovered: Plain,
    420 => secrets: Plain,
    421 => secret_waits: Plain,
    902 => pushed_sets: Plain,
    980 => endpoints: Plain,
    981 => open_bucket_tasks: Plain,
    982 => ended_bucket_tasks: Plain,
    1300 => former_names: Plain,
    1520 => reservation_meters: Plain,
    1560 => prices: Plain,
    1561 => restored_prices: Plain,
    1562 => credits: Plain,
    1590 => closes: Plain,
    1730 => endpoint_keys: Plain,
    2020 => folder_syncs: Plain,
    2050 => listed_sites: Plain,
    2060 => shares: Plain,
}

fn chunks_of<'a, K: Value + 'a, V: Value + Clone + 'a, S: HasSpec<V>>(
    number: u16,
    shares: bool,
    mut pairs: impl Iterator<Item = (&'a K, &'a V)>,
) -> impl Iterator<Item = Chunk> {
    // The entry that did not fit into the last chunk.
    let mut left: Option<(&K, &V)> = None;
    iter::from_fn(move || {
        let mut bytes = Vec::new();
        let mut records = 0;
        let mut last: Option<&S::Spec> = None;
        while let Some((key, value)) = left.take().or_else(|| pairs.next()) {
            let before = bytes.len();
            let spec = S::spec(value).filter(|_| shares);
            if last.zip(spec).is_some_and(|(last, spec)| spec.packed().is_same(last.packed())) {
                let mut value = value.clone();
                S::spec_mut(&mut value).into_iter().for_each(|spec| *spec = S::Spec::as_before());
                put_pair(key, &value, &mut bytes);
            } else {
                put_pair(key, value, &mut bytes);
            }
            if before > 0 && bytes.len() > CHUNK_BYTES_MAX {
                bytes.truncate(before);
                left = Some((key, value));
                break;
            }
            last = spec;
            records += 1;
        }
        (records > 0).then_some(Chunk { table: number, records, bytes })
    })
}

/// Records with equal specs share one in memory, whichever release wrote them. `last` is the spec
/// of the table's last record.
fn append_all<K: Value, V: Value, S: HasSpec<V>>(
    number: u16,
    mut last: Option<S::Spec>,
    bytes: &[u8],
    mut append: impl FnMut(K, V) -> bool,
) -> Result<u32, ChunkError> {
    let mut reader = Reader::new(bytes);
    let mut records = 0;
    while !reader.is_empty() {
        let (key, mut value) =
            get_pair(&mut reader).map_err(|source| ChunkError::Record { table: number, source })?;
        if let Some(spec) = S::spec_mut(&mut value) {
            let is_before = spec.packed().is_as_before();
            match &last {
                // The first record of a chunk has no previous spec to refer to.
                _ if is_before && records == 0 => {
                    let source = DecodeError::Missing("spec");
                    return Err(ChunkError::Record { table: number, source });
                }
                Some(last) if is_before || last.packed().is_same(spec.packed()) => {
                    *spec = last.clone();
                }
                _ => last = Some(spec.clone()),
            }
        }
        if !append(key, value) {
            return Err(ChunkError::Order(number));
        }
        records += 1;
    }
    Ok(records)
}

impl State {
    /// The state in chunks; the first has the fields outside all tables. The iterator is lazy, and
    /// another thread may iterate over a clone of the state for any length of time.
    pub fn chunks(&self) -> impl Iterator<Item = Chunk> + '_ {
        iter::once_with(|| Chunk { table: REST, records: 1, bytes: rest(&self.agreed).encode() })
            .chain(table_chunks(&self.agreed))
    }
}

impl StateBuilder {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the next chunk.
    ///
    /// # Errors
    /// The bytes do not match the chunk, or the chunk is out of order. The builder is then
    /// unusable.
    pub fn push(&mut self, table: u16, records: u32, bytes: &[u8]) -> Result<(), ChunkError> {
        let found = match &mut self.agreed {
            None if table == REST => {
                let rest = AgreedState::decode(bytes)
                    .map_err(|source| ChunkError::Record { table, source })?;
                if !is_rest(&rest) {
                    return Err(ChunkError::Order(table));
                }
                self.agreed = Some(rest);
                1
            }
            None => return Err(ChunkError::First),
            Some(_) if table == REST || table < self.table => return Err(ChunkError::Order(table)),
            Some(agreed) => push_records(agreed, table, bytes)?,
        };
        self.table = table;
        if found != records {
            return Err(ChunkError::Count { table, declared: records, found });
        }
        Ok(())
    }

    /// The state, with its indexes.
    ///
    /// # Errors
    /// No chunk was pushed.
    pub fn finish(self) -> Result<State, ChunkError> {
        self.agreed.map(State::index).ok_or(ChunkError::First)
    }
}

//! The messages between a store and its callers.
//!
//! ```text
//!   write:  folder.begin ─▶ folder.offer ─▶ block.put … ─▶ folder.commit
//!   read:   folder.open ─▶ block.get …
//! ```
//!
//! The store asks its leader at `begin` and `open`. The session that it returns is valid on that
//! connection only. A sender that was interrupted begins again, and is told which blocks are missing.

pub(crate) mod window;

use std::path::PathBuf;

use bytes::Bytes;
use fabric_quic::connection::{CallError, Connection};
use fabric_quic::pool::{BULK, Pool};
use fabric_quic::verify::Expect;
use specs::codec::{Blob, DecodeError, Message, Reader, Value, Wire, put_encoded};
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::job::files::{Digest, Folder, FolderId};
use specs::unit::Millis;
use specs::wire::method::Method;
use specs::wire::parts::StoreAddress;

use crate::block;

/// How long a session for reading is valid.
pub const READ_SESSION_SPAN: Millis = Millis(120_000);
/// After a rotation of the site's key, a dial waits for both sides to renew their certificates.
const RENEWAL_PAUSE: Millis = Millis(500);
const RENEWAL_RETRIES_MAX: u32 = 10;

specs::message! {
    /// Answers `folder.open`, whose request is a [`FolderId`].
    pub struct FolderOpened {
        1 => session: u64,
        2 => manifest: Blob,
    }

    /// Names a block of a session's folder. A [`BlockGet`] and a [`BlockPut`] begin with these fields.
    pub struct BlockRequest {
        1 => session: u64,
        2 => position: u32,
    }

    /// Answered with the encoded block.
    pub struct BlockGet {
        1 => session: u64,
        2 => position: u32,
        /// The store may leave the check of the digest to the reader. After a mismatch, the reader
        /// asks again without this, so that the store finds and repairs its damage.
        3 => may_skip_check: bool,
    }

    /// Answers `folder.begin`, whose request is a `WriteRequest`.
    pub struct WriteBegun {
        1 => session: u64,
        /// The store lacks the folder, so `folder.offer` comes next.
        2 => needs_content: bool,
    }

    pub struct FolderOffer {
        1 => session: u64,
        2 => manifest: Blob,
    }

    /// Answers an offer. The store has reserved space for these blocks.
    pub struct MissingBlocks {
        1 => positions: Vec<u32>,
        /// As in [`BlockStored`].
        2 => window_bytes: Option<u64>,
    }

    pub struct BlockPut {
        1 => session: u64,
        2 => position: u32,
        3 => encoded: Blob,
    }

    /// Answers `block.put`.
    pub struct BlockStored {
        /// The most that the sender may have in flight. Earlier releases name no limit.
        1 => window_bytes: Option<u64>,
    }

    pub struct FolderCommit {
        1 => session: u64,
    }

    /// From a home: asks how much of a folder a host's store lacks. It reserves nothing.
    pub struct FolderComparison {
        1 => folder: Folder,
        2 => manifest: Blob,
    }

    pub struct FolderCompared {
        1 => missing_bytes: u64,
    }

    /// From a home: the folders that a host's store is to keep. In the answer: those that it has.
    pub struct HeldFolders {
        1 => folders: Vec<FolderId>,
    }
}

/// The fields of a `BlockPut` before its block are those of a [`BlockRequest`]. These functions write
/// and read the message without a copy of the block.
impl BlockPut {
    const ENCODED_TAG: u32 = 3;

    /// The bytes of the message that precede the block.
    #[must_use]
    pub fn prefix(target: &BlockRequest, encoded: &[u8]) -> Vec<u8> {
        let mut prefix = target.encode();
        put_encoded(&[], Self::ENCODED_TAG, &mut prefix);
        // Replaces the length of the empty field.
        prefix.pop();
        (encoded.len() as u64).put(&mut prefix);
        prefix
    }

    /// The encoded block in a message.
    ///
    /// # Errors
    /// The bytes are not a message.
    pub fn block_in(message: &Bytes) -> Result<Bytes, DecodeError> {
        let mut reader = Reader::new(message);
        while let Some((tag, wire)) = reader.field()? {
            if tag == Self::ENCODED_TAG && wire == Wire::Bytes {
                return Ok(message.slice_ref(reader.bytes()?));
            }
            reader.skip(wire)?;
        }
        Ok(Bytes::new())
    }
}

/// Identifies the folders that may share blocks with this one.
#[must_use]
pub fn scope_of(id: &FolderId) -> Digest {
    block::digest(&FolderId { digest: Digest::default(), ..id.clone() }.encode())
}

/// Where a store keeps an encoded block, relative to its directory.
#[must_use]
pub fn block_path(scope: Digest, block: Digest) -> PathBuf {
    format!("blocks/{scope}/{block}").into()
}

/// The connection to a store.
///
/// # Errors
/// `unreachable`, also if the other end has another key than the site has recorded.
pub async fn connect(
    pool: &Pool,
    site: &SiteId,
    store: &StoreAddress,
) -> Result<Connection, Fault> {
    connect_for(pool, site, store, BULK).await
}

/// As [`connect`], for a class of traffic.
///
/// # Errors
/// As [`connect`].
pub async fn connect_for(
    pool: &Pool,
    site: &SiteId,
    store: &StoreAddress,
    class: &'static str,
) -> Result<Connection, Fault> {
    let name = &store.name;
    let expect = Expect::Store { site: site.clone(), name: name.clone() };
    let mut retries = 0;
    let connection = loop {
        match pool.get(&store.address, &expect, class).await {
            Err(why) if why.error.awaits_renewal() && retries < RENEWAL_RETRIES_MAX => retries += 1,
            outcome => break outcome,
        }
        pool.endpoint().env().sleep(RENEWAL_PAUSE).await;
    };
    let connection = connection.map_err(|why| unreachable(format!("the store {name}: {why}")))?;
    if connection.peer_key().is_none_or(|key| key.id != store.key) {
        connection.close("another key was expected");
        return Err(unreachable(format!(
            "the store {name} has another key than its site has recorded"
        )));
    }
    Ok(connection)
}

fn unreachable(message: String) -> Fault {
    Fault::new(FaultCode::Unreachable, message)
}

/// # Errors
/// The other side's fault, or no readable answer.
pub async fn call<A: Message>(
    connection: &Connection,
    method: Method,
    request: &impl Message,
) -> Result<A, Fault> {
    let answer =
        connection.call(method, request.encode(), None).await.map_err(CallError::into_fault)?;
    A::decode(&answer).map_err(|error| {
        Fault::new(
            FaultCode::VersionMismatch,
            format!("the answer to {method} cannot be read: {error}"),
        )
    })
}

/// True if the receiver will never take what was sent, so that the sender may delete it.
#[must_use]
pub fn is_refusal(fault: &Fault) -> bool {
    [FaultCode::Conflict, FaultCode::Forbidden, FaultCode::InvalidArgument].contains(&fault.code)
}

//! The parts of the [requests](super::request) to block servers and of their replies.

use std::time::Duration;

use bytes::Bytes;

use crate::{
    disk::{BLOCK, CHUNK, Fence, PAGE, SECTOR, Space},
    ids::{BlockId, BlockVersion, ChainVersion, Incarnation, Sequence, ServerId, Volume},
};

/// Limit on the body of a request or reply, in bytes.
pub const MAX_BODY: usize = 4 << 20;

/// The origin of a mutation: a session, which can be fenced, and one client within that session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Writer {
    /// The session.
    pub session: Fence,
    /// The client's random id. Each client has its own sequence numbers, starting at 1.
    pub client: u64,
}

/// Identifies a mutation, so that servers can detect retries.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Ticket {
    /// The origin.
    pub writer: Writer,
    /// The sequence number, which is the same in every retry.
    pub sequence: Sequence,
    /// The writer's lowest unanswered sequence number, possibly `sequence` itself. Servers reject
    /// late duplicates below it.
    pub floor: Sequence,
}

/// Bytes to be written to one chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    /// The volume.
    pub volume: Volume,
    /// The first byte; a multiple of a sector.
    pub offset: u64,
    /// The write, and all earlier writes to the chunk, must be durable before the reply.
    pub durable: bool,
    /// Apply the write only if its single block has this version.
    pub condition: Option<BlockVersion>,
    /// CRC32C of the part that falls in each page, in order: see [`page_sums`].
    pub sums: Vec<u32>,
    /// Whole sectors, within one chunk.
    pub body: Bytes,
}

/// Zeroes a range of whole pages. The range may span any number of chunks, but only the chunks of
/// the request's group are affected.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Discard {
    /// The volume.
    pub volume: Volume,
    /// The first byte.
    pub offset: u64,
    /// The length in bytes. The range ends within the volume.
    pub length: u64,
}

/// The payload of a mutation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// A write.
    Write(Write),
    /// A discard.
    Discard(Discard),
}

/// The consistency level of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Freshness {
    /// Reflects every write that completed before the read began.
    Strong,
    /// Reflects every write that completed at least this long before the read began. Incomplete
    /// writes may be visible.
    Bounded(Duration),
    /// Returns whatever the replica has.
    Any,
}

/// The content of a block: its valid pages, concatenated, and their checksums.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct BlockContent {
    /// The block's version.
    pub version: BlockVersion,
    /// Bit i: page i is present. Other pages are zeros or lost.
    pub pages: u16,
    /// Bit i: page i has no good copy. Reading the page fails until it is overwritten.
    pub lost: u16,
    /// The CRC32C of each present page.
    pub sums: Vec<u32>,
    /// The present pages.
    pub body: Bytes,
}

impl BlockContent {
    /// Replaces lost pages with the good pages of another copy of the same version. Both copies
    /// must be well formed.
    pub(crate) fn repair_from(&mut self, other: &Self) {
        if other.version != self.version || other.pages & self.lost == 0 {
            return;
        }
        *self = self.merged(other);
    }

    /// Replaces lost pages with the good or zero pages of an older version.
    pub(crate) fn fall_back(&mut self, older: &Self) {
        if self.lost & !older.lost != 0 {
            let mut merged = self.merged(older);
            merged.lost &= older.lost;
            *self = merged;
        }
    }

    fn merged(&self, other: &Self) -> Self {
        let page = usize::try_from(PAGE).expect("a page is small");
        let mut merged = Self { version: self.version, ..Self::default() };
        let mut body = Vec::new();
        let (mut own_pages, mut other_pages) =
            (self.present_pages(page), other.present_pages(page));
        for bit in (0..16).map(|place| 1_u16 << place) {
            let (own, found) = (
                if self.pages & bit == 0 { None } else { own_pages.next() },
                if other.pages & bit == 0 { None } else { other_pages.next() },
            );
            let found = found.filter(|_| self.lost & bit != 0);
            if let Some((sum, bytes)) = own.or(found) {
                merged.pages |= bit;
                merged.sums.push(sum);
                body.extend_from_slice(bytes);
            }
        }
        merged.lost = self.lost & !merged.pages;
        merged.body = body.into();
        merged
    }

    fn present_pages(&self, page: usize) -> impl Iterator<Item = (u32, &[u8])> {
        self.sums.iter().copied().zip(self.body.chunks(page))
    }

    /// Whether the content is well formed and its pages match their checksums.
    #[must_use]
    pub fn check(&self) -> bool {
        let count = usize::try_from(self.pages.count_ones()).expect("at most sixteen");
        let page = usize::try_from(PAGE).expect("a page is small");
        self.pages & self.lost == 0
            && self.sums.len() == count
            && self.body.len() == count * page
            && self.body.chunks(page).map(checksum).eq(self.sums.iter().copied())
    }
}

impl Change {
    pub(crate) const fn volume(&self) -> Volume {
        match self {
            Self::Write(Write { volume, .. }) | Self::Discard(Discard { volume, .. }) => *volume,
        }
    }

    pub(crate) const fn set_volume(&mut self, new: Volume) {
        let (Self::Write(Write { volume, .. }) | Self::Discard(Discard { volume, .. })) = self;
        *volume = new;
    }

    /// Validates alignment, bounds and checksums.
    ///
    /// # Errors
    /// [`Refusal::Invalid`] or [`Refusal::Garbled`].
    pub fn check(&self) -> Result<(), Refusal> {
        let invalid = |what: &str| Err(Refusal::Invalid(what.to_owned()));
        match self {
            Self::Write(write) => {
                let length = write.body.len() as u64;
                if length == 0 || write.body.len() > MAX_BODY {
                    return invalid("a write must be between one sector and 4 MiB long");
                }
                if !write.offset.is_multiple_of(SECTOR) || !length.is_multiple_of(SECTOR) {
                    return invalid("a write must cover whole sectors");
                }
                let Some(last) = write.offset.checked_add(length - 1) else {
                    return invalid("a write must end within the volume");
                };
                if write.offset / CHUNK != last / CHUNK {
                    return invalid("a write must stay within one chunk");
                }
                if write.condition.is_some() && write.offset / BLOCK != last / BLOCK {
                    return invalid("a conditional write must stay within one block");
                }
                if write.sums != page_sums(write.offset, &write.body) {
                    return Err(Refusal::Garbled);
                }
                Ok(())
            }
            Self::Discard(discard) => {
                let whole =
                    discard.offset.is_multiple_of(PAGE) && discard.length.is_multiple_of(PAGE);
                if !whole || discard.length == 0 {
                    return invalid("a discard must cover whole pages");
                }
                if discard.offset.checked_add(discard.length - 1).is_none() {
                    return invalid("a discard must end within the volume");
                }
                Ok(())
            }
        }
    }
}

/// The sequence numbers that a chain has applied for one writer, so that a retry is not applied
/// twice.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DedupRecord {
    /// The writer.
    pub writer: Writer,
    /// All lower sequence numbers have been answered.
    pub floor: Sequence,
    /// The applied sequence numbers at or above `floor`.
    pub done: Vec<Sequence>,
}

/// A discard that a member applied under an older chain version, and that may not have reached the
/// tail. In a resync, a missing block in its range counts as deleted at `version`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tombstone {
    /// The volume.
    pub volume: Volume,
    /// The first byte.
    pub first: u64,
    /// The last byte.
    pub last: u64,
    /// The version of the discard.
    pub version: BlockVersion,
}

impl Tombstone {
    /// Whether the discarded range overlaps `block`.
    #[must_use]
    pub fn touches(&self, block: BlockId) -> bool {
        let first = block.start();
        let last = first.saturating_add(BLOCK - 1);
        self.volume == block.volume && self.first <= last && first <= self.last
    }
}

/// The reason for refusing a request.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// The server has this other chain version. If that version is newer, refresh the map; if
    /// older, retry later. Zero: the server is not a member.
    #[error("the server has chain version {} of this group", .0.0)]
    Stale(ChainVersion),
    /// The chain is resyncing, or the server has no valid lease. Retry.
    #[error("the chain is not ready")]
    NotReady,
    /// The request does not fit the server's position, such as a mutation sent to a member other
    /// than the head.
    #[error("the request does not fit the server's position in the chain")]
    Misplaced,
    /// The session is permanently fenced.
    #[error("session {} is fenced", .0.0)]
    Fenced(Fence),
    /// The sequence number is below the writer's floor, so the request is a late duplicate.
    #[error("the sequence number was already answered")]
    Answered,
    /// A conditional write failed. The value is the block's current version.
    #[error("the block has a different version")]
    Changed(BlockVersion),
    /// This member does not answer, so the request is incomplete. Retry.
    #[error("block server {0} does not answer")]
    Waiting(ServerId),
    /// The data fails its checksum on this server. Try another member.
    #[error("damaged data at byte {offset}")]
    Damaged {
        /// The byte offset in the volume.
        offset: u64,
    },
    /// The request's body does not match its checksums. Send the request again.
    #[error("the request was corrupted in transit")]
    Garbled,
    /// The server's disk is full.
    #[error("no space on block server {0}")]
    NoSpace(ServerId),
    /// The server has stopped serving, for instance after a failed sync.
    #[error("block server {0} has stopped")]
    Stopped(ServerId),
    /// The request is malformed.
    #[error("invalid request: {0}")]
    Invalid(String),
}

/// The status of a block server.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ServerStatus {
    /// The server's number.
    pub server: ServerId,
    /// The server's incarnation.
    pub incarnation: Incarnation,
    /// The number of chains that the server belongs to.
    pub chains: u32,
    /// How many of those chains are serving.
    pub serving: u32,
    /// The space of the server's disk.
    pub space: Space,
    /// Blocks that have a slot.
    pub used_slots: u64,
    /// Bytes acknowledged and not yet on stable storage.
    pub dirty_bytes: u64,
    /// Milliseconds until the lease ends.
    pub lease_left_ms: u64,
}

/// CRC32C, the checksum of pages.
#[must_use]
pub fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Splits `bytes`, which start at volume offset `offset`, at page boundaries and checksums each
/// part.
#[must_use]
pub fn page_sums(offset: u64, bytes: &[u8]) -> Vec<u32> {
    let (head, mut rest) = bytes.split_at(bytes.len().min((offset.wrapping_neg() % PAGE) as usize));
    let mut sums = Vec::with_capacity(2 + rest.len() / PAGE as usize);
    sums.extend((!head.is_empty()).then(|| checksum(head)));
    while let Some((pages, later)) = rest.split_first_chunk()
        && let Some(four) = super::four_sums::four_sums(pages)
    {
        sums.extend_from_slice(&four);
        rest = later;
    }
    sums.extend(rest.chunks(PAGE as usize).map(checksum));
    sums
}

/// The bytes are not a valid message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed block message")]
pub struct Malformed;

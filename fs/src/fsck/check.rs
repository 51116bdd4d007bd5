//! A read-only fsck: walks every inode, directory and bitmap of a volume and reports
//! inconsistencies. [`crate::repair`] fixes them.
//!
//! The volume must be quiescent, because changes that a mount has not written back look like
//! damage. Unreplayed journals are therefore reported first. Given a lock clerk, the check quiesces
//! the volume itself: it locks one segment after another in lock name order, as all operations do.
//!
//! Segments are allocated lowest first, so the scan stops after as many consecutive blank segments
//! as there can be mounts.

mod inodes;
mod quiesce;
mod quotas;
mod space;
mod table;
pub(crate) mod tree;
pub(crate) mod xattrs;

use std::{collections::BTreeMap, fmt, sync::Arc};

use blockstore::{Offset, VirtualDisk};
use futures_util::{StreamExt, TryStreamExt, stream};
use lockservice::Locks;

pub use self::quiesce::write_back_all;
use self::{quiesce::QuiesceLocks, table::Table};
use super::tolerant_disk::TolerantDisk;
use crate::{
    disk::slots,
    error::Error,
    features,
    journal::recover::scan,
    layout::{
        geometry::{
            Extent, InodeNo, LOCK_NEW_INODE_SEGMENT, LOCK_NEW_SPACE_SEGMENT, SegmentNo,
            journal_start,
        },
        hash::HashKey,
        inode::FileType,
        journal_header::JournalHeader,
    },
    mkfs::superblock,
};

/// Maximum number of disk reads in flight.
const MAX_CONCURRENT_READS: usize = 16;
/// Findings beyond this limit are counted but not stored.
const MAX_FINDINGS: usize = 10_000;

/// What a check found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// The first 10,000 findings.
    pub findings: Vec<Finding>,
    /// The number of findings that are damage.
    pub damage: u64,
    /// The number of harmless findings: leaked space, or work that the next owner will finish.
    pub notes: u64,
    /// Statistics of the volume's contents.
    pub counts: Counts,
}

impl Report {
    /// Whether nothing is damaged.
    #[must_use]
    pub const fn is_clean(&self) -> bool {
        self.damage == 0
    }

    pub(crate) fn add(&mut self, finding: Finding) {
        if finding.is_damage() {
            self.damage += 1;
        } else {
            self.notes += 1;
        }
        if self.findings.len() < MAX_FINDINGS {
            self.findings.push(finding);
        }
    }
}

/// Statistics of a volume's contents.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// Regular files.
    pub files: u64,
    /// Directories.
    pub directories: u64,
    /// Symbolic links.
    pub symlinks: u64,
    /// Devices, pipes and sockets.
    pub others: u64,
    /// Unlinked inodes that are not yet freed. The counts above include them.
    pub orphans: u64,
    /// Directory entries.
    pub entries: u64,
    /// The sum of the sizes of all regular files.
    pub bytes: u64,
    /// Allocated extents.
    pub runs: u64,
    /// Inode segments in use.
    pub inode_segments: u32,
    /// Space segments in use.
    pub space_segments: u32,
}

/// An inconsistency that the check found. In the names of variants and fields, `Log` means a
/// mount's journal, `Extent` an extent, and `Map` an allocation bitmap.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the `Display` text describes each variant")]
pub enum Finding {
    LogInUse { slot: u32, session: u64, records: u64 },
    BadLog { slot: u32, what: String },
    BadBlock { at: Offset, what: &'static str },
    BadInode { ino: InodeNo, what: &'static str },
    NotInMap { ino: InodeNo },
    FreeInMap { ino: InodeNo },
    OrphanFree { ino: InodeNo },
    OrphanNamed { ino: InodeNo, names: u32 },
    Unnamed { ino: InodeNo },
    Unreachable { ino: InodeNo },
    Links { ino: InodeNo, says: u32, counted: u32 },
    Parent { ino: InodeNo, says: InodeNo, is: InodeNo },
    SecondName { ino: InodeNo, first: InodeNo, second: InodeNo },
    Dangling { directory: InodeNo, name: String, ino: InodeNo },
    WrongType { directory: InodeNo, name: String, ino: InodeNo },
    BadEntry { directory: InodeNo, name: String, what: &'static str },
    BadDirectory { ino: InodeNo, what: &'static str },
    BadRoot { what: &'static str },
    RunTwice { run: Extent, one: InodeNo, other: InodeNo },
    RunNotInMap { run: Extent, ino: InodeNo },
    RunLost { run: Extent },
    RunPastEnd { run: Extent, ino: InodeNo },
    NoSuchRun { at: Offset, bit: u32 },
}

impl Finding {
    /// Whether the finding is damage, as opposed to leaked space or work that the next owner will
    /// finish.
    #[must_use]
    pub const fn is_damage(&self) -> bool {
        !matches!(self, Self::LogInUse { .. } | Self::RunLost { .. } | Self::RunPastEnd { .. })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LogInUse { slot, session, records } => write!(
                f,
                "journal {slot} of session {session} holds {records} records: the volume is \
                 in use or needs recovery"
            ),
            Self::BadLog { slot, what } => write!(f, "journal {slot}: {what}"),
            Self::BadBlock { at, what } => {
                write!(f, "metadata at byte {:#x}: damaged {what}", at.0)
            }
            Self::BadInode { ino, what } => write!(f, "inode {ino}: damaged {what}"),
            Self::NotInMap { ino } => write!(f, "inode {ino} is in use but marked free"),
            Self::FreeInMap { ino } => write!(f, "inode {ino} is free but marked in use"),
            Self::OrphanFree { ino } => write!(f, "inode {ino} is free but on the orphan list"),
            Self::OrphanNamed { ino, names } => {
                write!(f, "inode {ino} is on the orphan list but has {names} names")
            }
            Self::Unnamed { ino } => {
                write!(f, "inode {ino} has no name and is not on the orphan list")
            }
            Self::Unreachable { ino } => {
                write!(f, "directory {ino} cannot be reached from the root")
            }
            Self::Links { ino, says, counted } => {
                write!(f, "inode {ino} has link count {says}, expected {counted}")
            }
            Self::Parent { ino, says, is } => {
                write!(f, "directory {ino} records parent {says}, expected {is}")
            }
            Self::SecondName { ino, first, second } => {
                write!(f, "directory {ino} is linked from both {first} and {second}")
            }
            Self::Dangling { directory, name, ino } => {
                write!(f, "{name:?} in directory {directory} points to free inode {ino}")
            }
            Self::WrongType { directory, name, ino } => {
                write!(f, "{name:?} in directory {directory} has the wrong type for inode {ino}")
            }
            Self::BadEntry { directory, name, what } => {
                write!(f, "{name:?} in directory {directory}: {what}")
            }
            Self::BadDirectory { ino, what } => write!(f, "directory {ino}: {what}"),
            Self::BadRoot { what } => write!(f, "root directory: {what}"),
            Self::RunTwice { run, one, other } => {
                write!(f, "{run:?} belongs to both inode {one} and inode {other}")
            }
            Self::RunNotInMap { run, ino } => {
                write!(f, "{run:?} belongs to inode {ino} but is marked free")
            }
            Self::RunLost { run } => {
                write!(f, "{run:?} is marked in use but belongs to no inode")
            }
            Self::RunPastEnd { run, ino } => {
                write!(f, "{run:?} is past the end of inode {ino}: unfinished truncation")
            }
            Self::NoSuchRun { at, bit } => {
                write!(f, "bit {bit} of the extent bitmap at byte {:#x} is out of range", at.0)
            }
        }
    }
}

/// What the inode pass records about an inode for the directory pass.
#[derive(Clone, Copy, Default, PartialEq)]
struct InodeSummary {
    /// `None` only in the default.
    kind: Option<FileType>,
    orphan: bool,
    links: u32,
    /// The number of directory entries that refer to the inode.
    names: u32,
}

/// What a directory has in addition.
struct DirectorySummary {
    parent: InodeNo,
    /// The number of subdirectories found.
    subdirectories: u32,
    /// The directory that holds the first entry found for it.
    named_in: Option<InodeNo>,
    /// Its extents, indexed by trie depth.
    extents: Box<[Option<Extent>]>,
}

/// The place of an inode in [`Check::nodes`]. An invalid number has none.
fn inode_bit(ino: InodeNo) -> Option<(SegmentNo, u32)> {
    ino.is_valid().then(|| (ino.segment(), ino.index()))
}

/// The place of an extent in [`Check::extents`].
fn extent_bit(extent: Extent) -> ((SegmentNo, Offset), u32) {
    ((extent.segment(), extent.map()), extent.slot())
}

/// State shared by the passes of a check.
struct Check<'a> {
    disk: Arc<dyn VirtualDisk>,
    /// The locks that keep the checked segments unchanged.
    locks: QuiesceLocks<'a>,
    key: HashKey,
    report: Report,
    /// All allocated inodes.
    nodes: Table<SegmentNo, InodeSummary>,
    /// The owner of each allocated extent.
    extents: Table<(SegmentNo, Offset), InodeNo>,
    directories: BTreeMap<InodeNo, DirectorySummary>,
    pending: xattrs::Pending,
    charges: quotas::Charges,
}

/// Checks the volume on `disk` without modifying it.
///
/// Without `locks`, the volume must be unused. With `locks`, mounts are made to write back their
/// dirty state, and writers block until the check ends.
///
/// # Errors
/// If the volume is not formatted or has unknown features, a mount does not release its locks, or
/// the disk fails. Damage is an error only in the superblock. Any other page that no replica has
/// intact is a finding.
pub async fn check(disk: Arc<dyn VirtualDisk>, locks: Option<&dyn Locks>) -> Result<Report, Error> {
    check_through(&TolerantDisk::new(disk), locks).await
}

/// As [`check`]. Afterwards `tolerant` knows the unreadable pages.
#[world::compile_once]
pub(super) async fn check_through(
    tolerant: &Arc<TolerantDisk>,
    locks: Option<&dyn Locks>,
) -> Result<Report, Error> {
    let disk: Arc<dyn VirtualDisk> = Arc::clone(tolerant) as _;
    let key = superblock(&disk).await?.hash_key;
    let mut check = Check {
        disk,
        locks: QuiesceLocks::new(locks),
        key,
        report: Report::default(),
        nodes: Table::new(),
        extents: Table::new(),
        directories: BTreeMap::new(),
        pending: xattrs::Pending::default(),
        charges: quotas::Charges::default(),
    };
    let result = check.run_passes().await;
    check.locks.release().await?;
    result?;
    for at in tolerant.unreadable_pages() {
        check.report.add(Finding::BadBlock { at, what: "page: no replica has an intact copy" });
    }
    Ok(check.report)
}

impl Check<'_> {
    async fn run_passes(&mut self) -> Result<(), Error> {
        self.locks.block_unknown_features().await?;
        self.locks.block_new_segments(LOCK_NEW_INODE_SEGMENT).await?;
        // A feature that forbids writing may add structures that would be reported as damage.
        features::check_supported(features::read(&self.disk).await?, true)?;
        self.inodes().await?;
        self.xattrs().await?;
        self.tree().await?;
        self.quotas().await?;
        self.locks.block_new_segments(LOCK_NEW_SPACE_SEGMENT).await?;
        self.space().await?;
        // Check the journals last, after the mounts have written everything back.
        self.check_journals().await
    }

    async fn check_journals(&mut self) -> Result<(), Error> {
        let disk = &self.disk;
        let findings: Vec<Option<Finding>> = stream::iter(0..slots::count(&**disk).await?)
            .map(|slot| check_journal(disk, slot))
            .buffered(MAX_CONCURRENT_READS)
            .try_collect()
            .await?;
        // Report journals first, because an unreplayed journal may explain all other findings.
        let others = std::mem::take(&mut self.report.findings);
        findings.into_iter().flatten().for_each(|finding| self.report.add(finding));
        let capacity = MAX_FINDINGS - self.report.findings.len();
        self.report.findings.extend(others.into_iter().take(capacity));
        Ok(())
    }

    fn node_mut(&mut self, ino: InodeNo) -> Option<&mut InodeSummary> {
        self.nodes.get_mut(inode_bit(ino)?)
    }
}

async fn check_journal(disk: &Arc<dyn VirtualDisk>, slot: u32) -> Result<Option<Finding>, Error> {
    let sector = disk.read(journal_start(slot), blockstore::SECTOR).await?;
    let session = match JournalHeader::decode(&sector) {
        Ok(Some(header)) if header.is_used() => header.session,
        Ok(_) => return Ok(None),
        Err(damaged) => return Ok(Some(Finding::BadLog { slot, what: damaged.to_string() })),
    };
    match scan(disk, session, slot).await {
        Ok(records) => {
            let records = records.map_or(0, |records| records.len() as u64);
            let finding = Finding::LogInUse { slot, session: session.0, records };
            Ok((records > 0).then_some(finding))
        }
        Err(Error::Damaged(what)) => Ok(Some(Finding::BadLog { slot, what })),
        Err(error) => Err(error),
    }
}

//! Finds the inodes that differ between two states of a volume.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use blockstore::{BLOCK, Offset, PAGE, VirtualDisk};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::try_join, stream};

use crate::{
    disk::cache_token,
    error::Error,
    layout::{
        geometry::{Block, INODE_BYTES, INODE_REGION, InodeNo, extent_start},
        inode::{Body, FileType, InodeBlock},
        quota::{ID_LIMIT, QuotaId, QuotaRecord},
        text::TextPage,
        version::HEADER_BYTES,
    },
    space::census::Walk,
};

const MAX_READ_BYTES: u64 = 1 << 20;
const MAX_CONCURRENT_READS: usize = 16;

/// How an inode differs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// It is the same file with the same content, but may have other names.
    Relinked,
    /// It is the same file with other content or attributes, and may have other names.
    Modified,
    /// Only one state has the file, or each has its own.
    Replaced,
}

/// Two states, and the ranges in which their disks may differ.
#[derive(Clone, Copy)]
pub(super) struct Comparer<'a> {
    pub(super) from: &'a dyn VirtualDisk,
    pub(super) to: &'a dyn VirtualDisk,
    pub(super) changed: &'a [Range<u64>],
}

impl Comparer<'_> {
    pub(super) async fn changed_inodes(self) -> Result<BTreeMap<InodeNo, Verdict>, Error> {
        let tokens = try_join(cache_token::read(self.from), cache_token::read(self.to)).await?;
        // After a crash or a restore, a file's data may differ although its inode does not.
        let checks_all = tokens.0.is_none() || tokens.0 != tokens.1;
        let mut blocks = if checks_all { self.used_blocks().await? } else { BTreeSet::new() };
        for range in self.changed_within(INODE_REGION) {
            blocks.extend(range.start / BLOCK..range.end.div_ceil(BLOCK));
        }
        let mut reads: Vec<Range<u64>> = Vec::new();
        for start in blocks.into_iter().map(|block| block * BLOCK) {
            match reads.last_mut() {
                Some(last) if last.end == start && !start.is_multiple_of(MAX_READ_BYTES) => {
                    last.end += BLOCK;
                }
                _ => reads.push(start..start + BLOCK),
            }
        }
        let compared = stream::iter(reads).map(|range| self.compare_inodes(range, checks_all));
        let found: Vec<_> = compared.buffered(MAX_CONCURRENT_READS).try_concat().await?;
        let mut verdicts = BTreeMap::from_iter(found);
        for directory in self.changed_quotas().await? {
            let verdict = verdicts.entry(directory).or_insert(Verdict::Modified);
            if *verdict == Verdict::Relinked {
                *verdict = Verdict::Modified;
            }
        }
        Ok(verdicts)
    }

    /// The numbers of the blocks in which the second state has inodes.
    async fn used_blocks(self) -> Result<BTreeSet<u64>, Error> {
        let (mut walk, mut blocks) = (Walk::default(), BTreeSet::new());
        while walk.ahead().is_some() {
            for maps in walk.read(self.to).await? {
                let (segment, bitmap) = (maps.segment, maps.inodes?);
                let inodes = bitmap.ones().filter_map(|index| InodeNo::new(segment, index));
                blocks.extend(inodes.map(|ino| ino.address().0 / BLOCK));
            }
        }
        Ok(blocks)
    }

    /// The parts of `range` in which the disks may differ.
    fn changed_within(self, range: Range<u64>) -> Vec<Range<u64>> {
        let first = self.changed.partition_point(|it| it.end <= range.start);
        let overlapping = self.changed[first..].iter().take_while(|it| it.start < range.end);
        overlapping.map(|it| it.start.max(range.start)..it.end.min(range.end)).collect()
    }

    async fn read(self, at: u64, length: u64) -> Result<(Bytes, Bytes), Error> {
        Ok(try_join(self.from.read(Offset(at), length), self.to.read(Offset(at), length)).await?)
    }

    async fn compare_inodes(
        self,
        range: Range<u64>,
        checks_all: bool,
    ) -> Result<Vec<(InodeNo, Verdict)>, Error> {
        let (before, after) = self.read(range.start, range.end - range.start).await?;
        let mut verdicts = Vec::new();
        for start in (0..before.len()).step_by(INODE_BYTES as usize) {
            let part = start..start + INODE_BYTES as usize;
            let (old, new) = (&before[part.clone()], &after[part]);
            if let Some(Block::Inode(ino)) = Block::at(Offset(range.start + start as u64))
                && (checks_all || old != new)
                && let Some(verdict) = self.judge(linked(old)?, linked(new)?).await?
            {
                verdicts.push((ino, verdict));
            }
        }
        Ok(verdicts)
    }

    async fn judge(
        self,
        old: Option<InodeBlock>,
        new: Option<InodeBlock>,
    ) -> Result<Option<Verdict>, Error> {
        let identity = |it: &InodeBlock| (it.generation, it.btime, it.file_type());
        let (old, new) = match (old, new) {
            (None, None) => return Ok(None),
            (Some(old), Some(new)) if identity(&old) == identity(&new) => (old, new),
            _ => return Ok(Some(Verdict::Replaced)),
        };
        let attributes = |it: &InodeBlock| {
            (it.mode, it.uid, it.gid, it.mtime, it.device, it.flags(), it.xattrs, it.xattr_overflow)
        };
        if attributes(&old) != attributes(&new)
            || self.have_xattrs_changed(&new).await?
            || self.has_content_changed(&old, &new).await?
        {
            return Ok(Some(Verdict::Modified));
        }
        let names = |it: &InodeBlock| (it.ctime, it.links, it.parent);
        Ok((names(&old) != names(&new)).then_some(Verdict::Relinked))
    }

    async fn have_xattrs_changed(self, inode: &InodeBlock) -> Result<bool, Error> {
        for extent in inode.xattr_extents() {
            if self.differs(extent.address().0, extent.bytes(), HEADER_BYTES).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A program can set the modification time back, so equal attributes prove nothing.
    async fn has_content_changed(self, old: &InodeBlock, new: &InodeBlock) -> Result<bool, Error> {
        match (new.file_type(), &new.body) {
            (Some(FileType::Regular), _) => {}
            (Some(FileType::Symlink), Body::Target(_)) => return Ok(old.body != new.body),
            _ => return Ok(false),
        }
        let used = |inode: &InodeBlock| -> Vec<(u64, u64, u64)> {
            let extents = inode.extents().filter_map(|(index, extent)| {
                let start = extent_start(inode.first_class, index);
                let length = inode.size.saturating_sub(start).min(extent.bytes());
                (length > 0).then_some((start, extent.address().0, length))
            });
            extents.collect()
        };
        let extents = used(new);
        if old.size != new.size || used(old) != extents {
            return Ok(true);
        }
        for (_, at, length) in extents {
            if self.differs(at, length, 0).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the disks differ in `length` bytes from the page at `at`. Ignores the first `header`
    /// bytes of each page.
    async fn differs(self, at: u64, length: u64, header: usize) -> Result<bool, Error> {
        let end = at + length;
        for range in self.changed_within(at..end.next_multiple_of(PAGE)) {
            for start in (range.start..range.end).step_by(MAX_READ_BYTES as usize) {
                let (old, new) = self.read(start, MAX_READ_BYTES.min(range.end - start)).await?;
                let used = (end - start).min(old.len() as u64) as usize;
                let mut pages =
                    old[..used].chunks(PAGE as usize).zip(new[..used].chunks(PAGE as usize));
                if pages.any(|(old, new)| old.get(header..) != new.get(header..)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// The directories whose quota was set, changed or removed.
    async fn changed_quotas(self) -> Result<Vec<InodeNo>, Error> {
        let definition = |page: &[u8]| -> Result<_, Error> {
            Ok(QuotaRecord::decode(&TextPage::decode(page)?)?.map(|it| (it.root, it.limits)))
        };
        let mut directories = Vec::new();
        for number in 1..ID_LIMIT {
            let Some(Offset(at)) = QuotaId::new(number).map(QuotaId::address) else { continue };
            if self.changed_within(at..at + PAGE).is_empty() {
                continue;
            }
            let (old, new) = self.read(at, PAGE).await?;
            let (old, new) = (definition(&old)?, definition(&new)?);
            if old != new {
                directories.extend(old.into_iter().chain(new).map(|(root, _)| root));
            }
        }
        Ok(directories)
    }
}

/// The inode in `block`, unless it is free or has no name.
fn linked(block: &[u8]) -> Result<Option<InodeBlock>, Error> {
    Ok(InodeBlock::decode(block)?.filter(|inode| !inode.is_free() && inode.links > 0))
}

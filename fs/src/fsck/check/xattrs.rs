//! Checks extended attributes, and that the superblock has the features that inodes use.

use std::sync::Arc;

use blockstore::{Offset, PAGE, VirtualDisk};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{Check, Finding, MAX_CONCURRENT_READS};
use crate::{
    error::Error,
    features,
    layout::{
        Damaged,
        features::Features,
        geometry::{Extent, InodeNo},
        inode::InodeBlock,
        text::{TEXT_CAPACITY, TextPage},
        xattrs::{
            self, Xattrs,
            overflow::{INDEX_PAGES, Index, Value, page_address},
        },
    },
};

/// Work that the inode pass queues for the xattr pass.
#[derive(Default)]
pub(super) struct Pending {
    /// Inodes with their first xattr page and their overflow extent.
    xattrs: Vec<(InodeNo, Option<Extent>, Option<Extent>)>,
    /// For each feature in use, the first inode that uses it.
    features: Vec<(Features, InodeNo)>,
}

impl Pending {
    pub(super) fn add(&mut self, ino: InodeNo, inode: &InodeBlock) {
        // The overflow extent of an orphan may be discarded already.
        if inode.has_xattrs() && inode.links > 0 {
            self.xattrs.push((ino, inode.xattrs, inode.xattr_overflow));
        }
        for (feature, used) in [
            (Features::INODE_FLAGS, !inode.flags().is_empty()),
            (Features::LARGE_XATTRS, inode.xattr_overflow.is_some()),
        ] {
            if used && self.features.iter().all(|(seen, _)| *seen != feature) {
                self.features.push((feature, ino));
            }
        }
    }
}

impl Check<'_> {
    pub(super) async fn xattrs(&mut self) -> Result<(), Error> {
        let Pending { xattrs, features } = std::mem::take(&mut self.pending);
        // Read after the inodes: a mount may have enabled a feature since the check began.
        let enabled = features::read(&self.disk).await?;
        for (_, ino) in features.into_iter().filter(|(used, _)| !enabled.contains(*used)) {
            let what = "inode: uses a feature that the superblock does not list";
            self.report.add(Finding::BadInode { ino, what });
        }
        let disk = &self.disk;
        let check = |(ino, first, overflow)| async move {
            match check_inode(disk, first, overflow).await {
                Ok(()) => Ok(None),
                Err(Failure::Damaged(Damaged(what))) => Ok(Some(Finding::BadInode { ino, what })),
                Err(Failure::Disk(error)) => Err(error),
            }
        };
        let findings: Vec<Option<Finding>> =
            stream::iter(xattrs).map(check).buffered(MAX_CONCURRENT_READS).try_collect().await?;
        findings.into_iter().flatten().for_each(|finding| self.report.add(finding));
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Damaged(#[from] Damaged),
    #[error(transparent)]
    Disk(#[from] blockstore::Error),
}

/// Whether an inode's first xattr page and its overflow extent are valid together.
pub(crate) async fn is_intact(
    disk: &Arc<dyn VirtualDisk>,
    first: Option<Extent>,
    overflow: Option<Extent>,
) -> Result<bool, Error> {
    match check_inode(disk, first, overflow).await {
        Ok(()) => Ok(true),
        Err(Failure::Damaged(_)) => Ok(false),
        Err(Failure::Disk(error)) => Err(error.into()),
    }
}

/// The value of the attribute `name`; empty if the inode lacks it.
pub(crate) async fn read_value(
    disk: &Arc<dyn VirtualDisk>,
    inode: &InodeBlock,
    name: &[u8],
) -> Result<Vec<u8>, Error> {
    let read = async {
        if let Some(extent) = inode.xattrs
            && let Some(value) =
                xattrs::decode(&read_text(disk, extent.address(), 1).await?)?.remove(name)
        {
            return Ok(value);
        }
        let Some(extent) = inode.xattr_overflow else { return Ok(Vec::new()) };
        let mut index =
            Index::decode(&read_text(disk, extent.address(), INDEX_PAGES.into()).await?)?;
        match index.0.remove(name) {
            None => Ok(Vec::new()),
            Some(Value::Inline(value)) => Ok(value),
            Some(value @ Value::Pages { first, .. }) => {
                read_text(disk, page_address(extent, first), value.pages().len()).await
            }
        }
    };
    read.await.map_err(|failure| match failure {
        Failure::Damaged(damaged) => damaged.into(),
        Failure::Disk(error) => error.into(),
    })
}

async fn check_inode(
    disk: &Arc<dyn VirtualDisk>,
    first: Option<Extent>,
    overflow: Option<Extent>,
) -> Result<(), Failure> {
    let first = match first {
        Some(extent) => xattrs::decode(&read_text(disk, extent.address(), 1).await?)?,
        None => Xattrs::new(),
    };
    let Some(extent) = overflow else { return Ok(()) };
    let index = Index::decode(&read_text(disk, extent.address(), INDEX_PAGES.into()).await?)?;
    for (name, value) in &index.0 {
        if first.contains_key(name) {
            return Err(Damaged("xattr index: a name is stored twice").into());
        }
        if let Value::Pages { first, length } = value {
            let text = read_text(disk, page_address(extent, *first), value.pages().len()).await?;
            if text.len() != *length as usize {
                return Err(Damaged("xattr value: wrong length").into());
            }
        }
    }
    Ok(())
}

/// The text of up to `pages` pages, ending with the first page that is not full.
async fn read_text(
    disk: &Arc<dyn VirtualDisk>,
    at: Offset,
    pages: usize,
) -> Result<Vec<u8>, Failure> {
    let mut text = Vec::new();
    for page in disk.read(at, pages as u64 * PAGE).await?.as_chunks::<{ PAGE as usize }>().0 {
        let page = TextPage::decode(page)?;
        text.extend_from_slice(page.text());
        if page.text().len() < TEXT_CAPACITY {
            break;
        }
    }
    Ok(text)
}

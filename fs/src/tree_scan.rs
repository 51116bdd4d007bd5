//! Reads all inodes of a tree from a disk that does not change, in batches that are sorted by address.
//!
//! Memory grows with the directories and the hard links, and up to a limit with the largest directory.

use std::{collections::BTreeSet, sync::Arc};

use blockstore::{BLOCK, Offset, PAGE, VirtualDisk};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::{
    disk::batch::read_all,
    error::Error,
    fsck::check::xattrs::read_value,
    layout::{
        Damaged,
        dirpage::DirPage,
        geometry::{INODE_BYTES, InodeNo},
        hash::NameHash,
        inode::{FileType, Inode, InodeBlock},
    },
    permissions::{ACCESS_ACL, READ, SEARCH, User},
};

/// The directory pages in one batch. Each has up to about 200 entries.
const BATCH_PAGES: usize = 512;
/// Each page of a large directory names inodes from everywhere. So its inodes are read only after all its
/// pages, or after this many names, which take about 150 MB.
const MAX_NAMES: usize = 2 << 20;
const MAX_CONCURRENT_READS: usize = 16;

/// One inode of the tree, under one of its names.
pub struct TreeEntry<'a> {
    /// The path from the root of the tree; empty for the root.
    pub path: &'a [u8],
    /// The inode.
    pub inode: &'a Inode,
    /// Whether this is a directory that the user may not read. Its contents are left out.
    pub is_closed: bool,
}

struct Directory {
    path: Vec<u8>,
    /// The address of the pages at each depth of its hash tree.
    levels: Vec<Offset>,
}

/// A directory page that is yet to be read.
struct Page {
    directory: Arc<Directory>,
    depth: usize,
    number: u64,
}

/// A name whose inode is yet to be read.
struct Name {
    ino: InodeNo,
    directory: Arc<Directory>,
    name: Box<[u8]>,
}

/// Calls `visit` once for each inode that `user` can reach from the directory `root`.
///
/// # Errors
/// [`Error::NotFound`] if `root` does not exist; or if the disk fails or is damaged.
#[world::compile_once]
pub async fn scan_tree(
    disk: &Arc<dyn VirtualDisk>,
    root: InodeNo,
    user: &User,
    visit: &mut (dyn FnMut(TreeEntry<'_>) + Send),
) -> Result<(), Error> {
    let directory = Arc::new(Directory { path: Vec::new(), levels: Vec::new() });
    let mut names = vec![Name { ino: root, directory, name: Box::default() }];
    // Directories are in `seen` too, because a damaged tree may have a cycle.
    let (mut pages, mut seen, mut path) = (Vec::new(), BTreeSet::new(), Vec::new());
    while !(names.is_empty() && pages.is_empty()) {
        if names.iter().any(|name| !name.ino.is_valid()) {
            return Err(Damaged("directory entry: invalid inode number").into());
        }
        let mut directories = Vec::new();
        let mut add_inode = |name: &Name, block: &[u8]| {
            let inode = InodeBlock::decode(block)?.filter(|it| !it.is_free() && it.links > 0);
            let missing = || {
                if name.ino == root {
                    Error::NotFound
                } else {
                    Damaged("directory entry: free inode").into()
                }
            };
            let inode = inode.ok_or_else(missing)?;
            let is_directory = inode.file_type() == Some(FileType::Directory);
            if (is_directory || inode.links > 1) && !seen.insert(name.ino) {
                return Ok(());
            }
            path.clone_from(&name.directory.path);
            path.extend((!path.is_empty()).then_some(b'/').iter().chain(&name.name));
            match is_directory {
                true => directories.push((path.clone(), inode)),
                false => visit(TreeEntry { path: &path, inode: &inode, is_closed: false }),
            }
            Ok(())
        };
        read_all(
            &**disk,
            std::mem::take(&mut names),
            |it| it.ino.address(),
            (INODE_BYTES, BLOCK),
            &mut add_inode,
        )
        .await?;

        let check = |(path, inode): (Vec<u8>, InodeBlock)| async move {
            may_read(disk, user, &inode).await.map(|may| (path, inode, !may))
        };
        let mut checked = stream::iter(directories).map(check).buffered(MAX_CONCURRENT_READS);
        while let Some((path, inode, is_closed)) = checked.try_next().await? {
            visit(TreeEntry { path: &path, inode: &inode, is_closed });
            let levels: Vec<_> =
                (0..).map_while(|depth| Some(inode.extent(depth)?.address())).collect();
            if !is_closed && !levels.is_empty() {
                pages.push(Page {
                    directory: Arc::new(Directory { path, levels }),
                    depth: 0,
                    number: 0,
                });
            }
        }

        read_pages(&**disk, &mut pages, &mut names).await?;
        while pages.last().is_some_and(|page| page.depth > 0) && names.len() < MAX_NAMES {
            read_pages(&**disk, &mut pages, &mut names).await?;
        }
    }
    Ok(())
}

/// Replaces the last batch of `pages` with their children, and adds their entries to `names`.
async fn read_pages(
    disk: &dyn VirtualDisk,
    pages: &mut Vec<Page>,
    names: &mut Vec<Name>,
) -> Result<(), Error> {
    let batch = pages.split_off(pages.len().saturating_sub(BATCH_PAGES));
    let address = |it: &Page| Offset(it.directory.levels[it.depth].0 + it.number * PAGE);
    let mut add_page = |Page { directory, depth, number }: &Page, bytes: &[u8]| {
        let page = DirPage::decode(bytes)?;
        if page.is_split() && depth + 1 < directory.levels.len() {
            let child =
                |number| Page { directory: Arc::clone(directory), depth: depth + 1, number };
            pages.extend([2 * number, 2 * number + 1].map(child));
        }
        let entries = page.entries_from(NameHash(0));
        names.extend(entries.map(|it| Name {
            ino: it.inode,
            directory: Arc::clone(directory),
            name: it.name.into(),
        }));
        Ok(())
    };
    read_all(disk, batch, address, (PAGE, BLOCK), &mut add_page).await
}

async fn may_read(
    disk: &Arc<dyn VirtualDisk>,
    user: &User,
    directory: &InodeBlock,
) -> Result<bool, Error> {
    let acl = match user.uid == 0 || user.uid == directory.uid {
        true => Vec::new(),
        false => read_value(disk, directory, ACCESS_ACL).await?,
    };
    let may = |wants| user.may(directory.uid, directory.gid, directory.mode, &acl, wants);
    Ok(may(READ) && may(SEARCH))
}

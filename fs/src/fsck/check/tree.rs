//! The directory pass of a check: reads every directory page, then verifies link counts, parent
//! pointers and reachability.

use std::{collections::BTreeMap, sync::Arc};

use blockstore::{Offset, PAGE, VirtualDisk};

use super::{Check, Finding};
use crate::{
    disk::batch::read_all,
    error::Error,
    layout::{
        dirpage::{DirPage, Entry},
        geometry::{Extent, InodeNo, MAX_CLASS},
        hash::{HashKey, NameHash},
        inode::FileType,
    },
};

/// The directory pages that are read together: 1 MiB, which is the largest read.
const BATCH_PAGES: usize = 256;

/// One page in the trie of a directory.
#[derive(Clone, Copy)]
struct Page {
    directory: InodeNo,
    depth: u8,
    prefix: u64,
}

/// A directory entry that the scan found.
pub(crate) struct FoundEntry {
    pub(crate) name: String,
    pub(crate) ino: InodeNo,
    kind: FileType,
}

/// The result of scanning pages of one directory.
#[derive(Default)]
pub(crate) struct DirectoryScan {
    pub(crate) names: Vec<FoundEntry>,
    pub(crate) findings: Vec<Finding>,
    /// The addresses of the pages that were read.
    pub(crate) pages: Vec<Offset>,
}

impl Check<'_> {
    /// Reads all directories and compares their entries with the inodes.
    pub(super) async fn tree(&mut self) -> Result<(), Error> {
        let (disk, key) = (Arc::clone(&self.disk), self.key);
        let mut todo: Vec<Page> = self.directories.keys().rev().copied().map(Page::root).collect();
        while !todo.is_empty() {
            let mut batch = Vec::new();
            for page in todo.drain(todo.len().saturating_sub(BATCH_PAGES)..).rev() {
                match page.address(&self.directories[&page.directory].extents) {
                    Ok(at) => batch.push((at, page)),
                    Err(finding) => finding.into_iter().for_each(|it| self.report.add(it)),
                }
            }
            let mut add_page = |&(at, page): &(Offset, Page), bytes: &[u8]| {
                let mut scan = DirectoryScan::default();
                todo.extend(scan.add_page(page, at, bytes, key).into_iter().flatten());
                self.add_entries(page.directory, scan);
                Ok(())
            };
            // A page between two others may be free, and its damage would be no finding.
            read_all(&*disk, batch, |(at, _)| *at, (PAGE, PAGE), &mut add_page).await?;
        }
        self.check_root();
        self.check_links();
        Ok(())
    }

    fn add_entries(&mut self, directory: InodeNo, scan: DirectoryScan) {
        for finding in scan.findings {
            self.report.add(finding);
        }
        for FoundEntry { name, ino, kind } in scan.names {
            self.report.counts.entries += 1;
            let Some(node) = self.node_mut(ino) else {
                self.report.add(Finding::Dangling { directory, name, ino });
                continue;
            };
            node.names += 1;
            if node.kind != Some(kind) {
                self.report.add(Finding::WrongType { directory, name, ino });
            }
            let Some(child) = self.directories.get_mut(&ino) else { continue };
            // The lowest number counts as the first, whichever page was read first.
            let earlier =
                child.named_in.replace(child.named_in.map_or(directory, |it| it.min(directory)));
            if let Some(other) = earlier {
                let (first, second) = (other.min(directory), other.max(directory));
                self.report.add(Finding::SecondName { ino, first, second });
            }
            self.directories.entry(directory).and_modify(|parent| parent.subdirectories += 1);
        }
    }

    fn check_root(&mut self) {
        let what = match self.node_mut(InodeNo::ROOT) {
            None => "missing",
            Some(root) if root.kind != Some(FileType::Directory) => "not a directory",
            Some(root) if root.names > 0 => "has a directory entry",
            Some(root) => {
                root.names = 1;
                self.directories
                    .entry(InodeNo::ROOT)
                    .and_modify(|it| it.named_in = Some(InodeNo::ROOT));
                return;
            }
        };
        self.report.add(Finding::BadRoot { what });
    }

    fn check_links(&mut self) {
        let mut children: BTreeMap<InodeNo, Vec<InodeNo>> = BTreeMap::new();
        let mut unreached = BTreeMap::new();
        let nodes = self.nodes.bitmaps().flat_map(|segment| {
            self.nodes
                .values(segment)
                .filter_map(move |(index, it)| Some((InodeNo::new(segment, index)?, it)))
        });
        for (ino, node) in nodes {
            let directory = self.directories.get(&ino);
            let named = node.names > 0;
            let counted = match directory {
                Some(directory) if named => 2 + directory.subdirectories,
                _ => node.names,
            };
            // An orphaned directory may keep its link count until it is freed.
            if node.links != counted && !(node.orphan && directory.is_some()) {
                self.report.add(Finding::Links { ino, says: node.links, counted });
            }
            if node.orphan && named {
                self.report.add(Finding::OrphanNamed { ino, names: node.names });
            }
            if !node.orphan && !named {
                self.report.add(Finding::Unnamed { ino });
            }
            if let Some((says, Some(is))) = directory.map(|it| (it.parent, it.named_in)) {
                if says != is {
                    self.report.add(Finding::Parent { ino, says, is });
                }
                if ino != InodeNo::ROOT {
                    children.entry(is).or_default().push(ino);
                }
                unreached.insert(ino, ());
            }
        }
        let mut reached = vec![InodeNo::ROOT];
        while let Some(ino) = reached.pop() {
            if unreached.remove(&ino).is_some() {
                reached.extend(children.remove(&ino).unwrap_or_default());
            }
        }
        for ino in unreached.into_keys() {
            self.report.add(Finding::Unreachable { ino });
        }
    }
}

/// Reads all pages of a directory.
pub(crate) async fn scan_directory(
    disk: &Arc<dyn VirtualDisk>,
    key: HashKey,
    directory: InodeNo,
    extents: Vec<Option<Extent>>,
) -> Result<DirectoryScan, Error> {
    let (mut scan, mut todo) = (DirectoryScan::default(), vec![Page::root(directory)]);
    while let Some(page) = todo.pop() {
        match page.address(&extents) {
            Ok(at) => {
                let bytes = disk.read(at, PAGE).await?;
                todo.extend(scan.add_page(page, at, &bytes, key).into_iter().flatten());
            }
            Err(finding) => scan.findings.extend(finding),
        }
    }
    Ok(scan)
}

impl Page {
    const fn root(directory: InodeNo) -> Self {
        Self { directory, depth: 0, prefix: 0 }
    }

    /// Fails without a finding for an empty directory.
    fn address(self, extents: &[Option<Extent>]) -> Result<Offset, Option<Finding>> {
        let what = "a page was split but the extent for its children is missing";
        let missing =
            (self.depth > 0).then_some(Finding::BadDirectory { ino: self.directory, what });
        let extent = extents.get(self.depth as usize).copied().flatten().ok_or(missing)?;
        Ok(Offset(extent.address().0 + self.prefix * PAGE))
    }
}

impl DirectoryScan {
    /// Returns the children of the page, the last one first.
    fn add_page(
        &mut self,
        page: Page,
        at: Offset,
        bytes: &[u8],
        key: HashKey,
    ) -> Option<[Page; 2]> {
        self.pages.push(at);
        let decoded = DirPage::decode(bytes);
        let content =
            decoded.map_err(|it| self.findings.push(Finding::BadBlock { at, what: it.0 })).ok()?;
        if content.is_split() && page.depth >= MAX_CLASS {
            let what = "a page at the maximum depth was split";
            self.findings.push(Finding::BadDirectory { ino: page.directory, what });
        }
        for entry in content.entries_from(NameHash(0)) {
            self.entry(entry, key, page);
        }
        let child = |last| Page { depth: page.depth + 1, prefix: 2 * page.prefix + last, ..page };
        (content.is_split() && page.depth < MAX_CLASS).then(|| [1, 0].map(child))
    }

    fn entry(&mut self, entry: Entry<'_>, key: HashKey, Page { directory, depth, prefix }: Page) {
        let name = String::from_utf8_lossy(entry.name).into_owned();
        let special = matches!(entry.name, b"." | b"..");
        let what = if special || entry.name.iter().any(|byte| matches!(byte, b'/' | 0)) {
            Some("invalid name")
        } else if !entry.hash.same_name_hash(NameHash::of(entry.name, key)) {
            Some("stored under the wrong hash")
        } else if entry.hash.prefix(depth) != prefix {
            Some("stored in the wrong page")
        } else {
            None
        };
        if let Some(what) = what {
            self.findings.push(Finding::BadEntry { directory, name: name.clone(), what });
        }
        self.names.push(FoundEntry { name, ino: entry.inode, kind: entry.kind });
    }
}

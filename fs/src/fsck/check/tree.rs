//! The directory pass of a check: reads every directory page, then verifies link counts, parent
//! pointers and reachability.

use std::{collections::BTreeMap, sync::Arc};

use blockstore::{Offset, PAGE, VirtualDisk};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{Check, Finding, MAX_CONCURRENT_READS};
use crate::{
    error::Error,
    layout::{
        dirpage::{DirPage, Entry},
        geometry::{Extent, InodeNo, MAX_CLASS},
        hash::{HashKey, NameHash},
        inode::FileType,
    },
};

/// A directory entry that the scan found.
pub(crate) struct FoundEntry {
    pub(crate) name: String,
    pub(crate) ino: InodeNo,
    kind: FileType,
}

/// The result of scanning one directory.
pub(crate) struct DirectoryScan {
    directory: InodeNo,
    pub(crate) names: Vec<FoundEntry>,
    pub(crate) findings: Vec<Finding>,
    /// The addresses of the pages that were read.
    pub(crate) pages: Vec<Offset>,
}

impl Check<'_> {
    /// Reads all directories and compares their entries with the inodes.
    pub(super) async fn tree(&mut self) -> Result<(), Error> {
        let directories = std::mem::take(&mut self.directories);
        let disk = Arc::clone(&self.disk);
        let key = self.key;
        let mut scans = stream::iter(directories)
            .map(|(ino, extents)| scan_directory(&disk, key, ino, extents))
            .buffered(MAX_CONCURRENT_READS);
        while let Some(scan) = scans.try_next().await? {
            self.add_entries(scan);
        }
        self.check_root();
        self.check_links();
        Ok(())
    }

    fn add_entries(&mut self, scan: DirectoryScan) {
        for finding in scan.findings {
            self.report.add(finding);
        }
        let directory = scan.directory;
        for FoundEntry { name, ino, kind } in scan.names {
            self.report.counts.entries += 1;
            let Some(node) = self.nodes.get_mut(&ino) else {
                self.report.add(Finding::Dangling { directory, name, ino });
                continue;
            };
            node.names += 1;
            let first = *node.named_in.get_or_insert(directory);
            let is_directory = node.kind == FileType::Directory;
            if node.kind != kind {
                self.report.add(Finding::WrongType { directory, name, ino });
            }
            if is_directory && node.names > 1 {
                self.report.add(Finding::SecondName { ino, first, second: directory });
            }
            if is_directory && let Some(parent) = self.nodes.get_mut(&directory) {
                parent.subdirectories += 1;
            }
        }
    }

    fn check_root(&mut self) {
        let what = match self.nodes.get_mut(&InodeNo::ROOT) {
            None => "missing",
            Some(root) if root.kind != FileType::Directory => "not a directory",
            Some(root) if root.names > 0 => "has a directory entry",
            Some(root) => {
                root.names = 1;
                root.named_in = Some(InodeNo::ROOT);
                return;
            }
        };
        self.report.add(Finding::BadRoot { what });
    }

    fn check_links(&mut self) {
        let mut children: BTreeMap<InodeNo, Vec<InodeNo>> = BTreeMap::new();
        let mut unreached = BTreeMap::new();
        for (ino, node) in &self.nodes {
            let ino = *ino;
            let is_directory = node.kind == FileType::Directory;
            let named = node.names > 0;
            let counted = match (is_directory, named) {
                (true, true) => 2 + node.subdirectories,
                (true, false) => 0,
                (false, _) => node.names,
            };
            // An orphaned directory may keep its link count until it is freed.
            if node.links != counted && !(node.orphan && is_directory) {
                self.report.add(Finding::Links { ino, says: node.links, counted });
            }
            if node.orphan && named {
                self.report.add(Finding::OrphanNamed { ino, names: node.names });
            }
            if !node.orphan && !named {
                self.report.add(Finding::Unnamed { ino });
            }
            if let Some(is) = node.named_in.filter(|_| is_directory) {
                if node.parent != is {
                    self.report.add(Finding::Parent { ino, says: node.parent, is });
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
    let mut scan =
        DirectoryScan { directory, names: Vec::new(), findings: Vec::new(), pages: Vec::new() };
    let mut todo = vec![(0_u8, 0_u64)];
    while let Some((depth, prefix)) = todo.pop() {
        let Some(extent) = extents.get(depth as usize).copied().flatten() else {
            if depth > 0 {
                let what = "a page was split but the extent for its children is missing";
                scan.findings.push(Finding::BadDirectory { ino: directory, what });
            }
            continue;
        };
        let at = Offset(extent.address().0 + prefix * PAGE);
        scan.pages.push(at);
        let page = match DirPage::decode(&disk.read(at, PAGE).await?) {
            Ok(page) => page,
            Err(damaged) => {
                scan.findings.push(Finding::BadBlock { at, what: damaged.0 });
                continue;
            }
        };
        if page.is_split() && depth < MAX_CLASS {
            todo.extend([(depth + 1, 2 * prefix + 1), (depth + 1, 2 * prefix)]);
        } else if page.is_split() {
            let what = "a page at the maximum depth was split";
            scan.findings.push(Finding::BadDirectory { ino: directory, what });
        }
        for entry in page.entries_from(NameHash(0)) {
            scan.entry(entry, key, depth, prefix);
        }
    }
    Ok(scan)
}

impl DirectoryScan {
    fn entry(&mut self, entry: Entry<'_>, key: HashKey, depth: u8, prefix: u64) {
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
            let directory = self.directory;
            self.findings.push(Finding::BadEntry { directory, name: name.clone(), what });
        }
        self.names.push(FoundEntry { name, ino: entry.inode, kind: entry.kind });
    }
}

//! Walks a tree through its mount, for a user without the node's key.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::PathBuf,
};

use undelete_service::Node;

use super::tally::File;

/// Calls `visit` once for each inode below `root` in the same file system. Returns the number of
/// directories that could not be read.
pub(super) fn walk(root: Node, visit: &mut dyn FnMut(&File<'_>)) -> io::Result<u64> {
    let (device, mut linked, mut closed) = (root.metadata.dev(), BTreeSet::new(), 0);
    let (mut stack, mut next) = (Vec::new(), Some((root, PathBuf::new())));
    loop {
        if let Some((node, path)) = next.take().filter(|(node, _)| node.metadata.dev() == device) {
            let (it, is_directory) = (&node.metadata, node.metadata.is_dir());
            if (is_directory || it.nlink() > 1) && !linked.insert(it.ino()) {
                continue;
            }
            let (uid, gid, blocks, modified) = (it.uid(), it.gid(), it.blocks(), it.mtime());
            visit(&File {
                path: path.as_os_str().as_bytes(),
                is_directory,
                uid,
                gid,
                blocks,
                modified,
            });
            // The lookup checks the permission to search.
            match is_directory.then(|| node.child(".".as_ref()).and_then(|_| node.names())) {
                Some(Err(error)) if error.kind() == ErrorKind::PermissionDenied => closed += 1,
                Some(Err(error)) if error.kind() == ErrorKind::NotFound => {}
                Some(names) => stack.push((node, path, names?.into_iter())),
                None => {}
            }
        }
        let Some((directory, path, names)) = stack.last_mut() else { return Ok(closed) };
        match names.next() {
            Some(name) => next = directory.child(&name)?.map(|node| (node, path.join(name))),
            None => drop(stack.pop()),
        }
    }
}

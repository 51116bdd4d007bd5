//! A scratch directory that is removed on drop.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
};

use crate::mounts::mount_points;

/// The threads that remove a tree. On a disk mounted with `discard`, each unlink can wait
/// milliseconds for the device, and a benchmark leaves hundreds of thousands of files.
const THREADS: usize = 64;

/// A new directory. It is removed on drop, unless something is still mounted in it.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates a directory in `parent`, with a name that starts with `prefix`.
    pub fn new(parent: &Path, prefix: &str) -> io::Result<Self> {
        let create = || {
            fs::create_dir_all(parent)?;
            // The mount table has canonical paths.
            tempfile::Builder::new().prefix(prefix).tempdir_in(parent.canonicalize()?)
        };
        let dir = create().map_err(|error| {
            let message = format!("create a directory in {}: {error}", parent.display());
            io::Error::new(error.kind(), message)
        })?;
        Ok(Self(dir.keep()))
    }

    /// The absolute path of the directory.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if mount_points(&self.0).is_ok_and(|mounted| mounted.is_empty()) {
            // The slower way also copes with files that vanish, and with very long paths.
            let _ = remove_tree(&self.0).or_else(|_| fs::remove_dir_all(&self.0));
        }
    }
}

/// Removes `root` and everything in it, without following symbolic links.
fn remove_tree(root: &Path) -> io::Result<()> {
    let (mut files, mut levels) = (Vec::new(), Vec::new());
    let mut level = vec![root.to_owned()];
    while !level.is_empty() {
        let mut next = Vec::new();
        for dir in &level {
            for entry in fs::read_dir(dir)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() { &mut next } else { &mut files }.push(entry.path());
            }
        }
        levels.push(std::mem::replace(&mut level, next));
    }
    in_parallel(&files, |path| fs::remove_file(path))?;
    levels.iter().rev().try_for_each(|dirs| in_parallel(dirs, |path| fs::remove_dir(path)))
}

fn in_parallel(paths: &[PathBuf], remove: fn(&Path) -> io::Result<()>) -> io::Result<()> {
    thread::scope(|scope| {
        let workers: Vec<_> = paths
            .chunks(paths.len().div_ceil(THREADS).max(1))
            .map(|part| scope.spawn(move || part.iter().try_for_each(|path| remove(path))))
            .collect();
        workers.into_iter().try_for_each(|worker| {
            worker.join().map_err(|_| io::Error::other("a thread panicked"))?
        })
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Scratch, remove_tree};

    #[test]
    fn the_tree_is_removed_and_the_target_of_a_link_is_kept() {
        let scratch = Scratch::new(&std::env::temp_dir(), "plumeria-test.").unwrap();
        let (tree, outside) = (scratch.0.join("tree"), scratch.0.join("outside"));
        for dir in [tree.join("a/b"), outside.clone()] {
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("file"), "data").unwrap();
        }
        std::os::unix::fs::symlink(&outside, tree.join("link")).unwrap();
        remove_tree(&tree).unwrap();
        assert!(!tree.exists());
        assert!(outside.join("file").exists());
    }
}

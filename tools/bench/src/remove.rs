//! Removes a directory tree with many threads.
//!
//! On a disk mounted with `discard`, each unlink can wait milliseconds for the device, and a run
//! leaves hundreds of thousands of files.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
};

const THREADS: usize = 64;

/// Removes `root` and everything in it, without following symbolic links.
pub(crate) fn remove_tree(root: &Path) -> io::Result<()> {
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

    use super::remove_tree;
    use crate::measure::Scratch;

    #[test]
    fn the_tree_is_removed_and_the_target_of_a_link_is_kept() {
        let scratch = Scratch::new(&std::env::temp_dir()).unwrap();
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

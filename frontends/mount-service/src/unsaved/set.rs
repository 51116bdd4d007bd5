//! Writes one owner's set of copies.
//!
//! The owner controls the directory of their sets, so root writes nothing through it. A set is built
//! in a private directory beside it, and then renamed.

use std::{
    fs::{self, DirBuilder, File},
    io,
    ops::Range,
    os::unix::fs::{
        DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _,
        PermissionsExt as _, lchown,
    },
    path::{Component, Path, PathBuf},
};

use ::fs::UnsavedFile;
use runtime::unsaved::RANGES_SUFFIX;
use rustix::{
    fs::{CWD, RenameFlags, renameat_with, statvfs, syncfs},
    io::Errno,
    process::geteuid,
};

/// A larger file is kept as ranges, because a local file system may not allow its size.
const MAX_WHOLE_BYTES: u64 = 1 << 40;

/// An unsaved file, and its path within the mount.
pub(super) struct Kept {
    pub(super) path: PathBuf,
    pub(super) file: UnsavedFile,
}

/// The user who gets the copy. Only root can give files away.
pub(super) fn owner_of(file: &UnsavedFile) -> u32 {
    if geteuid().is_root() { file.uid } else { geteuid().as_raw() }
}

/// Writes as many of `copies` as fit below the directory `unsaved`, and removes those from the list.
/// The set's name is `time` and `rest`. Fails unless all are written.
pub(super) fn write(
    unsaved: &Path,
    owner: u32,
    (time, rest): (&str, &str),
    copies: &mut Vec<Kept>,
) -> io::Result<()> {
    unsaved.parent().map_or(Ok(()), create_own_directory)?;
    create_own_directory(unsaved)?;
    let sets = unsaved.join(owner.to_string());
    DirBuilder::new().recursive(true).mode(0o700).create(&sets)?;
    give_away(&sets, owner);
    let private = fs::Permissions::from_mode(0o700);
    let new = tempfile::Builder::new().prefix(".new-").permissions(private).tempdir_in(unsaved)?;
    let results: Vec<io::Result<()>> = copies.iter().map(|it| write_copy(new.path(), it)).collect();
    let files = results.iter().filter(|result| result.is_ok()).count();
    if files > 0 {
        give_tree_away(new.path(), owner)?;
        let disk = File::open(unsaved)?;
        syncfs(&disk)?;
        let directory = publish(new.path(), &sets, (time, rest))?;
        let _ = new.keep();
        syncfs(&disk)?;
        tracing::error!(
            files,
            ?directory,
            "kept copies of files whose changes are not in the volume; compare them with the \
             files on the mount, copy back what is missing, and delete the directory"
        );
        let mut is_left = results.iter().map(Result::is_err);
        copies.retain(|_| is_left.next().unwrap_or(true));
    }
    results.into_iter().collect()
}

/// Creates `directory` if needed, and checks that no other user can change it. The owners of root's
/// copies must be able to pass through it.
fn create_own_directory(directory: &Path) -> io::Result<()> {
    if !directory.exists() {
        DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
        let mode = if geteuid().is_root() { 0o755 } else { 0o700 };
        fs::set_permissions(directory, fs::Permissions::from_mode(mode))?;
    }
    let is_own = |it: fs::Metadata| it.uid() == geteuid().as_raw() && it.mode() & 0o002 == 0;
    let is_own_link = directory.symlink_metadata()?.uid() == geteuid().as_raw();
    if is_own_link && is_own(directory.metadata()?) { Ok(()) } else { Err(Errno::PERM.into()) }
}

/// Renames `new` into `sets`, under a name that is free.
fn publish(new: &Path, sets: &Path, (time, rest): (&str, &str)) -> io::Result<PathBuf> {
    let numbers =
        std::iter::once(String::new()).chain((2..1000).map(|number| format!(".{number}")));
    for path in numbers.map(|number| sets.join(format!("{time}{number}{rest}"))) {
        match renameat_with(CWD, new, CWD, &path, RenameFlags::NOREPLACE) {
            Err(Errno::EXIST) => {}
            renamed => return Ok(renamed.map(|()| path)?),
        }
    }
    Err(Errno::EXIST.into())
}

/// A user ID that this user namespace lacks leaves the copy with root.
fn give_away(path: &Path, owner: u32) {
    let _ = lchown(path, Some(owner), None);
}

/// Gives `top` away last, so that the owner cannot change the tree meanwhile.
fn give_tree_away(top: &Path, owner: u32) -> io::Result<()> {
    for entry in fs::read_dir(top)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => give_tree_away(&entry.path(), owner)?,
            false => give_away(&entry.path(), owner),
        }
    }
    give_away(top, owner);
    Ok(())
}

/// Writes `copy` under its path, or under its inode number if that path is taken or too long.
fn write_copy(set: &Path, Kept { path, file }: &Kept) -> io::Result<()> {
    // A failed attempt would keep the disk full for a moment, again and again.
    let space = statvfs(set)?;
    let bytes = file.ranges().iter().map(|it| it.end - it.start).sum::<u64>();
    let free = if geteuid().is_root() { space.f_bfree } else { space.f_bavail };
    if space.f_blocks > 0 && free.saturating_mul(space.f_frsize) < bytes {
        return Err(Errno::NOSPC.into());
    }
    let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
    if is_plain && write_file(&set.join(path), file).is_ok() {
        return Ok(());
    }
    write_file(&set.join(format!("inode-{}", file.ino.0)), file)
}

/// Writes `file` whole, or as a directory with one file for each range, named by its offset.
/// Leaves nothing of it after an error.
fn write_file(path: &Path, file: &UnsavedFile) -> io::Result<()> {
    let mut directories = DirBuilder::new();
    path.parent()
        .map_or(Ok(()), |parent| directories.recursive(true).mode(0o700).create(parent))?;
    if file.is_whole && file.size <= MAX_WHOLE_BYTES {
        return write_range(path, &(0..file.size), &file.pieces);
    }
    let mut directory = path.as_os_str().to_owned();
    directory.push(RANGES_SUFFIX);
    let directory = PathBuf::from(directory);
    DirBuilder::new().mode(0o700).create(&directory)?;
    let ranges = file.ranges();
    let mut pieces = vec![Vec::new(); ranges.len()];
    for piece in &file.pieces {
        let range = ranges.partition_point(|range| range.end <= piece.0);
        pieces.get_mut(range).into_iter().for_each(|pieces| pieces.push(piece.clone()));
    }
    let written = ranges.iter().zip(&pieces).try_for_each(|(range, pieces)| {
        write_range(&directory.join(range.start.to_string()), range, pieces)
    });
    let written = written.and_then(|()| write_numbers(&directory, file));
    written.inspect_err(|_| drop(fs::remove_dir_all(&directory)))
}

/// Writes what a user needs to find the live file, and to give it its sizes.
fn write_numbers(ranges: &Path, file: &UnsavedFile) -> io::Result<()> {
    let numbers = [("inode", file.ino.0), ("least-size", file.least_size), ("size", file.size)];
    numbers.into_iter().try_for_each(|(name, number)| {
        let text = format!("{number}\n");
        write_range(&ranges.join(name), &(0..text.len() as u64), &[(0, text.into())])
    })
}

/// Creates a file with the bytes `range`, in which all `pieces` begin.
fn write_range(path: &Path, range: &Range<u64>, pieces: &[(u64, bytes::Bytes)]) -> io::Result<()> {
    let local = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    let written =
        pieces.iter().try_for_each(|(at, bytes)| local.write_all_at(bytes, at - range.start));
    let written = written.and_then(|()| local.set_len(range.end - range.start));
    written.inspect_err(|_| drop(fs::remove_file(path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(path: &str, ino: u64, is_whole: bool, pieces: &[(u64, &'static str)]) -> Kept {
        let pieces = pieces.iter().map(|(at, text)| (*at, text.as_bytes().into())).collect();
        let ino = ::fs::InodeNo(ino);
        let uid = geteuid().as_raw();
        let file =
            UnsavedFile { ino, name: None, uid, size: 8195, least_size: 7, is_whole, pieces };
        Kept { path: path.into(), file }
    }

    #[test]
    fn each_copy_gets_a_private_file_whatever_its_name() {
        let top = tempfile::tempdir().unwrap();
        let unsaved = top.path().join("state/unsaved");
        let owner = geteuid().as_raw();
        for name in ["now-mnt", "now.2-mnt"] {
            let mut copies = vec![
                copy("dir/whole", 2, true, &[(0, "old"), (0, "newer"), (8192, "end")]),
                copy("dir/part", 3, false, &[(8192, "end"), (0, "start")]),
                copy("dir/whole", 4, true, &[(0, "twin")]),
                copy("../outside", 5, true, &[(0, "dots")]),
                copy(&"n".repeat(255), 6, false, &[(0, "long")]),
            ];
            write(&unsaved, owner, ("now", "-mnt"), &mut copies).unwrap();
            assert!(copies.is_empty());
            let set = unsaved.join(owner.to_string()).join(name);
            for (path, start, size) in [
                ("dir/whole", "newer", 8195),
                ("dir/part.unsaved-ranges/0", "start", 4096),
                ("dir/part.unsaved-ranges/8192", "end", 3),
                ("dir/part.unsaved-ranges/size", "8195\n", 5),
                ("dir/part.unsaved-ranges/least-size", "7\n", 2),
                ("inode-4", "twin", 8195),
                ("inode-5", "dots", 8195),
                ("inode-6.unsaved-ranges/0", "long", 4096),
            ] {
                let read = fs::read(set.join(path)).unwrap();
                assert!(read.starts_with(start.as_bytes()) && read.len() == size, "{path}");
                assert_eq!(set.join(path).metadata().unwrap().mode() & 0o077, 0);
            }
            assert_eq!(set.metadata().unwrap().mode() & 0o077, 0);
        }
        assert_eq!(fs::read_dir(unsaved).unwrap().count(), 1);
    }
}

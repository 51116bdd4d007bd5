//! `hadoop fs`: file commands on a mount. Errors have Hadoop's form, `ls: PATH: CAUSE`.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf},
};

use client::failure::{Failure, Kind, Outcome};
use job::paths::{escape, from_uri, to_path};
use mapreduce::{glob_alternatives, glob_matches};
use rustix::{
    fs::{CWD, RenameFlags, renameat_with},
    io::Errno,
};
use world::World;

use super::root::Root;
use crate::{
    exit,
    output::{self, Output},
};

const USAGE: &str = "this stand-in has `fs` with -ls [-R], -du, -cat, -mkdir [-p], -touchz, \
                     -rm [-r] [-f], and with -put and -get, which take a source and a destination";

pub(super) fn run(world: &World, root: &Root, words: &[String], output: Output) -> Outcome {
    let (command, rest) = words.split_first().ok_or_else(|| Failure::usage(USAGE))?;
    let (flags, paths) = rest.split_at(rest.iter().take_while(|it| it.starts_with('-')).count());
    let has = |flag: &str| flags.iter().any(|it| it.eq_ignore_ascii_case(flag));
    let known: &[&str] = match (command.as_str(), paths.len()) {
        ("-ls", 1..) => &["-R"],
        ("-mkdir", 1..) => &["-p"],
        ("-rm", 1..) => &["-r", "-R", "-f", "-skipTrash"],
        ("-du" | "-cat" | "-touchz", 1..)
        | ("-put" | "-copyFromLocal" | "-get" | "-copyToLocal", 2) => &[],
        _ => return Err(Failure::usage(USAGE)),
    };
    if let Some(flag) = flags.iter().find(|flag| !known.contains(&flag.as_str())) {
        return Err(Failure::usage(format!("{command} has no option {flag}: {USAGE}")));
    }
    let mut outcome = Ok(());
    let mut check = |word: &str, result: io::Result<()>| {
        if let Err(error) = result {
            output::notice(&format!("{}: {word}: {error}", &command[1..]));
            outcome = Err(exit::reported(Kind::Failed));
        }
    };
    let local = |word: &str| from_uri(&to_path(word));
    match (command.as_str(), paths) {
        ("-put" | "-copyFromLocal", [from, to]) => {
            check(&paths.join(" to "), copy(world, &local(from)?, &root.resolve(to)?));
        }
        ("-get" | "-copyToLocal", [from, to]) => {
            check(&paths.join(" to "), copy(world, &root.resolve(from)?, &local(to)?));
        }
        (command, _) => {
            for word in paths {
                let (path, is_local) = (root.resolve(word)?, word.starts_with("file:"));
                let listing = Listing { root, is_local, output };
                let result = match command {
                    "-mkdir" if has("-p") => fs::create_dir_all(&path),
                    "-mkdir" => fs::create_dir(&path),
                    "-touchz" => touch(&path),
                    "-ls" => each_match(&path, |it| listing.list(it, has("-R"))),
                    "-du" => each_match(&path, |it| listing.print_sizes(it)),
                    "-cat" => each_match(&path, print_file),
                    _ if has("-f") && expand(&path).is_ok_and(|it| it.is_empty()) => Ok(()),
                    _ => each_match(&path, |it| remove(root, it, has("-r"))),
                };
                check(word, result);
            }
        }
    }
    outcome
}

fn each_match(pattern: &Path, action: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    let paths = expand(pattern)?;
    if paths.is_empty() {
        return Err(Errno::NOENT.into());
    }
    paths.iter().try_for_each(|path| action(path))
}

/// The existing paths that match `pattern`. The name of an existing file is no pattern.
fn expand(pattern: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = vec![PathBuf::new()];
    for name in pattern {
        let children = paths.iter().map(|dir| matching_children(dir, name));
        paths = children.collect::<io::Result<Vec<_>>>()?.concat();
    }
    Ok(paths)
}

fn matching_children(dir: &Path, name: &OsStr) -> io::Result<Vec<PathBuf>> {
    match dir.join(name).symlink_metadata() {
        Ok(_) => return Ok(vec![dir.join(name)]),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(Vec::new()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) if !name.as_bytes().iter().any(|it| b"*?[{".contains(it)) => return Ok(Vec::new()),
        Err(_) => {}
    }
    let patterns = glob_alternatives(&escape(name.as_ref()));
    let patterns = patterns.ok_or_else(|| io::Error::other("too many alternatives in braces"))?;
    let mut found = children(dir)?;
    found.retain(|path| {
        let name = path.file_name().unwrap_or_default().as_bytes();
        patterns.iter().any(|it| glob_matches(to_path(it).as_os_str().as_bytes(), name))
    });
    Ok(found)
}

fn children(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths: Vec<PathBuf> =
        fs::read_dir(dir)?.map(|it| Ok(it?.path())).collect::<io::Result<_>>()?;
    paths.sort();
    Ok(paths)
}

/// Prints paths in the form in which the user has given them.
struct Listing<'a> {
    root: &'a Root,
    is_local: bool,
    output: Output,
}

impl Listing<'_> {
    /// The entries of a directory, or a file itself.
    fn entries(path: &Path) -> io::Result<Vec<PathBuf>> {
        if path.is_dir() { children(path) } else { Ok(vec![path.to_owned()]) }
    }

    fn list(&self, path: &Path, is_recursive: bool) -> io::Result<()> {
        for entry in Self::entries(path)? {
            let found = entry.metadata().or_else(|_| entry.symlink_metadata())?;
            let kind = if found.is_dir() { 'd' } else { '-' };
            let bit = |(at, letter): (usize, char)| {
                if found.mode() & (0o400 >> at) == 0 { '-' } else { letter }
            };
            let mode: String = "rwxrwxrwx".char_indices().map(bit).collect();
            let time = client::format_time(found.mtime()).replace('T', " ");
            let size = if found.is_dir() { 0 } else { found.len() };
            let (user, group, name) = (found.uid(), found.gid(), self.name(&entry));
            self.output
                .line(&format!("{kind}{mode}   1 {user} {group} {size:>10} {time:.16} {name}"));
            if is_recursive && found.is_dir() && !entry.is_symlink() {
                self.list(&entry, true)?;
            }
        }
        Ok(())
    }

    fn print_sizes(&self, path: &Path) -> io::Result<()> {
        for entry in Self::entries(path)? {
            self.output.line(&format!("{}  {}", size(&entry)?, self.name(&entry)));
        }
        Ok(())
    }

    fn name(&self, path: &Path) -> String {
        output::printable(&self.root.display(path, self.is_local))
    }
}

fn size(path: &Path) -> io::Result<u64> {
    let found = path.symlink_metadata()?;
    if found.is_dir() { children(path)?.iter().map(|it| size(it)).sum() } else { Ok(found.len()) }
}

fn print_file(path: &Path) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    io::copy(&mut File::open(path)?, &mut stdout)?;
    stdout.flush()
}

fn touch(path: &Path) -> io::Result<()> {
    let file = File::options().create(true).append(true).open(path)?;
    if file.metadata()?.len() > 0 {
        return Err(io::Error::other("the file is not empty"));
    }
    file.sync_all()
}

fn remove(root: &Root, path: &Path, is_recursive: bool) -> io::Result<()> {
    if root.path().starts_with(path) {
        return Err(io::Error::other("the root cannot be removed"));
    }
    if is_recursive && path.symlink_metadata()?.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    }
}

/// Copies a file or a tree to `to`, or into it if it is a directory. The copy gets its name only when
/// it is whole and durable, and replaces nothing.
fn copy(world: &World, from: &Path, to: &Path) -> io::Result<()> {
    let name = from.file_name().filter(|_| to.is_dir());
    let to = std::path::absolute(name.map_or_else(|| to.to_owned(), |name| to.join(name)))?;
    let dir = to.parent().ok_or(Errno::EXIST)?;
    if to.symlink_metadata().is_ok() {
        return Err(Errno::EXIST.into());
    }
    if dir.canonicalize()?.starts_with(from.canonicalize()?) {
        return Err(io::Error::other("a directory cannot be copied into itself"));
    }
    // Jobs skip the names that start with an underscore.
    let scratch = dir.join(format!("_COPYING_{:016x}", world.rng().next_u64()));
    fs::DirBuilder::new().mode(0o700).create(&scratch)?;
    let partial = scratch.join("copy");
    let copied = copy_tree(from, &partial)
        .and_then(|()| Ok(renameat_with(CWD, &partial, CWD, &to, RenameFlags::NOREPLACE)?));
    let _ = fs::remove_dir_all(&scratch);
    copied.and_then(|()| File::open(dir)?.sync_all())
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        for child in children(from)? {
            copy_tree(&child, &to.join(child.file_name().unwrap_or_default()))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    File::open(to)?.sync_all()
}

//! Finds the local copies of files that this machine's mounts could not write to their volumes.
//!
//! A directory `unsaved` has one directory for each owner's user ID, which only that user and root may
//! enter. It has a *set* of copies for each loss, named `TIME-MOUNTPOINT-CLUSTER`.

use std::{
    fs, io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    path::{Path, PathBuf},
};

use rustix::process::geteuid;

/// Where root's mounts keep their copies.
const SYSTEM_DIRECTORY: &str = "/var/lib/plumeria-mounts/unsaved";
/// The suffix of a directory that stands for one file, and has the unsaved ranges of that file.
pub const RANGES_SUFFIX: &str = ".unsaved-ranges";
/// The count of a set's files ends after this many entries.
const MAX_COUNTED_ENTRIES: usize = 10_000;
/// The start of the name of the socket by which a daemon announces [`InMemory`].
const SOCKET_PREFIX: &str = "plumeria-unsaved/";

/// The directories `unsaved` for this user's mounts, the best one first. None is on a Plumeria mount.
#[must_use]
pub fn directories() -> Vec<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let in_state = |base: PathBuf| base.join("plumeria/unsaved");
    let usual = match geteuid().is_root() {
        true => Some(SYSTEM_DIRECTORY.into()),
        false => variable("HOME").map(|home| in_state(home.join(".local/state"))),
    };
    let spare = format!("/var/tmp/plumeria-mounts-{}/unsaved", geteuid().as_raw()).into();
    let all = variable("XDG_STATE_HOME").map(in_state).into_iter().chain(usual).chain([spare]);
    all.filter(|it| !matches!(client::mount_table::containing(it), Ok(Some(_)))).collect()
}

/// The end of the name of each set from `cluster`.
#[must_use]
pub fn suffix_of(cluster: u128) -> String {
    format!("-{:08x}", cluster >> 96)
}

/// A set of copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// Its directory.
    pub path: PathBuf,
    /// The number of its files. Those of a large set are not all counted.
    pub files: u64,
}

/// The sets that this user may read, and whose names end with `suffix`.
#[must_use]
pub fn sets(suffix: &str) -> Vec<Set> {
    let mut tops = directories();
    tops.extend((!geteuid().is_root()).then(|| SYSTEM_DIRECTORY.into()));
    let owners = tops.iter().flat_map(|top| subdirectories(top));
    // Any other directory is a set that is still being written.
    let is_owner =
        |it: &PathBuf| it.file_name().is_some_and(|it| it.to_string_lossy().parse::<u32>().is_ok());
    let paths = owners.filter(is_owner).flat_map(|owner| subdirectories(&owner));
    let paths =
        paths.filter(|path| path.as_os_str().as_encoded_bytes().ends_with(suffix.as_bytes()));
    let mut sets: Vec<Set> = paths.map(|path| Set { files: count_files(&path), path }).collect();
    sets.retain(|set| set.files > 0);
    sets.sort_by(|one, other| one.path.cmp(&other.path));
    sets
}

fn entries(directory: &Path) -> impl Iterator<Item = (PathBuf, bool)> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| (entry.path(), entry.file_type().is_ok_and(|it| it.is_dir())))
}

fn subdirectories(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(directory).filter_map(|(path, is_directory)| is_directory.then_some(path))
}

fn count_files(set: &Path) -> u64 {
    let mut pending = vec![set.to_owned()];
    let mut files = 0;
    let mut left = MAX_COUNTED_ENTRIES;
    while let Some(directory) = pending.pop().filter(|_| left > 0) {
        for (path, is_directory) in entries(&directory).take(left) {
            left -= 1;
            if is_directory && !path.to_string_lossy().ends_with(RANGES_SUFFIX) {
                pending.push(path);
            } else {
                files += 1;
            }
        }
    }
    files
}

/// Copies that a daemon holds in memory, because it cannot write them to a local disk either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InMemory {
    /// The daemon.
    pub pid: u32,
    /// The number of files.
    pub files: u64,
    /// The error of the disk.
    pub errno: i32,
}

impl InMemory {
    /// Makes [`Self::all`] list this for as long as the result lives. An abstract socket needs neither a
    /// disk nor a mount.
    ///
    /// # Errors
    /// If the socket cannot be made.
    pub fn announce(self) -> io::Result<UnixDatagram> {
        let name = format!("{SOCKET_PREFIX}{}/{}/{}", self.pid, self.files, self.errno);
        UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?)
    }

    /// What the daemons in this network namespace announce.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let parse = |line: &str| {
            let mut words = line.split_once(&format!(" @{SOCKET_PREFIX}"))?.1.split('/');
            let pid = words.next()?.parse().ok()?;
            let files = words.next()?.parse().ok()?;
            Some(Self { pid, files, errno: words.next()?.parse().ok()? })
        };
        let table = fs::read(world::procfs::path("net/unix")).unwrap_or_default();
        String::from_utf8_lossy(&table).lines().filter_map(parse).collect()
    }
}

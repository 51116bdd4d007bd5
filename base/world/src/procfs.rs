//! The only module that knows the paths and the formats of `/proc`.
//!
//! Each function reads one file, because some files block while their thread waits for a mount.
#![expect(clippy::disallowed_methods, reason = "procfs is a kernel interface, not a disk")]

use std::{
    fs, io,
    os::fd::{AsFd, AsRawFd as _},
    path::{Path, PathBuf},
};

const ROOT: &str = "/proc";
pub(crate) const MOUNTINFO: &str = "/proc/self/mountinfo";

/// The path of a file about the machine, such as `meminfo`.
#[must_use]
pub fn path(file: &str) -> PathBuf {
    Path::new(ROOT).join(file)
}

/// The content of a file about the machine.
#[must_use]
pub fn text(file: &str) -> Option<String> {
    read(&path(file)).ok()
}

/// A path that leads to the open `file`, also if it has no name.
pub fn descriptor_path(file: impl AsFd) -> PathBuf {
    Task::own().path(&format!("fd/{}", file.as_fd().as_raw_fd()))
}

/// The ids of all visible processes.
///
/// # Errors
/// If `/proc` cannot be listed.
pub fn process_ids() -> io::Result<Vec<u32>> {
    numbered_entries(Path::new(ROOT))
}

/// Whether `/proc` belongs to the PID namespace of this process. Otherwise an id names an unrelated
/// process there.
#[must_use]
pub fn has_own_ids() -> bool {
    fs::read_link(Task::own().0)
        .is_ok_and(|link| link == Path::new(&std::process::id().to_string()))
}

/// The memory that the machine can give to programs without swapping, in bytes.
#[must_use]
pub fn available_memory() -> Option<u64> {
    Status(text("meminfo")?).bytes("MemAvailable")
}

/// A process or a thread. A method returns `None` if it has ended or may not be inspected.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task(PathBuf);

impl Task {
    /// This process.
    #[must_use]
    pub fn own() -> Self {
        Self(path("self"))
    }

    /// The calling thread. Other threads can use the result.
    #[must_use]
    pub fn current_thread() -> Option<Self> {
        Some(Self(Path::new(ROOT).join(fs::read_link(path("thread-self")).ok()?)))
    }

    /// The process or thread `id`.
    #[must_use]
    pub fn of(id: u32) -> Self {
        Self(path(&id.to_string()))
    }

    /// One thread of this task's process.
    #[must_use]
    pub fn thread(&self, id: u32) -> Self {
        Self(self.path(&format!("task/{id}")))
    }

    /// The ids of all threads of this task's process.
    #[must_use]
    pub fn thread_ids(&self) -> Vec<u32> {
        numbered_entries(&self.path("task")).unwrap_or_default()
    }

    /// Its directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.0
    }

    /// The path of one of its files.
    #[must_use]
    pub fn path(&self, file: &str) -> PathBuf {
        self.0.join(file)
    }

    /// The content of one of its files.
    #[must_use]
    pub fn text(&self, file: &str) -> Option<String> {
        read(&self.path(file)).ok()
    }

    /// The entries of `cmdline` or `environ`.
    #[must_use]
    pub fn words(&self, file: &str) -> Vec<Vec<u8>> {
        let bytes = fs::read(self.path(file)).unwrap_or_default();
        bytes.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect()
    }

    /// The target of one of its links, such as `cwd` or `ns/pid`.
    #[must_use]
    pub fn link(&self, file: &str) -> Option<PathBuf> {
        fs::read_link(self.path(file)).ok()
    }

    /// The links to its open files.
    #[must_use]
    pub fn descriptors(&self) -> Option<impl Iterator<Item = PathBuf> + use<>> {
        Some(fs::read_dir(self.path("fd")).ok()?.flatten().map(|entry| entry.path()))
    }

    /// Its `status`, which never blocks.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        self.text("status").map(Status)
    }

    /// Its `stat`, which blocks while the task closes files during `execve`.
    ///
    /// # Errors
    /// `NotFound` if the task has ended.
    pub fn stat(&self) -> io::Result<Stat> {
        Stat::parse(&read(&self.path("stat"))?).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Its resident memory.
    #[must_use]
    pub fn memory(&self) -> Option<Memory> {
        let statm = self.text("statm")?;
        let mut bytes = numbers(&statm).map(|pages| pages * rustix::param::page_size() as u64);
        Some(Memory { resident: bytes.nth(1)?, shared: bytes.next()? })
    }

    /// Its `uid_map` or `gid_map`.
    #[must_use]
    pub fn id_map(&self, file: &str) -> IdMap {
        IdMap(self.text(file).unwrap_or_default())
    }
}

/// Resident memory, in bytes.
pub struct Memory {
    /// All of it.
    pub resident: u64,
    /// The part that files back.
    pub shared: u64,
}

/// Some fields of a task's `stat`.
#[derive(Debug, PartialEq, Eq)]
pub struct Stat {
    /// The letter that `ps` shows, such as `R`, `S`, `D` or `Z`.
    pub state: char,
    /// The parent's id.
    pub parent: u32,
    /// The process group.
    pub group: u32,
    /// The user and system time, in clock ticks.
    pub ticks: u64,
    /// The number of threads.
    pub threads: u64,
    /// The resident memory, in pages.
    pub resident_pages: u64,
}

impl Stat {
    fn parse(stat: &str) -> Option<Self> {
        // The command name, in parentheses, may contain any byte. The state, field 3, follows it.
        let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        Some(Self {
            state: fields.first()?.chars().next()?,
            parent: field(4)? as u32,
            // It is -1 while the task is being removed.
            group: field(5).unwrap_or(0) as u32,
            ticks: field(14)? + field(15)?,
            threads: field(20)?,
            resident_pages: field(24)?,
        })
    }
}

/// Lines of the form `Name: value`.
pub struct Status(pub String);

impl Status {
    /// The value of a field, which is empty if the field is missing.
    #[must_use]
    pub fn field(&self, name: &str) -> &str {
        let mut values =
            self.0.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        values.next().unwrap_or_default().trim()
    }

    /// A set of signals or capabilities.
    #[must_use]
    pub fn mask(&self, name: &str) -> u64 {
        u64::from_str_radix(self.field(name), 16).unwrap_or_default()
    }

    /// The decimal numbers in a field.
    pub fn numbers(&self, name: &str) -> impl Iterator<Item = u64> {
        numbers(self.field(name))
    }

    /// An amount of memory.
    #[must_use]
    pub fn bytes(&self, name: &str) -> Option<u64> {
        Some(self.numbers(name).next()? << 10)
    }
}

/// The users or groups that a user namespace has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdMap(String);

impl IdMap {
    /// Whether another namespace has `id` of this process's namespace.
    #[must_use]
    pub fn contains(&self, id: u32) -> bool {
        self.0.lines().any(|line| match numbers(line).collect::<Vec<_>>()[..] {
            [_inside, first, count] => (first..first + count).contains(&u64::from(id)),
            _ => false,
        })
    }
}

/// The name of a task, which several files include, need not be UTF-8.
fn read(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

fn numbers(text: &str) -> impl Iterator<Item = u64> {
    text.split_whitespace().filter_map(|word| word.parse().ok())
}

fn numbered_entries(directory: &Path) -> io::Result<Vec<u32>> {
    let entries = fs::read_dir(directory)?.flatten();
    Ok(entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

/// Identifies this boot of the machine. The text ends with a line break.
#[must_use]
pub fn boot_id() -> Option<String> {
    text("sys/kernel/random/boot_id")
}

#[cfg(test)]
mod tests {
    use super::{IdMap, Stat};

    #[test]
    fn command_name_may_contain_anything() {
        let stat = "7 (a) Z ) S 5 6 6 0 -1 0 0 0 0 0 8 1 0 0 20 0 2 0 99 4096000 321 0";
        let expected =
            Stat { state: 'S', parent: 5, group: 6, ticks: 9, threads: 2, resident_pages: 321 };
        assert_eq!(Stat::parse(stat), Some(expected));
        assert_eq!(Stat::parse(""), None);
    }

    #[test]
    fn id_map_matches_outside_ids() {
        let map = IdMap("   0   1000   1\n   1 100000 65536\n".to_owned());
        assert!([1000, 100_000, 165_535].iter().all(|id| map.contains(*id)));
        assert!([0, 1001, 165_536].iter().all(|id| !map.contains(*id)));
    }
}

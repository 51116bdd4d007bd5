//! The workload with which Plumeria tests its own guarantees, and its check.
//!
//! Each mount creates, renames and removes files in its own directory. All mounts add records to one log
//! under a lock. They do not use `O_APPEND`, so a lock that fails makes one record overwrite another.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};

const STEPS: u64 = 60;
/// Syncs of the smaller sizes use the journal, and the others use the chains.
const FILE_BYTES: [usize; 5] = [100, 4096, 70_000, 300_000, 2_000_000];
const RECORD_BYTES: usize = 64;
/// At every such step, the file of the previous such step is removed.
const REMOVAL_PERIOD: u64 = 3;

/// A step of one mount.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    mount: u64,
    step: u64,
}

impl Item {
    fn path(self, root: &Path) -> PathBuf {
        root.join(format!("{}/{}", self.mount, self.step))
    }

    fn bytes(self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        SplitMix64::seed_from_u64(self.mount << 32 | self.step).fill_bytes(&mut bytes);
        bytes
    }

    fn content(self) -> Vec<u8> {
        self.bytes(FILE_BYTES[self.step as usize % FILE_BYTES.len()])
    }
}

pub(super) fn work(root: &Path, mount: u64, out: &mut impl Write) -> io::Result<()> {
    let sync = |path: &Path| File::open(path)?.sync_all();
    let dir = root.join(mount.to_string());
    fs::create_dir(&dir)?;
    let log = File::options().write(true).create(true).truncate(false).open(root.join("log"))?;
    sync(root)?;
    for step in 0..STEPS {
        let item = Item { mount, step };
        let new = dir.join("new");
        fs::write(&new, item.content())?;
        // The other half relies on the guarantee that a renamed file is whole.
        if step.is_multiple_of(2) {
            sync(&new)?;
        }
        fs::rename(&new, item.path(root))?;
        writeln!(out, "renamed {mount} {step}")?;
        sync(&item.path(root))?;
        sync(&dir)?;
        writeln!(out, "saved {mount} {step}")?;

        log.lock()?;
        let offset = log.metadata()?.len();
        log.write_all_at(&item.bytes(RECORD_BYTES), offset)?;
        log.sync_data()?;
        writeln!(out, "logged {mount} {step} {offset}")?;
        log.unlock()?;

        if let Some(old) =
            step.checked_sub(REMOVAL_PERIOD).filter(|it| it.is_multiple_of(REMOVAL_PERIOD))
        {
            writeln!(out, "removing {mount} {old}")?;
            fs::remove_file(Item { mount, step: old }.path(root))?;
            sync(&dir)?;
            writeln!(out, "removed {mount} {old}")?;
        }
    }
    Ok(())
}

/// Compares the files with the lines that [`work`] has `printed`.
pub(super) fn check(root: &Path, printed: &str) -> io::Result<()> {
    let read = |path: &Path| match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    };
    let log = read(&root.join("log"))?.unwrap_or_default();
    let mut last_words = BTreeMap::new();
    for line in printed.lines() {
        let (word, rest) = line.split_once(' ').unwrap_or_default();
        let numbers: Result<Vec<u64>, _> = rest.split(' ').map(str::parse).collect();
        match (word, numbers.as_deref()) {
            ("logged", Ok(&[mount, step, offset])) => {
                let record = Item { mount, step }.bytes(RECORD_BYTES);
                if !log.get(offset as usize..).is_some_and(|rest| rest.starts_with(&record)) {
                    return Err(io::Error::other(format!("a synced record is lost: {line}")));
                }
            }
            ("renamed" | "saved" | "removing" | "removed", Ok(&[mount, step])) => {
                last_words.insert(Item { mount, step }, word);
            }
            _ => return Err(io::Error::other(format!("unknown line: {line}"))),
        }
    }
    for item in (1..=2).flat_map(|mount| (0..STEPS).map(move |step| Item { mount, step })) {
        let problem = match (read(&item.path(root))?, last_words.get(&item).copied()) {
            (None, Some("saved")) => "a synced file is lost",
            (Some(_), Some("removed")) => "a removed file is back",
            (Some(bytes), _) if bytes != item.content() => "a file has wrong bytes",
            _ => continue,
        };
        return Err(io::Error::other(format!("{problem}: {}", item.path(root).display())));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_finds_each_kind_of_loss() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let mut printed = Vec::new();
        work(root, 2, &mut printed).unwrap();
        let printed = String::from_utf8(printed).unwrap();
        check(root, &printed).unwrap();
        let removed = Item { mount: 2, step: 0 }.content();
        let damages = [
            ("2/1", None, "file is lost"),
            ("2/1", Some(vec![0; 4096]), "wrong bytes"),
            ("1/5", Some(Vec::new()), "wrong bytes"),
            ("2/0", Some(removed), "is back"),
            ("log", Some(vec![0; 1 << 20]), "record is lost"),
            ("log", None, "record is lost"),
        ];
        fs::create_dir(root.join("1")).unwrap();
        for (name, damaged, problem) in damages {
            let path = root.join(name);
            let store = |bytes| match bytes {
                Some(bytes) => fs::write(&path, bytes).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            };
            let intact = fs::read(&path).ok();
            store(damaged);
            let error = check(root, &printed).unwrap_err().to_string();
            assert!(error.contains(problem), "{name}: {error}");
            store(intact);
        }
    }
}

//! Names the process that holds a lock, so that a later one on its machine can see that it has ended.

use std::{io, os::unix::fs::MetadataExt as _};

use ring::digest::{SHA256, digest};
use world::{
    Rng,
    procfs::{self, Task},
};

use crate::format::names::random;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Process {
    /// Equal for processes that can see each other: one boot, PID namespace and user.
    pub(super) machine: [u8; 8],
    pub(super) pid: u32,
}

impl Process {
    pub(super) fn current(rng: &dyn Rng) -> Self {
        Self::from_proc().unwrap_or_else(|| Self { machine: random(rng), pid: std::process::id() })
    }

    fn from_proc() -> Option<Self> {
        let pid = std::process::id();
        procfs::has_own_ids().then_some(())?;
        let boot = procfs::boot_id()?;
        let namespace = Task::own().link("ns/pid")?;
        let user = Task::own().directory().metadata().ok()?.uid();
        let hash = digest(&SHA256, format!("{boot} {} {user}", namespace.display()).as_bytes());
        Some(Self { machine: *hash.as_ref().first_chunk()?, pid })
    }

    /// Whether `observer`, which is the calling process, can tell that this one has ended.
    pub(super) fn has_ended(self, observer: Self) -> bool {
        if self.machine != observer.machine {
            return false;
        }
        match Task::of(self.pid).stat() {
            Ok(stat) => stat.state == 'Z',
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

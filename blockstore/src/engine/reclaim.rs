//! Returns the space of free slots to the host by punching holes, in the background.
//!
//! A slot becomes spare only after the commit that freed it is durable and no read uses it, so a
//! punch needs no sync and is safe at any crash. Slots are withdrawn from the allocator while they
//! are punched. Only slots that were not needed for a whole [`INTERVAL`] are punched, so steady
//! rewriting reuses slots without punching or preallocating. Single slots are punched only when the
//! host's space is scarce.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use parking_lot::Mutex;
use world::Time;

use super::{
    EngineCore,
    files::FILE_UNITS,
    slots::{Scope, Withdrawn},
};
use crate::disk::BLOCK;

const INTERVAL: Duration = Duration::from_secs(5);
/// Bytes that an extent file may occupy beyond its slots, for the host's own metadata.
const METADATA_ALLOWANCE: u64 = 256 << 10;

/// Schedules reclaim passes.
pub(super) struct Reclaimer {
    core: Arc<EngineCore>,
    next_pass: Time,
    /// Locked for the duration of a pass.
    progress: Arc<Mutex<Progress>>,
}

struct Progress {
    /// Extent files whose holes may still be allocated: after a start or a failed punch.
    unverified: BTreeSet<u32>,
    failure_logged: bool,
}

impl Reclaimer {
    pub(super) fn new(core: Arc<EngineCore>) -> Self {
        let progress =
            Progress { unverified: core.slots.lock().sparse_files(), failure_logged: false };
        let next_pass = if core.dir.can_punch { Time::ZERO } else { Time::NEVER };
        Self { core, next_pass, progress: Arc::new(Mutex::new(progress)) }
    }

    /// Runs a pass on this thread.
    pub(super) fn run_now(&self) {
        self.progress.lock().pass(&self.core);
    }

    /// The next pass, if one is due. A pass blocks on the disk.
    pub(super) fn due(&mut self) -> Option<impl FnOnce() + Send + use<>> {
        let now = self.core.world.clock.now();
        if now < self.next_pass || Arc::strong_count(&self.progress) > 1 {
            return None;
        }
        self.next_pass = now + INTERVAL;
        let (core, progress) = (Arc::clone(&self.core), Arc::clone(&self.progress));
        Some(move || progress.lock().pass(&core))
    }
}

impl Progress {
    fn pass(&mut self, core: &EngineCore) {
        let scope = if core.is_space_scarce() { Scope::All } else { Scope::Runs };
        let result = self.punch_surplus(core, scope).and_then(|()| self.verify_holes(core));
        // A failed punch loses no data. A full ext4 can refuse one, for example.
        if let Err(error) = &result
            && !self.failure_logged
        {
            let dir = &core.config.dir;
            tracing::warn!(?dir, %error, "cannot return free space to the host's disk; retrying");
        }
        self.failure_logged = result.is_err();
    }

    fn punch_surplus(&mut self, core: &EngineCore, scope: Scope) -> io::Result<()> {
        let mut surplus = core.slots.lock().take_surplus(scope);
        while core.is_running() {
            let punch = {
                let mut slots = core.slots.lock();
                let Some(punch) = slots.begin_punch_of_spare(surplus, scope) else { break };
                core.state.lock().slots = slots.counts();
                punch
            };
            surplus -= punch.count();
            if let Err(error) = core.punch(&punch) {
                self.unverified.insert(punch.file());
                return Err(error);
            }
        }
        Ok(())
    }

    /// Accounts for the space of each unverified file that occupies more than its slots: punches the
    /// free runs, and makes the fragments spare.
    fn verify_holes(&mut self, core: &EngineCore) -> io::Result<()> {
        while let Some(&file) = self.unverified.last()
            && core.is_running()
        {
            let units = file * FILE_UNITS..(file + 1) * FILE_UNITS;
            let has_allocated_holes = || {
                let slots = core.slots.lock().allocated_in(units.clone());
                core.files.allocated(file.into()).map(|it| it > slots * BLOCK + METADATA_ALLOWANCE)
            };
            let each_unit = || units.clone().take_while(|_| core.is_running());
            let scope = if core.is_space_scarce() { Scope::All } else { Scope::Runs };
            if has_allocated_holes()? {
                for unit in each_unit() {
                    let punch = core.slots.lock().begin_punch_of_holes(unit, scope);
                    punch.map_or(Ok(()), |punch| core.punch(&punch))?;
                }
            }
            if scope == Scope::Runs && has_allocated_holes()? {
                for unit in each_unit() {
                    core.restore_fragments(unit)?;
                }
            }
            self.unverified.remove(&file);
        }
        Ok(())
    }
}

impl EngineCore {
    fn is_running(&self) -> bool {
        self.state.lock().stopped.is_none()
    }

    /// Holds no lock while the disk works.
    fn punch(&self, punch: &Withdrawn) -> io::Result<()> {
        let result = punch.ranges().try_for_each(|slots| self.files.punch(slots));
        self.slots.lock().end_punch(punch);
        result
    }

    /// Makes the free slots of `unit` spare that are in no run. Holds no lock while the disk works.
    fn restore_fragments(&self, unit: u32) -> io::Result<()> {
        let Some(withdrawn) = self.slots.lock().begin_restore_of_fragments(unit) else {
            return Ok(());
        };
        let result = withdrawn.ranges().try_for_each(|slots| self.files.allocate(slots));
        let mut slots = self.slots.lock();
        match result {
            Ok(()) => slots.end_restore(&withdrawn),
            Err(_) => slots.end_punch(&withdrawn),
        }
        self.state.lock().slots = slots.counts();
        result
    }
}

//! The schedule and the results of one server's scrubs, as a pure state machine. The JSON form is
//! stored and travels between releases, so fields may only be added.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    disk::{Offset, PAGE},
    server::{Batch, Defect},
};

/// A pass lists at most this many blocks of each kind of defect.
const MAX_LISTED_BLOCKS: usize = 10_000;

/// A request to a scrubber.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Command {
    /// Changes nothing.
    Status,
    /// Starts a pass at the full rate, in place of a scheduled one. A requested pass continues.
    Start,
    /// Ends the running pass without a result.
    Cancel,
}

/// A block that a scrub could not repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DamagedBlock {
    /// The volume.
    pub volume: u64,
    /// The block's first byte.
    pub offset: u64,
    /// Bit i: page i is affected.
    pub pages: u16,
}

impl DamagedBlock {
    /// The first byte of each affected page.
    pub fn page_offsets(self) -> impl Iterator<Item = Offset> {
        let pages = (0..16).filter(move |page| self.pages >> page & 1 == 1);
        pages.map(move |page: u64| Offset(self.offset.saturating_add(page * PAGE)))
    }
}

/// One pass over all of a server's data. Times are in seconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pass {
    /// Counts the server's passes.
    pub number: u64,
    /// Whether a command started the pass, and not the schedule.
    pub is_requested: bool,
    /// When the pass began.
    pub started: u64,
    /// When the pass ended.
    pub finished: Option<u64>,
    /// The chunks whose hashes are below this one are done.
    pub cursor: u64,
    /// The blocks that were verified. A chunk counts again after an interruption.
    pub blocks: u64,
    /// The data in those blocks.
    pub bytes: u64,
    /// The blocks that were damaged or outdated, and were replaced.
    pub repaired_blocks: u64,
    /// The blocks with a page that no running replica has intact.
    pub lost_blocks: u64,
    /// The first 10,000 of those blocks.
    pub lost: Vec<DamagedBlock>,
    /// The first 10,000 blocks that this server lacks and that a minority of the replicas has.
    pub conflicts: Vec<DamagedBlock>,
    /// The groups that were not verified, because their chains did not serve, or not with this server.
    pub skipped_groups: u64,
}

impl Pass {
    pub(super) fn add(&mut self, batch: &Batch) {
        self.blocks = self.blocks.saturating_add(batch.blocks);
        self.bytes = self.bytes.saturating_add(batch.bytes);
        for (block, defect) in &batch.defects {
            let (list, pages) = match defect {
                Defect::Repaired => {
                    self.repaired_blocks = self.repaired_blocks.saturating_add(1);
                    continue;
                }
                Defect::Lost(pages) => (&mut self.lost, *pages),
                Defect::Conflict => (&mut self.conflicts, u16::MAX),
            };
            let found = DamagedBlock { volume: block.volume.0, offset: block.start(), pages };
            if list.contains(&found) {
                continue;
            }
            if list.len() < MAX_LISTED_BLOCKS {
                list.push(found);
            }
            self.lost_blocks =
                self.lost_blocks.saturating_add((*defect != Defect::Conflict).into());
        }
    }
}

/// The state of a server's scrubbing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The number of passes that were started.
    pub passes: u64,
    /// When the current period began: at the latest pass, or else at the server's first start.
    pub period_start: Option<u64>,
    /// The pass in progress.
    pub running: Option<Pass>,
    /// The latest pass that reached the end.
    pub last: Option<Pass>,
    /// In a reply, the number of blocks on the server's disk.
    pub stored_blocks: u64,
}

impl Status {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// The blocks without an intact copy, according to the last or the running pass.
    pub(super) fn lost_blocks(&self) -> u64 {
        self.running.iter().chain(&self.last).map(|pass| pass.lost_blocks).max().unwrap_or(0)
    }

    /// Returns whether the command started or ended a pass.
    pub(super) fn execute(&mut self, command: Command, now: u64) -> bool {
        match command {
            Command::Start if !self.running.as_ref().is_some_and(|pass| pass.is_requested) => {
                self.start(true, now);
                true
            }
            Command::Start | Command::Status => false,
            Command::Cancel => self.running.take().is_some(),
        }
    }

    /// Starts a pass if a period has ended. Returns whether the status has changed.
    pub(super) fn start_if_due(&mut self, period: Duration, now: u64) -> bool {
        // A start in the future stems from a wrong clock, and must not put scrubbing off.
        let Some(start) = self.period_start.filter(|start| *start <= now) else {
            self.period_start = Some(now);
            return true;
        };
        let is_due = self.running.is_none() && !period.is_zero() && now - start >= period.as_secs();
        if is_due {
            self.start(false, now);
        }
        is_due
    }

    fn start(&mut self, is_requested: bool, now: u64) {
        (self.passes, self.period_start) = (self.passes.wrapping_add(1), Some(now));
        self.running =
            Some(Pass { number: self.passes, is_requested, started: now, ..Pass::default() });
    }

    /// Ends pass `number`, if that is still running, and returns it.
    pub(super) fn finish(&mut self, number: u64, now: u64) -> Option<&Pass> {
        let pass = self.running.take_if(|pass| pass.number == number)?;
        Some(self.last.insert(Pass { finished: Some(now), ..pass }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(status: &Status) -> Option<(u64, bool)> {
        status.running.as_ref().map(|pass| (pass.number, pass.is_requested))
    }

    #[test]
    fn passes_start_once_per_period() {
        let (mut status, period) = (Status::default(), Duration::from_secs(100));
        for (now, expected) in [(1000, None), (1099, None), (1100, Some((1, false)))] {
            status.start_if_due(period, now);
            assert_eq!(running(&status), expected, "at {now}");
        }
        assert!(!status.start_if_due(period, 1250), "a pass that takes too long is restarted");
        status.finish(1, 1260).unwrap();
        assert!(!status.start_if_due(Duration::ZERO, 1260));
        // The clock is set back.
        status.start_if_due(period, 10);
        status.start_if_due(period, 110);
        assert_eq!(running(&status), Some((2, false)));
    }

    #[test]
    fn request_replaces_a_scheduled_pass_and_joins_a_requested_one() {
        let mut status = Status { period_start: Some(0), ..Status::default() };
        status.start_if_due(Duration::from_secs(1), 5);
        assert!(status.execute(Command::Start, 6) && !status.execute(Command::Start, 7));
        assert_eq!((running(&status), status.finish(1, 8)), (Some((2, true)), None));
        assert!(status.execute(Command::Cancel, 9));
        assert_eq!((running(&status), status.finish(2, 10)), (None, None));
    }
}

//! What a recovery has found so far. The record outlives a crash of the command, because the
//! evidence does not: new chains replace the old ones, and replayed journals are cleared.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use blockstore::{
    Fence, Offset,
    ids::{BlockId, GroupBits, ServerId, Volume},
    map::JournalLoss,
    rebuild::{Doubt, Plan},
};
use client::failure::{Kind, OrFail as _, Outcome};
use fs::salvage::Journals;
use replica::Generation;
use serde::{Deserialize, Serialize};
use world::World;

use crate::role::generation::UNFINISHED_RECOVERY;

/// Why a file is reported. Later variants are worse.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Label {
    /// A journal had changes of the file.
    Replayed,
    /// A missing block server may have newer data.
    Unconfirmed,
    /// Its replicas differed.
    Merged,
    /// A journal had changes that were not applied.
    Undecided,
    /// Only an outdated replica remained.
    Stale,
    /// Its metadata is unreadable or inconsistent.
    Damaged,
    /// No replica of a part remained.
    Lost,
}

impl Label {
    /// The label's name, and what it means for a file.
    pub const fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Replayed => {
                ("replayed", "a mount was changing it; changes after the last fsync may be missing")
            }
            Self::Unconfirmed => (
                "unconfirmed",
                "current, unless a missing block server kept serving after the others lost contact",
            ),
            Self::Merged => {
                ("merged", "its replicas differed and were merged; holes may show old data")
            }
            Self::Undecided => {
                ("undecided", "a journal had changes that could not be applied safely")
            }
            Self::Stale => {
                ("stale", "only an outdated replica remained; it may have old data or zeros")
            }
            Self::Damaged => ("damaged", "its metadata is unreadable or inconsistent"),
            Self::Lost => ("lost", "no replica of a part remained; that part reads as zeros"),
        }
    }

    /// Whether there is evidence that the file may be wrong.
    pub fn is_damage(self) -> bool {
        self > Self::Unconfirmed
    }
}

impl From<Doubt> for Label {
    fn from(doubt: Doubt) -> Self {
        match doubt {
            Doubt::Unconfirmed => Self::Unconfirmed,
            Doubt::Merged => Self::Merged,
            Doubt::Stale => Self::Stale,
            Doubt::Lost => Self::Lost,
        }
    }
}

/// A journal that had records.
#[derive(Clone, Serialize, Deserialize)]
pub struct JournalRow {
    /// The volume's name.
    pub volume: String,
    /// The journal's slot.
    pub slot: u32,
    /// The session that wrote it.
    pub session: u64,
    /// The number of records.
    pub records: usize,
    /// Why it was not replayed.
    pub error: Option<String>,
}

/// A journal that was replayed without a read quorum of its replicas.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LossRow {
    volume: String,
    session: u64,
    /// The block servers whose replicas were missing.
    servers: Vec<u64>,
}

impl LossRow {
    pub(super) fn new(loss: &JournalLoss) -> Self {
        let servers = loss.servers.iter().map(|server| server.0).collect();
        Self { volume: loss.volume.clone(), session: loss.session.0, servers }
    }

    pub(super) fn loss(&self) -> JournalLoss {
        let servers = self.servers.iter().copied().map(ServerId).collect();
        JournalLoss::new(Fence(self.session), self.volume.clone(), servers)
    }
}

/// The doubtful groups of one attempt.
#[derive(Serialize, Deserialize)]
struct Doubts {
    /// Log2 of the number of groups.
    bits: u8,
    groups: BTreeMap<u32, Label>,
}

/// The contents of `record.json`.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// The generation of the last attempt; zero before the first.
    pub(super) generation: u32,
    /// The block servers that an attempt has left out. The others have since changed without them.
    pub(super) without: BTreeSet<u64>,
    doubts: Vec<Doubts>,
    pub(super) journals: Vec<JournalRow>,
    #[serde(default)]
    pub(super) journal_losses: Vec<LossRow>,
    /// For each volume's name, the inodes that its journals had changes of.
    pub(super) inodes: BTreeMap<String, BTreeMap<u64, Label>>,
}

fn file(dir: &Path) -> PathBuf {
    dir.join(UNFINISHED_RECOVERY).join("record.json")
}

impl Record {
    /// The record of the unfinished recovery in the coordinator's directory `dir`, or an empty one.
    pub(super) fn load(world: &World, dir: &Path) -> Outcome<Self> {
        let file = file(dir);
        if !world.disk.exists(&file) {
            return Ok(Self::default());
        }
        let cannot =
            || format!("cannot read {}, the record of an interrupted recovery", file.display());
        let bytes = world.disk.read(&file).or_fail(Kind::Failed, cannot)?;
        serde_json::from_slice(&bytes).or_fail(Kind::Failed, cannot)
    }

    pub(super) fn store(&self, world: &World, dir: &Path) -> Outcome {
        let file = file(dir);
        let cannot = || format!("cannot write {}", file.display());
        let bytes = serde_json::to_vec(self).or_fail(Kind::Failed, cannot)?;
        world.disk.replace(&file, &bytes).or_fail(Kind::Failed, cannot)
    }

    /// Adds an attempt.
    pub(super) fn begin(&mut self, generation: Generation, plan: &Plan) {
        self.generation = generation.0;
        let groups = plan.doubts.iter().map(|(group, doubt)| (group.0, Label::from(*doubt)));
        self.doubts.push(Doubts { bits: plan.bits.0, groups: groups.collect() });
    }

    pub(super) fn add_journals(&mut self, volume: &str, found: &Journals) {
        for journal in &found.journals {
            let (slot, session) = (journal.slot, journal.session.0);
            let row = JournalRow {
                volume: volume.to_owned(),
                slot,
                session,
                records: journal.records,
                error: journal.error.clone(),
            };
            self.journals.retain(|old| (&*old.volume, old.slot) != (volume, slot));
            self.journals.push(row);
        }
        let inodes = self.inodes.entry(volume.to_owned()).or_default();
        for ino in &found.replayed {
            inodes.entry(ino.0).or_insert(Label::Replayed);
        }
        inodes.extend(found.undecided.iter().map(|ino| (ino.0, Label::Undecided)));
    }

    /// The worst doubt of any attempt about any group.
    pub(super) fn worst_doubt(&self) -> Option<Label> {
        self.doubts.iter().flat_map(|doubts| doubts.groups.values().copied()).max()
    }

    /// The worst doubt of any attempt about the data at `at` in `volume`.
    pub(super) fn doubt_at(&self, volume: Volume, at: Offset) -> Option<Label> {
        let hash = BlockId::containing(volume, at.0).hash();
        let of_attempt = |doubts: &Doubts| {
            let bits = GroupBits(doubts.bits).min(GroupBits::MAX);
            doubts.groups.get(&bits.of_hash(hash).0).copied()
        };
        self.doubts.iter().filter_map(of_attempt).max()
    }
}

//! A block server's record of its chains, from which a lost volume map can be rebuilt.
//!
//! The record is text, on disk and on the wire:
//!
//! ```text
//! bits 7
//! snapshots 0803102a...
//! sessions 20000000000000
//! seen 5e1f0c2a9b3d4e77 versions 3 41
//! chain 12 version 5 synced 11:serving 13:serving 14:spare
//! ```

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};

use crate::{
    ids::{ChainVersion, Group, GroupBits, ServerId},
    protocol::chains::{Chain, MapUpdate, ReplicaState},
    snapshot::Catalog,
};

/// The number of epochs that a record keeps.
const MAX_EPOCHS: usize = 64;
/// A record has the fence watermark rounded down to a multiple of this, so that it rarely changes.
const SESSION_STEP: u64 = 10_000_000_000_000;
/// The name of each replica state. `None` is a spare.
const STATES: [(&str, Option<ReplicaState>); 5] = [
    ("serving", Some(ReplicaState::Serving)),
    ("stale", Some(ReplicaState::Stale)),
    ("syncing", Some(ReplicaState::Syncing)),
    ("leaving", Some(ReplicaState::Leaving)),
    ("spare", None),
];

/// One version of a chain, without addresses and incarnations.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RecordedChain {
    pub(crate) version: ChainVersion,
    /// The resync of this version has finished.
    pub(crate) in_sync: bool,
    /// The members with their states, and the spares.
    pub(crate) replicas: BTreeMap<ServerId, Option<ReplicaState>>,
}

impl From<&Chain> for RecordedChain {
    fn from(chain: &Chain) -> Self {
        let spares = chain.spare.iter().map(|server| (*server, None));
        let members = chain.members.iter().map(|member| (member.server, Some(member.standing)));
        let replicas = spares.chain(members).collect();
        Self { version: chain.version, in_sync: chain.equal, replicas }
    }
}

/// The newest known version of every chain that a server belongs or belonged to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ChainRecord {
    /// Log2 of the number of groups.
    pub(crate) bits: u8,
    pub(crate) chains: BTreeMap<Group, RecordedChain>,
    /// The lowest and the highest version of the map that the server has received from each epoch.
    pub(crate) epochs: BTreeMap<u64, (u64, u64)>,
    pub(crate) catalog: Arc<Catalog>,
    /// The highest fence watermark, rounded down.
    sessions: u64,
}

impl ChainRecord {
    /// Adds the chains of `update`. Returns whether the record changed.
    pub(crate) fn apply(&mut self, update: &MapUpdate) -> bool {
        let mut changed = update.bits.0 != self.bits;
        if changed {
            // A split changes every chain, so the update lists all of them.
            self.bits = update.bits.0;
            self.chains.clear();
        }
        for chain in &update.chains {
            let new = RecordedChain::from(chain);
            if self.chains.get(&chain.group) != Some(&new) {
                self.chains.insert(chain.group, new);
                changed = true;
            }
        }
        let below = update.bygone.as_ref().map_or(0, |watermark| watermark.below);
        let sessions = self.sessions.max(below - below % SESSION_STEP);
        changed | (std::mem::replace(&mut self.sessions, sessions) != sessions)
    }

    /// Whether `server` has the only complete copy of some group.
    pub(crate) fn has_only_copy(&self, server: ServerId) -> bool {
        self.chains.values().any(|chain| {
            let mut complete = chain.replicas.clone();
            complete.retain(|_, state| !matches!(state, None | Some(ReplicaState::Syncing)));
            complete.into_keys().eq([server])
        })
    }

    /// Exceeds every session id that the cluster has issued. One step covers the rounding, and
    /// another one the delay of the watermark.
    pub(crate) const fn session_bound(&self) -> u64 {
        self.sessions.saturating_add(2 * SESSION_STEP)
    }

    /// Notes that `epoch` has produced `version` of the map.
    pub(crate) fn note_version(&mut self, epoch: u64, version: u64) {
        let (first, last) = self.epochs.entry(epoch).or_insert((version, version));
        (*first, *last) = (version.min(*first), version.max(*last));
        if self.epochs.len() > MAX_EPOCHS {
            let oldest = self.epochs.values().min().copied();
            self.epochs.retain(|_, versions| Some(*versions) != oldest);
        }
    }

    /// Whether the records attribute one version of the map to different epochs. One of the servers
    /// has then followed an old copy of the map, and their chain versions cannot be compared.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        self.epochs.iter().any(|(epoch, own)| {
            let overlaps = |versions: &(u64, u64)| own.0 <= versions.1 && versions.0 <= own.1;
            other.epochs.iter().any(|(other, versions)| other != epoch && overlaps(versions))
        })
    }

    /// The chain of the group that contains `hash`.
    pub(crate) fn chain_at(&self, hash: u64) -> Option<&RecordedChain> {
        self.chains.get(&GroupBits(self.bits).of_hash(hash))
    }

    pub(crate) fn encode(&self) -> String {
        let mut text = format!("bits {}\n", self.bits);
        // Writing to a string cannot fail.
        if self.catalog.revision() > 0 {
            let _ = writeln!(text, "snapshots {}", self.catalog.to_text());
        }
        if self.sessions > 0 {
            let _ = writeln!(text, "sessions {}", self.sessions);
        }
        for (epoch, (first, last)) in &self.epochs {
            let _ = writeln!(text, "seen {epoch:016x} versions {first} {last}");
        }
        for (group, chain) in &self.chains {
            let sync = if chain.in_sync { "synced" } else { "unsynced" };
            let _ = write!(text, "chain {} version {} {sync}", group.0, chain.version.0);
            for (server, state) in &chain.replicas {
                let name = STATES.iter().find(|(_, listed)| listed == state);
                let _ = write!(text, " {server}:{}", name.map_or("", |(name, _)| name));
            }
            text.push('\n');
        }
        text
    }

    /// Returns `None` if `text` is not a valid record.
    pub(crate) fn decode(text: &str) -> Option<Self> {
        let mut lines = text.lines().peekable();
        let bits: u8 = lines.next()?.strip_prefix("bits ")?.parse().ok()?;
        let catalog = match lines.next_if(|line| line.starts_with("snapshots ")) {
            Some(line) => Arc::new(Catalog::from_text(line.strip_prefix("snapshots ")?)?),
            None => Arc::default(),
        };
        let sessions = match lines.next_if(|line| line.starts_with("sessions ")) {
            Some(line) => line.strip_prefix("sessions ")?.parse().ok()?,
            None => 0,
        };
        let (epochs, chains): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with("seen "));
        let epochs = epochs.into_iter().map(decode_epoch).collect::<Option<BTreeMap<_, _>>>()?;
        let chains: BTreeMap<_, _> = chains.into_iter().map(decode_chain).collect::<Option<_>>()?;
        let is_valid = bits <= GroupBits::MAX.0
            && epochs.len() <= MAX_EPOCHS
            && chains.keys().all(|group| group.0 < GroupBits(bits).groups());
        is_valid.then_some(Self { bits, chains, epochs, catalog, sessions })
    }
}

fn decode_epoch(line: &str) -> Option<(u64, (u64, u64))> {
    let words: Vec<&str> = line.split(' ').collect();
    let ["seen", epoch, "versions", first, last] = words[..] else { return None };
    Some((u64::from_str_radix(epoch, 16).ok()?, (first.parse().ok()?, last.parse().ok()?)))
}

fn decode_chain(line: &str) -> Option<(Group, RecordedChain)> {
    let words: Vec<&str> = line.split(' ').collect();
    let ["chain", group, "version", version, sync @ ("synced" | "unsynced"), replicas @ ..] =
        &words[..]
    else {
        return None;
    };
    let replica = |word: &&str| {
        let (server, name) = word.split_once(':')?;
        let (_, state) = STATES.iter().find(|(listed, _)| *listed == name)?;
        Some((ServerId(server.parse().ok()?), *state))
    };
    let chain = RecordedChain {
        version: ChainVersion(version.parse().ok()?),
        in_sync: *sync == "synced",
        replicas: replicas.iter().map(replica).collect::<Option<_>>()?,
    };
    Some((Group(group.parse().ok()?), chain))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::chains::{FenceWatermark, KnownVersions};

    #[test]
    fn record_bounds_the_session_ids() {
        let mut record = ChainRecord::default();
        let mut apply = |below| {
            let bygone = Some(FenceWatermark { below, ..FenceWatermark::default() });
            let (known, bits) = (KnownVersions::default(), GroupBits(0));
            let update = MapUpdate { known, bits, chains: Vec::new(), fenced: Vec::new(), bygone };
            let has_changed = record.apply(&update);
            assert!(ChainRecord::decode(&record.encode()).unwrap().session_bound() > below);
            has_changed
        };
        let ten_years = 12_600_000_000_000_000;
        assert_eq!([5, ten_years, ten_years + 10_000_000].map(&mut apply), [false, true, false]);
    }

    #[test]
    fn record_round_trips_and_rejects_bad_text() {
        let text = "bits 2\nseen 00000000000000ab versions 3 9\n\
                    chain 0 version 9 unsynced 1:serving 2:stale 3:syncing\n\
                    chain 3 version 5 synced 1:leaving 4:spare\n";
        assert_eq!(ChainRecord::decode(text).unwrap().encode(), text);
        for bad in ["", "bits 99\n", "bits 1\nchain 2 version 1 synced\n", "bits 1\nchain 0\n"] {
            assert_eq!(ChainRecord::decode(bad), None, "{bad:?}");
        }
    }
}

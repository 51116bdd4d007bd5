//! Who holds which bytes of one file. The lock service keeps one for each file, and so may a client for a file that
//! nobody else can claim. Whoever waits is not known here.

use std::collections::BTreeMap;

use super::{LockRequest, Conflict, ByteRange};
use crate::protocol::name::Mode;

/// What one claimant holds from a byte on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Entry {
    last: u64,
    mode: Mode,
    process: u32,
}

/// What each of `W` holds of a file. Nobody's exclusive bytes are another's, too, if every claim was asked for with
/// [`FileLocks::in_the_way`] before.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileLocks<W>(BTreeMap<(W, u64), Entry>);

impl<W> Default for FileLocks<W> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<W: Copy + Ord> FileLocks<W> {
    /// What of others keeps `who` from having a claim.
    pub fn conflicts(&self, who: W, claim: &LockRequest) -> impl Iterator<Item = (W, Conflict)> {
        let (stretch, mode) = (claim.stretch, claim.mode);
        self.iter().filter(move |(holder, held)| {
            let conflict = |mode| mode == Mode::Exclusive || held.mode == Mode::Exclusive;
            *holder != who && held.stretch.overlaps(stretch) && mode.is_some_and(conflict)
        })
    }

    /// Makes what `who` holds of the claim's bytes what it says. Whether others may profit.
    pub fn set(&mut self, who: W, claim: &LockRequest) -> bool {
        let (first, last) = (claim.stretch.first(), claim.stretch.last());
        let own: Vec<(u64, Entry)> = self
            .0
            .range((who, 0)..=(who, last))
            .filter(|(_, part)| part.last >= first)
            .map(|(&(_, from), part)| (from, *part))
            .collect();
        let mut freed = false;
        for (from, part) in own {
            self.0.remove(&(who, from));
            if from < first {
                self.0.insert((who, from), Entry { last: first - 1, ..part });
            }
            if part.last > last {
                self.0.insert((who, last + 1), part);
            }
            freed |= claim.mode.is_none_or(|mode| mode < part.mode);
        }
        if let Some(mode) = claim.mode {
            self.0.insert((who, first), Entry { last, mode, process: claim.process });
            self.join(who, first, last);
        }
        freed
    }

    /// Joins what is held alike at both ends of a part.
    fn join(&mut self, who: W, first: u64, last: u64) {
        let before = self.0.range((who, 0)..(who, first)).next_back();
        let before = before.map(|(&(_, from), part)| (from, *part));
        if let Some((from, part)) = before
            && let Some(mine) = self.0.get(&(who, first)).copied()
            && part.last.checked_add(1) == Some(first)
            && part.mode == mine.mode
        {
            self.0.remove(&(who, first));
            self.0.insert((who, from), mine);
        }
        let Some(next) = last.checked_add(1) else { return };
        let behind = self.0.get(&(who, next)).copied();
        let mine = self.0.range_mut((who, 0)..=(who, last)).next_back();
        if let (Some(behind), Some((_, mine))) = (behind, mine)
            && behind.mode == mine.mode
        {
            mine.last = behind.last;
            self.0.remove(&(who, next));
        }
    }

    /// Takes away what others than those of `keep` hold.
    pub fn retain(&mut self, keep: impl Fn(W) -> bool) {
        self.0.retain(|(who, _), _| keep(*who));
    }

    /// All that is held, by holder.
    pub fn iter(&self) -> impl Iterator<Item = (W, Conflict)> {
        self.0.iter().filter_map(|(&(who, first), part)| {
            let stretch = ByteRange::new(first, part.last)?;
            Some((who, Conflict { stretch, mode: part.mode, process: part.process }))
        })
    }

    /// How many parts are held.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether nobody holds anything.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

//! Adding up numbers by key while they come: open-addressing tables with fixed hashes. The standard map is slower and
//! begins each run with another seed. Most keys are short words: they lie in their slots, where one look finds key
//! and count together. What is counted is not known here.

use crate::error::Error;

/// A hash that is the same in every process: it also chooses the partition of a key.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;
    let mut state = (bytes.len() as u64).wrapping_mul(MULTIPLIER);
    let mut chunks = bytes.chunks_exact(8);
    for chunk in &mut chunks {
        let mut eight = [0; 8];
        eight.copy_from_slice(chunk);
        state = mix(state, u64::from_le_bytes(eight));
    }
    let rest = chunks.remainder();
    if !rest.is_empty() {
        let mut last = 0_u64;
        for byte in rest {
            last = last << 8 | u64::from(*byte);
        }
        state = mix(state, last);
    }
    state ^ state >> 32
}

fn mix(state: u64, word: u64) -> u64 {
    let product = u128::from(state ^ word ^ 0xA076_1D64_78BD_642F)
        * u128::from(0xE703_7ED1_A0B4_28DB_u64 ^ word.rotate_left(29));
    (product as u64) ^ ((product >> 64) as u64) ^ state.rotate_left(17)
}

/// The partition of a key with hash `hash`. The table uses the low bits; this uses the high ones.
pub(crate) fn partition(hash: u64, partitions: u32) -> u32 {
    ((u128::from(hash) * u128::from(partitions)) >> 64) as u32
}

/// A short key as two numbers. The last byte is its length and one more; all 0: there is none.
type Packed = [u64; 2];

/// A key of up to 15 bytes, as most words are, with its count.
#[derive(Clone, Copy)]
struct Short {
    key: [[u8; 8]; 2],
    count: u64,
}

const NONE: Short = Short { key: [[0; 8]; 2], count: 0 };

/// Short keys that are looked up at once: the memory is then asked for all of their slots before it answers for the first.
const ABREAST: usize = 32;

/// A short key as numbers.
#[inline]
fn pack(key: &[u8]) -> Option<Packed> {
    let length = key.len();
    let four = |four: &[u8; 4]| u64::from(u32::from_le_bytes(*four));
    let one = |at: usize| u64::from(key[at]) << (at * 8);
    let mark = (length as u64 + 1) << 56;
    if let (Some(first), Some(last)) = (key.first_chunk(), key.last_chunk()) {
        // Of the last eight bytes those that are not among the first.
        let rest = (length <= 15).then(|| u64::from_le_bytes(*last) >> ((15 - length) * 8) >> 8)?;
        return Some([u64::from_le_bytes(*first), rest | mark]);
    }
    // What is read twice is the same in both places.
    let packed = match (key.first_chunk(), key.last_chunk()) {
        (Some(first), Some(last)) => four(first) | four(last) << ((length - 4) * 8),
        _ if length > 0 => one(0) | one(length / 2) | one(length - 1),
        _ => 0,
    };
    Some([packed, mark])
}

impl Short {
    fn new([first, second]: Packed, count: u64) -> Self {
        Self { key: [first.to_le_bytes(), second.to_le_bytes()], count }
    }

    #[inline]
    fn packed(&self) -> Packed {
        self.key.map(u64::from_le_bytes)
    }

    fn is_free(&self) -> bool {
        self.key[1][7] == 0
    }

    fn key(&self) -> &[u8] {
        &self.key.as_flattened()[..usize::from(self.key[1][7]) - 1]
    }
}

/// Where the search for a short key begins.
#[inline]
fn spread([first, second]: Packed) -> usize {
    let product =
        u128::from(first ^ 0x9E37_79B9_7F4A_7C15) * u128::from(second ^ 0xE703_7ED1_A0B4_28DB);
    (product as u64 ^ (product >> 64) as u64) as usize
}

/// A longer one.
#[derive(Clone, Copy)]
struct Slot {
    hash: u64,
    count: u64,
    /// Where the key lies; [`FREE`]: nowhere.
    at: u32,
    length: u32,
}

const FREE: u32 = u32::MAX;
const EMPTY: Slot = Slot { hash: 0, count: 0, at: FREE, length: 0 };

/// Keys, each with the sum of what was added.
#[derive(Clone)]
pub(crate) struct Tally {
    /// Short keys that are not in the table yet, and how many.
    waiting: [(Packed, u64); ABREAST],
    wait: usize,
    short: Vec<Short>,
    used_short: usize,
    slots: Vec<Slot>,
    used: usize,
    keys: Vec<u8>,
}

/// One key with its sum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Counted<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) count: u64,
}

impl Default for Tally {
    fn default() -> Self {
        Self {
            waiting: [([0; 2], 0); ABREAST],
            wait: 0,
            short: vec![NONE; 1 << 12],
            used_short: 0,
            slots: vec![EMPTY; 1 << 10],
            used: 0,
            keys: Vec::new(),
        }
    }
}

impl Tally {
    /// Adds `amount` to what `key` has. Keys may take up to 4 GiB, less one byte: see [`Tally::bytes`].
    #[inline(always)]
    pub(crate) fn add(&mut self, key: &[u8], amount: u64) {
        match pack(key) {
            Some(packed) => {
                self.waiting[self.wait] = (packed, amount);
                self.wait += 1;
                if self.wait == ABREAST {
                    self.settle();
                }
            }
            None => self.add_long(key, amount),
        }
    }

    /// Puts what waits into the table.
    fn settle(&mut self) {
        let mask = self.short.len() - 1;
        let mut seen = [(0, [0; 2]); ABREAST];
        for (seen, (key, _)) in seen.iter_mut().zip(&self.waiting) {
            let at = spread(*key) & mask;
            *seen = (at, self.short[at].packed());
        }
        let (waiting, count) = (self.waiting, std::mem::take(&mut self.wait));
        for ((key, amount), (at, found)) in waiting.into_iter().zip(seen).take(count) {
            // The table may have grown meanwhile.
            match self.short.get_mut(at) {
                Some(slot) if found == key && slot.packed() == key => {
                    slot.count = slot.count.saturating_add(amount);
                }
                _ => self.add_short(key, amount),
            }
        }
    }

    /// Adds a key; tells whether it is new.
    pub(crate) fn is_new(&mut self, key: &[u8]) -> bool {
        let before = self.used + self.used_short;
        match pack(key) {
            Some(packed) => self.add_short(packed, 1),
            None => self.add_long(key, 1),
        }
        self.used + self.used_short > before
    }

    fn add_short(&mut self, key: Packed, amount: u64) {
        let mask = self.short.len() - 1;
        let mut at = spread(key) & mask;
        loop {
            let slot = &mut self.short[at];
            if slot.packed() == key {
                slot.count = slot.count.saturating_add(amount);
                return;
            }
            if slot.is_free() {
                break;
            }
            at = (at + 1) & mask;
        }
        self.short[at] = Short::new(key, amount);
        self.used_short += 1;
        // Neighbours lie in one line of the processor's cache: a table may be rather full.
        if self.used_short * 4 > self.short.len() * 3 {
            self.grow_short();
        }
    }

    fn grow_short(&mut self) {
        let mut short = vec![NONE; self.short.len() * 2];
        let mask = short.len() - 1;
        for slot in self.short.iter().filter(|slot| !slot.is_free()) {
            let mut at = spread(slot.packed()) & mask;
            while !short[at].is_free() {
                at = (at + 1) & mask;
            }
            short[at] = *slot;
        }
        self.short = short;
    }

    fn add_long(&mut self, key: &[u8], amount: u64) {
        let hash = hash(key);
        let mask = self.slots.len() - 1;
        let mut at = hash as usize & mask;
        loop {
            let slot = &mut self.slots[at];
            if slot.at == FREE {
                break;
            }
            if slot.hash == hash && slot.length as usize == key.len() {
                let from = slot.at as usize;
                if &self.keys[from..from + key.len()] == key {
                    slot.count = slot.count.saturating_add(amount);
                    return;
                }
            }
            at = (at + 1) & mask;
        }
        self.slots[at] =
            Slot { hash, count: amount, at: self.keys.len() as u32, length: key.len() as u32 };
        self.keys.extend_from_slice(key);
        self.used += 1;
        if self.used * 2 > self.slots.len() {
            self.grow();
        }
    }

    fn grow(&mut self) {
        let mut slots = vec![EMPTY; self.slots.len() * 2];
        let mask = slots.len() - 1;
        for slot in self.slots.iter().filter(|slot| slot.at != FREE) {
            let mut at = slot.hash as usize & mask;
            while slots[at].at != FREE {
                at = (at + 1) & mask;
            }
            slots[at] = *slot;
        }
        self.slots = slots;
    }

    /// Whether nothing waits: only then may it have grown.
    #[inline]
    pub(crate) fn is_settled(&self) -> bool {
        self.wait == 0
    }

    /// Memory in use.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        let slots = self.slots.len() * size_of::<Slot>();
        self.keys.len() + slots + self.short.len() * size_of::<Short>()
    }

    pub(crate) fn len(&mut self) -> usize {
        self.settle();
        self.used + self.used_short
    }

    /// The keys of each of `partitions` partitions, as `of` spreads them by key and hash; each sorted by bytes.
    pub(crate) fn sorted(
        &mut self,
        partitions: u32,
        of: impl Fn(&[u8], u64) -> Result<u32, Error>,
    ) -> Result<Vec<Vec<Counted<'_>>>, Error> {
        self.settle();
        let mut parts = vec![Vec::new(); partitions as usize];
        for slot in self.slots.iter().filter(|slot| slot.at != FREE) {
            let from = slot.at as usize;
            let key = &self.keys[from..from + slot.length as usize];
            let counted = Counted { key, count: slot.count };
            parts[of(key, slot.hash)? as usize].push((prefix(key), counted));
        }
        for slot in self.short.iter().filter(|slot| !slot.is_free()) {
            let key = slot.key();
            let counted = Counted { key, count: slot.count };
            parts[of(key, hash(key))? as usize].push((prefix(key), counted));
        }
        // Most comparisons are decided by the first eight bytes, without going to the key.
        for part in &mut parts {
            part.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.key.cmp(b.1.key)));
        }
        let bare = |part: Vec<(u64, _)>| part.into_iter().map(|(_, counted)| counted).collect();
        Ok(parts.into_iter().map(bare).collect())
    }
}

/// The first eight bytes as a number that is ordered as they are.
pub(crate) fn prefix(key: &[u8]) -> u64 {
    let mut eight = [0; 8];
    let length = key.len().min(8);
    eight[..length].copy_from_slice(&key[..length]);
    u64::from_be_bytes(eight)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::{any, prop, prop_assert, prop_assert_eq, prop_oneof, proptest};

    use super::{Tally, hash, partition};

    proptest! {
        #[test]
        fn it_counts_what_a_simple_map_counts_and_sorts_each_partition(
            words in prop::collection::vec(
                // Some of few bytes, so that there are the same ones again.
                prop::collection::vec(prop_oneof![0_u8..2, any::<u8>()], 0..20),
                0..400,
            ),
            partitions in 1_u32..5,
        ) {
            let mut tally = Tally::default();
            let mut simple = BTreeMap::new();
            for word in &words {
                tally.add(word, 1);
                *simple.entry(word.clone()).or_insert(0_u64) += 1;
            }
            let parts = tally.sorted(partitions, |_, hash| Ok(partition(hash, partitions))).unwrap();
            let mut all = BTreeMap::new();
            for (at, part) in parts.iter().enumerate() {
                prop_assert!(part.windows(2).all(|pair| pair[0].key < pair[1].key));
                for counted in part {
                    prop_assert_eq!(partition(hash(counted.key), partitions) as usize, at);
                    all.insert(counted.key.to_vec(), counted.count);
                }
            }
            prop_assert_eq!(all, simple);
        }
    }

    #[test]
    fn many_different_words_are_all_counted_and_spread_evenly() {
        let mut tally = Tally::default();
        for round in 0..2 {
            for number in 0..200_000_u32 {
                tally.add(format!("word-{number}").as_bytes(), 1);
            }
            assert_eq!(tally.len(), 200_000, "round {round}");
        }
        let parts = tally.sorted(4, |_, hash| Ok(partition(hash, 4))).unwrap();
        for part in &parts {
            assert!((40_000..60_000).contains(&part.len()), "{}", part.len());
            assert!(part.iter().all(|counted| counted.count == 2));
        }
    }
}

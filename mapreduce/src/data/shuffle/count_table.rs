//! A hash table that sums counts by key, with open addressing and fixed hash functions.
//!
//! The standard `HashMap` is slower and uses a random seed. Most keys are short words, which are
//! stored inline, so one memory access finds both key and count.

use crate::error::Error;

/// A hash that is identical in every process, because it also selects the partition of a key.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;
    let mut state = (bytes.len() as u64).wrapping_mul(MULTIPLIER);
    let (words, rest) = bytes.as_chunks();
    for word in words {
        state = mix(state, u64::from_le_bytes(*word));
    }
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

/// Maps a hash to a partition. Uses the high bits, because the count table uses the low bits.
pub(crate) fn partition(hash: u64, partitions: u32) -> u32 {
    ((u128::from(hash) * u128::from(partitions)) >> 64) as u32
}

/// A short key packed into two words. The last byte is the length plus one; all zeros means empty.
type Packed = [u64; 2];

/// A slot with an inline key of up to 15 bytes, and its count.
#[derive(Clone, Copy)]
struct ShortSlot {
    key: [[u8; 8]; 2],
    count: u64,
}

const EMPTY_SHORT: ShortSlot = ShortSlot { key: [[0; 8]; 2], count: 0 };

/// Number of short keys looked up per batch. Batching overlaps the cache misses of their slots.
const BATCH_SIZE: usize = 32;

/// Packs a short key, or returns `None` if the key has more than 15 bytes.
#[inline]
fn pack(key: &[u8]) -> Option<Packed> {
    let length = key.len();
    let four = |four: &[u8; 4]| u64::from(u32::from_le_bytes(*four));
    let one = |at: usize| u64::from(key[at]) << (at * 8);
    let mark = (length as u64 + 1) << 56;
    if let (Some(first), Some(last)) = (key.first_chunk(), key.last_chunk()) {
        // Keep only those of the last eight bytes that do not overlap the first eight.
        let rest = (length <= 15).then(|| u64::from_le_bytes(*last) >> ((15 - length) * 8) >> 8)?;
        return Some([u64::from_le_bytes(*first), rest | mark]);
    }
    // Overlapping reads put the same byte in the same position, so OR is safe.
    let packed = match (key.first_chunk(), key.last_chunk()) {
        (Some(first), Some(last)) => four(first) | four(last) << ((length - 4) * 8),
        _ if length > 0 => one(0) | one(length / 2) | one(length - 1),
        _ => 0,
    };
    Some([packed, mark])
}

impl ShortSlot {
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

/// The hash that selects the first slot to probe for a short key.
#[inline]
fn short_hash([first, second]: Packed) -> usize {
    let product =
        u128::from(first ^ 0x9E37_79B9_7F4A_7C15) * u128::from(second ^ 0xE703_7ED1_A0B4_28DB);
    (product as u64 ^ (product >> 64) as u64) as usize
}

/// A slot for a longer key, whose bytes are in the key arena.
#[derive(Clone, Copy)]
struct LongSlot {
    hash: u64,
    count: u64,
    /// Offset of the key in the arena, or [`FREE`] for an empty slot.
    at: u32,
    length: u32,
}

const FREE: u32 = u32::MAX;
const EMPTY_LONG: LongSlot = LongSlot { hash: 0, count: 0, at: FREE, length: 0 };

/// Maps each key to the sum of its counts.
#[derive(Clone)]
pub(crate) struct CountTable {
    /// Short keys and amounts that have not been inserted yet.
    pending: [(Packed, u64); BATCH_SIZE],
    /// Number of used entries in `pending`.
    pending_len: usize,
    /// The table of short keys.
    short: Vec<ShortSlot>,
    used_short: usize,
    /// The table of long keys.
    slots: Vec<LongSlot>,
    used: usize,
    /// The arena of long keys.
    keys: Vec<u8>,
    has_overflowed: bool,
}

/// The error for a sum that has no 64 bits.
pub(crate) fn overflow() -> Error {
    Error::Spec(format!("the sum of a key's values exceeds {}", u64::MAX))
}

/// One key with its sum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Counted<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) count: u64,
}

impl Default for CountTable {
    fn default() -> Self {
        Self {
            pending: [([0; 2], 0); BATCH_SIZE],
            pending_len: 0,
            short: vec![EMPTY_SHORT; 1 << 12],
            used_short: 0,
            slots: vec![EMPTY_LONG; 1 << 10],
            used: 0,
            keys: Vec::new(),
            has_overflowed: false,
        }
    }
}

impl CountTable {
    /// Adds `amount` to the count of `key`. The caller must keep the total key size below 4 GiB;
    /// see [`CountTable::bytes`].
    #[inline(always)]
    pub(crate) fn add(&mut self, key: &[u8], amount: u64) {
        match pack(key) {
            Some(packed) => {
                self.pending[self.pending_len] = (packed, amount);
                self.pending_len += 1;
                if self.pending_len == BATCH_SIZE {
                    self.flush_pending();
                }
            }
            None => self.add_long(key, amount),
        }
    }

    /// Inserts the pending batch into the table.
    fn flush_pending(&mut self) {
        let mask = self.short.len() - 1;
        let mut seen = [(0, [0; 2]); BATCH_SIZE];
        for (seen, (key, _)) in seen.iter_mut().zip(&self.pending) {
            let at = short_hash(*key) & mask;
            *seen = (at, self.short[at].packed());
        }
        let (pending, count) = (self.pending, std::mem::take(&mut self.pending_len));
        for ((key, amount), (at, found)) in pending.into_iter().zip(seen).take(count) {
            // The table may have grown since the slot was read.
            match self.short.get_mut(at) {
                Some(slot) if found == key && slot.packed() == key => {
                    self.has_overflowed |= slot.count.checked_add(amount).is_none();
                    slot.count = slot.count.wrapping_add(amount);
                }
                _ => self.add_short(key, amount),
            }
        }
    }

    /// Adds `key` and returns whether the key is new.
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
        let mut at = short_hash(key) & mask;
        loop {
            let slot = &mut self.short[at];
            if slot.packed() == key {
                self.has_overflowed |= slot.count.checked_add(amount).is_none();
                slot.count = slot.count.wrapping_add(amount);
                return;
            }
            if slot.is_free() {
                break;
            }
            at = (at + 1) & mask;
        }
        self.short[at] = ShortSlot::new(key, amount);
        self.used_short += 1;
        // Adjacent slots share a cache line, so a high load factor is acceptable.
        if self.used_short * 4 > self.short.len() * 3 {
            self.grow_short();
        }
    }

    fn grow_short(&mut self) {
        let mut short = vec![EMPTY_SHORT; self.short.len() * 2];
        let mask = short.len() - 1;
        for slot in self.short.iter().filter(|slot| !slot.is_free()) {
            let mut at = short_hash(slot.packed()) & mask;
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
                    self.has_overflowed |= slot.count.checked_add(amount).is_none();
                    slot.count = slot.count.wrapping_add(amount);
                    return;
                }
            }
            at = (at + 1) & mask;
        }
        self.slots[at] =
            LongSlot { hash, count: amount, at: self.keys.len() as u32, length: key.len() as u32 };
        self.keys.extend_from_slice(key);
        self.used += 1;
        if self.used * 2 > self.slots.len() {
            self.grow();
        }
    }

    fn grow(&mut self) {
        let mut slots = vec![EMPTY_LONG; self.slots.len() * 2];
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

    /// Whether the pending batch is empty. Memory use needs checking only then.
    #[inline]
    pub(crate) fn is_flushed(&self) -> bool {
        self.pending_len == 0
    }

    /// Memory use in bytes.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        let slots = self.slots.len() * size_of::<LongSlot>();
        self.keys.len() + slots + self.short.len() * size_of::<ShortSlot>()
    }

    pub(crate) fn len(&mut self) -> usize {
        self.flush_pending();
        self.used + self.used_short
    }

    /// Returns the entries of each partition, sorted by key. `of` maps a key and its hash to a
    /// partition.
    pub(crate) fn sorted(
        &mut self,
        partitions: u32,
        of: impl Fn(&[u8], u64) -> Result<u32, Error>,
    ) -> Result<Vec<Vec<Counted<'_>>>, Error> {
        self.flush_pending();
        if self.has_overflowed {
            return Err(overflow());
        }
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
        // The 8-byte prefix decides most comparisons without dereferencing the key.
        for part in &mut parts {
            part.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| a.1.key.cmp(b.1.key)));
        }
        let bare = |part: Vec<(u64, _)>| part.into_iter().map(|(_, counted)| counted).collect();
        Ok(parts.into_iter().map(bare).collect())
    }
}

/// The first eight bytes of `key` as an integer with the same ordering.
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

    use super::{CountTable, hash, partition};

    proptest! {
        #[test]
        fn counts_match_btree_map(
            words in prop::collection::vec(
                // A small alphabet produces repeated keys.
                prop::collection::vec(prop_oneof![0_u8..2, any::<u8>()], 0..20),
                0..400,
            ),
            partitions in 1_u32..5,
        ) {
            let mut tally = CountTable::default();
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
    fn many_keys_spread_evenly() {
        let mut tally = CountTable::default();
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

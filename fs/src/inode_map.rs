//! A map by inode number for tables with millions of entries.
//!
//! A `BTreeMap` that is filled in order leaves its nodes half empty. Its many small nodes also end
//! up between short-lived allocations, whose memory the allocator can then neither merge nor
//! release. This map keeps the values of neighbouring inodes in one array.

use std::{collections::BTreeMap, ops::Range};

use crate::layout::geometry::InodeNo;

/// The inode numbers in a group.
const GROUP_INODES: u64 = u64::BITS as u64;
/// Approximate bytes of memory for a group, besides its values.
const GROUP_OVERHEAD: usize = 96;

/// An ordered map from inode numbers to values, which is compact if the numbers are close together.
/// Its memory shrinks as entries are removed.
#[derive(Debug)]
pub struct InodeMap<V> {
    /// By inode number divided by [`GROUP_INODES`]. No group is empty.
    groups: BTreeMap<u64, Group<V>>,
    len: usize,
    /// The total capacity of the groups.
    capacity: usize,
}

#[derive(Debug)]
struct Group<V> {
    /// One bit for each inode number.
    present: u64,
    /// One value for each set bit, in order.
    values: Vec<V>,
}

impl<V> Group<V> {
    /// The position in `values` that the inode with `bit` has, or would get.
    const fn position(&self, bit: u64) -> usize {
        (self.present & (bit - 1)).count_ones() as usize
    }

    fn find(&self, bit: u64) -> Option<usize> {
        (self.present & bit != 0).then(|| self.position(bit))
    }
}

/// The group of `ino`, and its bit there.
const fn locate(ino: InodeNo) -> (u64, u64) {
    (ino.0 / GROUP_INODES, 1 << (ino.0 % GROUP_INODES))
}

/// The inode numbers of the set bits of a group.
fn numbers(group: u64, mut present: u64) -> impl Iterator<Item = InodeNo> {
    std::iter::from_fn(move || {
        let index = (present != 0).then(|| u64::from(present.trailing_zeros()))?;
        present &= present - 1;
        Some(InodeNo(group * GROUP_INODES + index))
    })
}

impl<V> Default for InodeMap<V> {
    fn default() -> Self {
        Self { groups: BTreeMap::new(), len: 0, capacity: 0 }
    }
}

impl<V> InodeMap<V> {
    /// The number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no entry.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Approximate bytes of memory, without what the values point to.
    #[must_use]
    pub fn memory(&self) -> u64 {
        (self.capacity * size_of::<V>() + self.groups.len() * GROUP_OVERHEAD) as u64
    }

    /// Whether `ino` has a value.
    #[must_use]
    pub fn contains(&self, ino: InodeNo) -> bool {
        self.get(ino).is_some()
    }

    /// The value of `ino`.
    #[must_use]
    pub fn get(&self, ino: InodeNo) -> Option<&V> {
        let (number, bit) = locate(ino);
        let group = self.groups.get(&number)?;
        group.values.get(group.find(bit)?)
    }

    /// The value of `ino`, for changing.
    pub fn get_mut(&mut self, ino: InodeNo) -> Option<&mut V> {
        let (number, bit) = locate(ino);
        let group = self.groups.get_mut(&number)?;
        let position = group.find(bit)?;
        group.values.get_mut(position)
    }

    /// The value of `ino`, which gets the result of `make` if it has none.
    pub fn get_or_insert_with(&mut self, ino: InodeNo, make: impl FnOnce() -> V) -> &mut V {
        let (number, bit) = locate(ino);
        let group = self.groups.entry(number).or_insert(Group { present: 0, values: Vec::new() });
        let position = group.position(bit);
        if group.present & bit == 0 {
            let (len, capacity) = (group.values.len(), group.values.capacity());
            if len == capacity {
                group.values.reserve_exact((len + 1).next_power_of_two() - len);
                self.capacity += group.values.capacity() - capacity;
            }
            group.values.insert(position, make());
            group.present |= bit;
            self.len += 1;
        }
        &mut group.values[position]
    }

    /// Removes the value of `ino`, and returns it.
    pub fn remove(&mut self, ino: InodeNo) -> Option<V> {
        let (number, bit) = locate(ino);
        let group = self.groups.get_mut(&number)?;
        let position = group.find(bit)?;
        let value = group.values.remove(position);
        group.present &= !bit;
        self.len -= 1;
        let (len, capacity) = (group.values.len(), group.values.capacity());
        if len == 0 {
            self.groups.remove(&number);
            self.capacity -= capacity;
        } else if len <= capacity / 4 {
            group.values.shrink_to(2 * len);
            self.capacity -= capacity - group.values.capacity();
        }
        Some(value)
    }

    /// All entries, in order.
    pub fn entries(&self) -> impl Iterator<Item = (InodeNo, &V)> {
        self.entries_from(InodeNo(0))
    }

    /// The entries in `range`, in order.
    pub(crate) fn entries_in(&self, range: Range<InodeNo>) -> impl Iterator<Item = (InodeNo, &V)> {
        self.entries_from(range.start).take_while(move |(ino, _)| *ino < range.end)
    }

    /// The entries from `first` on, in order.
    pub(crate) fn entries_from(&self, first: InodeNo) -> impl Iterator<Item = (InodeNo, &V)> {
        self.groups
            .range(locate(first).0..)
            .flat_map(|(number, group)| numbers(*number, group.present).zip(&group.values))
            .skip_while(move |(ino, _)| *ino < first)
    }

    /// The entries from `first` on, in order, for changing.
    pub fn entries_from_mut(&mut self, first: InodeNo) -> impl Iterator<Item = (InodeNo, &mut V)> {
        self.groups
            .range_mut(locate(first).0..)
            .flat_map(|(number, group)| numbers(*number, group.present).zip(&mut group.values))
            .skip_while(move |(ino, _)| *ino < first)
    }
}

/// Of several values for one inode, the first is kept.
impl<V> FromIterator<(InodeNo, V)> for InodeMap<V> {
    fn from_iter<I: IntoIterator<Item = (InodeNo, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (ino, value) in entries {
            map.get_or_insert_with(ino, || value);
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaves_like_an_ordered_map() {
        let (mut map, mut model) = (InodeMap::default(), BTreeMap::new());
        for step in 0..5000_u64 {
            let hash = step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            let ino = InodeNo([hash % 300, u64::MAX - hash % 70][usize::from(step % 7 == 0)]);
            if step % 3 == 0 {
                assert_eq!(map.remove(ino), model.remove(&ino));
            } else {
                assert_eq!(map.get_or_insert_with(ino, || step), model.entry(ino).or_insert(step));
            }
            assert_eq!((map.get(ino), map.len()), (model.get(&ino), model.len()));
        }
        let range = InodeNo(70)..InodeNo(200);
        assert!(map.entries_in(range.clone()).eq(model.range(range).map(|(k, v)| (*k, v))));
        assert!(map.entries().eq(model.iter().map(|(k, v)| (*k, v))));
    }

    #[test]
    fn memory_follows_the_entries() {
        let mut map: InodeMap<[u8; 100]> = (0..6400).map(|ino| (InodeNo(ino), [0; 100])).collect();
        assert!((640_000..660_000).contains(&map.memory()));
        for ino in (0..6400).filter(|ino| ino % 64 != 0) {
            map.remove(InodeNo(ino));
        }
        assert!(map.memory() < 40_000);
        for ino in 0..6400 {
            map.remove(InodeNo(ino));
        }
        assert_eq!(map.memory(), 0);
    }
}

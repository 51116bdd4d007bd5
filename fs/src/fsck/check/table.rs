//! A map that needs no memory for its keys, because inodes and extents are numbered densely within each
//! bitmap. A check has an entry for each of them.

use std::collections::BTreeMap;

/// Values by the bitmap `B` and the bit. The default value stands for none.
pub(super) struct Table<B, V>(BTreeMap<B, Vec<V>>);

impl<B: Ord + Copy, V: Default + PartialEq> Table<B, V> {
    pub(super) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Returns the previous value.
    pub(super) fn insert(&mut self, (bitmap, bit): (B, u32), value: V) -> Option<V> {
        let values = self.0.entry(bitmap).or_default();
        values.resize_with(values.len().max(bit as usize + 1), V::default);
        Some(std::mem::replace(&mut values[bit as usize], value)).filter(is_some)
    }

    pub(super) fn get(&self, (bitmap, bit): (B, u32)) -> Option<&V> {
        self.0.get(&bitmap)?.get(bit as usize).filter(|it| is_some(*it))
    }

    pub(super) fn get_mut(&mut self, (bitmap, bit): (B, u32)) -> Option<&mut V> {
        self.0.get_mut(&bitmap)?.get_mut(bit as usize).filter(|it| is_some(&**it))
    }

    /// The bitmaps that have values, in order.
    pub(super) fn bitmaps(&self) -> impl Iterator<Item = B> {
        self.0.keys().copied()
    }

    /// The values of one bitmap, in order.
    pub(super) fn values(&self, bitmap: B) -> impl Iterator<Item = (u32, &V)> {
        (0..).zip(self.0.get(&bitmap).into_iter().flatten()).filter(|(_, it)| is_some(*it))
    }
}

fn is_some<V: Default + PartialEq>(value: &V) -> bool {
    *value != V::default()
}

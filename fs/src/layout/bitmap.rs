//! A bitmap page of 32,256 bits. Bitmaps track allocated inodes, orphan inodes, and the allocated
//! extents of one size class in a space segment.

use blockstore::PAGE;

use super::{
    Damaged,
    bytes::{get_u32, get_u64, put_u32, put_u64},
    geometry::BITMAP_BITS,
    version::{HEADER_BYTES, Kind, Version, read_header, write_header},
};

// Byte offsets within the page.
const FLAGS: usize = HEADER_BYTES;
const FIRST_WORD: usize = 64;
const WORDS: usize = BITMAP_BITS as usize / 64;
/// The segment's last owner crashed, so its free extents may contain stale data.
const FLAG_DIRTY: u32 = 1;

/// A bitmap page.
#[derive(Clone, PartialEq, Eq)]
pub struct Bitmap {
    page: Box<[u8; PAGE as usize]>,
    /// Cached number of set bits.
    set: u32,
}

impl Bitmap {
    /// A page with no bit set.
    #[must_use]
    pub fn blank() -> Self {
        let mut page = Box::new([0; PAGE as usize]);
        write_header(page.as_mut_slice(), Kind::Bitmap, Version::ZERO);
        Self { page, set: 0 }
    }

    /// Decodes `page`. A page that was never written decodes as blank.
    ///
    /// # Errors
    /// If `page` is not a bitmap page.
    pub fn decode(page: &[u8]) -> Result<Self, Damaged> {
        let page: Box<[u8; PAGE as usize]> =
            Box::new(page.try_into().map_err(|_| Damaged("bitmap: wrong length"))?);
        match read_header(page.as_slice())? {
            None => return Ok(Self::blank()),
            Some((Kind::Bitmap, _)) => {}
            Some(_) => return Err(Damaged("bitmap: wrong block type")),
        }
        let mut bitmap = Self { page, set: 0 };
        bitmap.set = (0..WORDS).map(|i| bitmap.word(i).count_ones()).sum();
        Ok(bitmap)
    }

    /// Whether the page has never been journaled and has no bit set.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.version() == Version::ZERO && self.set == 0
    }

    /// The bytes of the page.
    #[must_use]
    pub fn bytes(&self) -> &[u8; PAGE as usize] {
        &self.page
    }

    /// The metadata version of the page.
    #[must_use]
    pub fn version(&self) -> Version {
        Version {
            grant: get_u64(self.page.as_slice(), 8),
            counter: get_u64(self.page.as_slice(), 16),
        }
    }

    /// Sets the metadata version.
    pub fn set_version(&mut self, version: Version) {
        write_header(self.page.as_mut_slice(), Kind::Bitmap, version);
    }

    /// Whether bit `index` is set. An index out of range reads as clear.
    #[must_use]
    pub fn get(&self, index: u32) -> bool {
        index < BITMAP_BITS && self.word(index as usize / 64) >> (index % 64) & 1 == 1
    }

    /// Sets or clears bit `index`. Returns whether the bit changed.
    ///
    /// # Panics
    /// If `index` is out of range.
    pub fn put(&mut self, index: u32, value: bool) -> bool {
        assert!(index < BITMAP_BITS, "bit index out of range");
        if self.get(index) == value {
            return false;
        }
        let i = index as usize / 64;
        let word = self.word(i) ^ (1 << (index % 64));
        put_u64(self.page.as_mut_slice(), FIRST_WORD + 8 * i, word);
        if value {
            self.set += 1;
        } else {
            self.set -= 1;
        }
        true
    }

    /// The number of set bits.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.set
    }

    /// Finds a clear bit in `low..high`. The search starts at `hint` and wraps around to `low`.
    #[must_use]
    pub(crate) fn find_free(&self, low: u32, high: u32, hint: u32) -> Option<u32> {
        let high = high.min(BITMAP_BITS);
        let hint = hint.clamp(low, high);
        self.first_free(hint, high).or_else(|| self.first_free(low, hint))
    }

    /// The indexes of the set bits, in ascending order.
    pub fn ones(&self) -> impl Iterator<Item = u32> + '_ {
        (0..WORDS).flat_map(|i| {
            let mut word = self.word(i);
            std::iter::from_fn(move || {
                let bit = (word != 0).then(|| word.trailing_zeros())?;
                word &= word - 1;
                Some(i as u32 * 64 + bit)
            })
        })
    }

    /// The ranges of clear bits below `high`, as half-open `(start, end)` pairs.
    #[must_use]
    pub fn gaps(&self, high: u32) -> Vec<(u32, u32)> {
        let mut gaps = Vec::new();
        let mut from = 0;
        for one in self.ones().take_while(|one| *one < high).chain([high]) {
            if from < one {
                gaps.push((from, one));
            }
            from = one + 1;
        }
        gaps
    }

    /// Whether free extents may contain stale data after a crash. The segment's
    /// next owner must discard them before it allocates any. Only meaningful on the first bitmap
    /// page of a space segment.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        get_u32(self.page.as_slice(), FLAGS) & FLAG_DIRTY != 0
    }

    /// Sets or clears the flag that [`Self::is_dirty`] reads.
    pub fn set_dirty(&mut self, dirty: bool) {
        put_u32(self.page.as_mut_slice(), FLAGS, if dirty { FLAG_DIRTY } else { 0 });
    }

    fn first_free(&self, low: u32, high: u32) -> Option<u32> {
        let mut at = low;
        while at < high {
            let set_bits = (self.word(at as usize / 64) >> (at % 64)).trailing_ones();
            let remaining = 64 - at % 64;
            if set_bits < remaining {
                return (at + set_bits < high).then_some(at + set_bits);
            }
            at += remaining;
        }
        None
    }

    fn word(&self, i: usize) -> u64 {
        get_u64(self.page.as_slice(), FIRST_WORD + 8 * i)
    }
}

impl std::fmt::Debug for Bitmap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Bitmap({} set, {:?})", self.set, self.version())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn full_bitmap_keeps_its_header() {
        let mut map = Bitmap::blank();
        map.set_version(Version { grant: 1, counter: 2 });
        map.set_dirty(true);
        for i in 0..BITMAP_BITS {
            assert_eq!(map.find_free(0, BITMAP_BITS, i), Some(i));
            map.put(i, true);
        }
        assert_eq!((map.find_free(0, BITMAP_BITS, 9), map.count()), (None, BITMAP_BITS));
        assert_eq!((map.version(), map.is_dirty()), (Version { grant: 1, counter: 2 }, true));
        map.put(5, false);
        assert_eq!(map.find_free(1, BITMAP_BITS, 3000), Some(5));
        assert_eq!(map.find_free(6, BITMAP_BITS, 0), None);
        assert_eq!(map.gaps(BITMAP_BITS), [(5, 6)]);
        assert_eq!(Bitmap::decode(map.bytes()).unwrap(), map);
    }

    proptest! {
        #[test]
        fn bitmap_behaves_like_a_set(bits in prop::collection::btree_set(0..BITMAP_BITS, 0..200), hint in 0..BITMAP_BITS) {
            let mut map = Bitmap::blank();
            for bit in &bits {
                prop_assert!(map.put(*bit, true) && !map.put(*bit, true));
            }
            let decoded = Bitmap::decode(map.bytes()).unwrap();
            prop_assert_eq!(decoded.ones().collect::<BTreeSet<_>>(), bits.clone());
            prop_assert_eq!(decoded.count() as usize, bits.len());
            let free = decoded.find_free(0, BITMAP_BITS, hint).unwrap();
            prop_assert!(!bits.contains(&free) && (hint..free).all(|b| bits.contains(&b)));
            let gaps: u32 = decoded.gaps(BITMAP_BITS).iter().map(|(a, b)| b - a).sum();
            prop_assert_eq!(gaps + decoded.count(), BITMAP_BITS);
        }

        #[test]
        fn random_bytes_never_panic(noise in prop::collection::vec(any::<u8>(), 4096), length in 0..4096_usize) {
            let _ = Bitmap::decode(&noise);
            let _ = Bitmap::decode(&noise[..length]);
            let mut page = noise;
            write_header(&mut page, Kind::Bitmap, Version::ZERO);
            let map = Bitmap::decode(&page).unwrap();
            prop_assert_eq!(map.ones().count(), map.count() as usize);
        }
    }
}

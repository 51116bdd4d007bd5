//! Word count, with output lines `word TAB count`. Words are separated by white space, which [`TextNeeds::Words`] has made ASCII.

use super::frequency::Tokenizer;
use crate::{data::input::text::TextNeeds, error::Error};

/// Bytes scanned at once: one per bit of a `u64` mask.
const BLOCK: usize = 64;

/// Returns one bit per byte, set for whitespace (space, tab, newline, vertical tab, form feed,
/// carriage return). The code is branch-free because word ends are unpredictable, and a branch
/// misprediction costs more than this arithmetic.
fn whitespace_mask8(bytes: u64) -> u64 {
    const ONES: u64 = u64::MAX / 255;
    const TOPS: u64 = ONES << 7;
    let low = bytes & !TOPS;
    // Sets the top bit of each byte that is at least `least`.
    let from = |least: u64| low + ONES * (0x80 - least);
    let is_blank = (from(b' '.into()) & !from(33)) | (from(9) & !from(14));
    // Bytes with their top bit set are not ASCII. The multiplication gathers the eight top bits
    // into one byte.
    let tops = (is_blank & !bytes & TOPS) >> 7;
    tops.wrapping_mul(0x0102_0408_1020_4080) >> 56
}

/// Returns the whitespace mask of up to 64 bytes.
fn whitespace_mask(block: &[u8]) -> u64 {
    let (eights, rest) = block.as_chunks::<8>();
    let mut all = 0;
    for (number, eight) in eights.iter().enumerate() {
        all |= whitespace_mask8(u64::from_le_bytes(*eight)) << (number * 8);
    }
    if rest.is_empty() {
        return all;
    }
    let last = match block.last_chunk::<8>() {
        Some(last) => u64::from_le_bytes(*last) >> ((8 - rest.len()) * 8),
        None => rest.iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte)),
    };
    all | whitespace_mask8(last) << (eights.len() * 8)
}

/// Calls `take` with every word of a line.
pub(super) fn words<E>(line: &[u8], mut take: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    let mut begin = 0;
    for (number, block) in line.chunks(BLOCK).enumerate() {
        let mut ends = whitespace_mask(block);
        while ends != 0 {
            let end = number * BLOCK + ends.trailing_zeros() as usize;
            if end > begin {
                take(&line[begin..end])?;
            }
            begin = end + 1;
            ends &= ends - 1;
        }
    }
    if begin < line.len() { take(&line[begin..]) } else { Ok(()) }
}

/// Extracts the words of a line.
pub(super) enum Words {}

impl Tokenizer for Words {
    const FOUND_COUNTER: (&'static str, &'static str) = ("wordcount", "words");
    const UNMATCHED_COUNTER: Option<&'static str> = None;
    const NEEDS: TextNeeds = TextNeeds::Words;

    fn find(line: &[u8], take: impl FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
        words(line, take)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, prop_assert_eq, proptest};

    use super::words;

    proptest! {
        #[test]
        fn words_match_naive_split(
            line in prop::collection::vec(prop::sample::select(b"abc  \t\n\x0b\x0c\r\x08\x0e\x1f!\x89\xa0\xff\0".to_vec()), 0..300),
        ) {
            let mut found = Vec::new();
            words(&line, |word| {
                found.push(word.to_vec());
                Ok::<_, ()>(())
            })
            .unwrap();
            let is_blank = |byte: &u8| b" \t\n\x0b\x0c\r".contains(byte);
            let simple: Vec<_> =
                line.split(is_blank).filter(|word| !word.is_empty()).map(<[u8]>::to_vec).collect();
            prop_assert_eq!(found, simple);
        }
    }

    #[test]
    fn words_are_split_at_whitespace() {
        let mut found = Vec::new();
        words(b" a\tbc \xff\x0b\x0cd\r", |word| {
            found.push(word.to_vec());
            Ok::<_, ()>(())
        })
        .unwrap();
        assert_eq!(found, [b"a".to_vec(), b"bc".to_vec(), vec![0xff], b"d".to_vec()]);
    }
}

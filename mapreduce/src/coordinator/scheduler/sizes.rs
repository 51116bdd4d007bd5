//! Approximate partition sizes of a map's output. As in the paper, each size takes one byte,
//! because there are maps times reduces of them. Code 0 means empty, and the other codes are powers
//! of the ninth root of two.
//!
//! 200,000 maps with 5,000 reduces would still need a gigabyte. With many partitions, only empty,
//! typical and large partitions are therefore distinguished. The sizes only determine whether a
//! partition is fetched and what progress is shown.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::protocol::spec::MAX_REDUCES;

/// Codes per doubling of the size.
const CODES_PER_DOUBLING: f64 = 9.0;
/// Above this number of partitions, the compact form is used.
const COMPACT_THRESHOLD: usize = 256;
/// A partition is large if it exceeds the median by this many codes, a factor of four.
const LARGE_MARGIN: u8 = 18;

/// The partition sizes of one map. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Sizes {
    Exact(Arc<[u8]>),
    Compact(Arc<Compact>),
}

/// The compact form for many partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Compact {
    count: u32,
    median: u8,
    /// Bitmap of the empty partitions. Has no bytes if no partition is empty.
    empty: Box<[u8]>,
    large: Box<[(u32, u8)]>,
}

impl Compact {
    fn new(codes: &[u8]) -> Self {
        let mut nonzero: Vec<_> = codes.iter().copied().filter(|code| *code > 0).collect();
        let middle = nonzero.len() / 2;
        let median = if nonzero.is_empty() { 1 } else { *nonzero.select_nth_unstable(middle).1 };
        let bits = |eight: &[u8]| {
            eight.iter().enumerate().fold(0, |bits, (at, code)| bits | u8::from(*code == 0) << at)
        };
        let has_empty = nonzero.len() < codes.len();
        let empty = if has_empty { codes.chunks(8).map(bits).collect() } else { Box::default() };
        let large = (0..).zip(codes.iter().copied());
        let large = large.filter(|(_, code)| *code > median.saturating_add(LARGE_MARGIN)).collect();
        Self { count: codes.len() as u32, median, empty, large }
    }

    fn code(&self, partition: u32) -> u8 {
        let bits = self.empty.get(partition as usize / 8).copied().unwrap_or(0);
        if partition >= self.count || bits >> (partition % 8) & 1 == 1 {
            return 0;
        }
        let found = self.large.binary_search_by_key(&partition, |(large, _)| *large);
        found.map_or(self.median, |at| self.large[at].1)
    }
}

impl Default for Sizes {
    fn default() -> Self {
        Self::Exact(Arc::default())
    }
}

impl Sizes {
    pub(crate) fn new(bytes: &[u64]) -> Self {
        let code = |bytes: &u64| match bytes {
            0 => 0,
            // Round up, so that a non-empty partition never gets code 0.
            nonzero => {
                (((*nonzero as f64).log2() * CODES_PER_DOUBLING).ceil() as u64).min(254) as u8 + 1
            }
        };
        Self::of(bytes.iter().map(code).collect())
    }

    fn of(codes: Vec<u8>) -> Self {
        if codes.len() > COMPACT_THRESHOLD {
            Self::Compact(Arc::new(Compact::new(&codes)))
        } else {
            Self::Exact(codes.into())
        }
    }

    fn code(&self, partition: u32) -> u8 {
        match self {
            Self::Exact(codes) => codes.get(partition as usize).copied().unwrap_or(0),
            Self::Compact(compact) => compact.code(partition),
        }
    }

    /// The approximate size of a partition in bytes. 0 only if the partition is empty.
    pub(crate) fn get(&self, partition: u32) -> u64 {
        match self.code(partition) {
            0 => 0,
            code => (f64::from(code - 1) / CODES_PER_DOUBLING).exp2().round() as u64,
        }
    }
}

/// Serializes each code as two letters. The compact form is run-length encoded, with a decimal
/// count before the letters.
impl Serialize for Sizes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let letters = |code: u8| [code >> 4, code & 15].map(|half| char::from(b'a' + half));
        let mut text = String::new();
        match self {
            Self::Exact(codes) => text.extend(codes.iter().flat_map(|code| letters(*code))),
            Self::Compact(compact) => {
                let codes: Vec<_> =
                    (0..compact.count).map(|partition| compact.code(partition)).collect();
                for equal in codes.chunk_by(|one, next| one == next) {
                    if equal.len() > 1 {
                        text.push_str(&equal.len().to_string());
                    }
                    text.extend(letters(equal[0]));
                }
            }
        }
        to.serialize_str(&text)
    }
}

/// Parses the serialized codes.
fn parse(text: &str) -> Option<Vec<u8>> {
    let mut codes = Vec::new();
    let mut rest = text.as_bytes();
    while !rest.is_empty() {
        let digits = rest.iter().take_while(|letter| letter.is_ascii_digit()).count();
        let (number, letters) = rest.split_at(digits);
        let number = if number.is_empty() { "1" } else { std::str::from_utf8(number).ok()? };
        let number: usize = number.parse().ok()?;
        let half = |at: usize| letters.get(at)?.checked_sub(b'a').filter(|half| *half < 16);
        let code = half(0)? << 4 | half(1)?;
        if number > (MAX_REDUCES as usize).checked_sub(codes.len())? {
            return None;
        }
        codes.resize(codes.len() + number, code);
        rest = &letters[2..];
    }
    Some(codes)
}

impl<'de> Deserialize<'de> for Sizes {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        parse(&text).map(Self::of).ok_or_else(|| D::Error::custom("invalid partition sizes"))
    }
}

#[cfg(test)]
impl Sizes {
    /// A copy that shares no memory, like the sizes of a real map.
    pub(super) fn deep_copy(&self) -> Self {
        match self {
            Self::Exact(codes) => Self::Exact(codes.to_vec().into()),
            Self::Compact(compact) => Self::Compact(Arc::new(compact.as_ref().clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop, prop_assert, prop_assert_eq, proptest};

    use super::Sizes;

    fn read(text: &str) -> Result<Sizes, serde_json::Error> {
        serde_json::from_str(&format!("\"{text}\""))
    }

    proptest! {
        #[test]
        fn size_is_within_ten_percent(bytes in 1_u64..200_000_000) {
            let sizes = Sizes::new(&[bytes, 0, bytes / 3]);
            let text = serde_json::to_string(&sizes).unwrap();
            prop_assert!(serde_json::from_str::<Sizes>(&text).unwrap() == sizes);
            let approximate = sizes.get(0);
            prop_assert!(approximate >= bytes - bytes / 100 - 1 && approximate <= bytes + bytes / 10 + 1, "{approximate} for {bytes}");
        }

        /// The compact form preserves which partitions are empty and the sizes of large ones.
        #[test]
        fn compact_form_keeps_empty_and_large(
            median in 1_u64..100_000,
            others in prop::collection::vec((0_usize..3000, 0_u64..3), 0..200),
        ) {
            let mut bytes: Vec<_> = (0..3000).map(|part| median + part * median / 9000).collect();
            for (part, kind) in others {
                bytes[part] = [0, median, median * 1000][kind as usize];
            }
            let sizes = Sizes::new(&bytes);
            let text = serde_json::to_string(&sizes).unwrap();
            prop_assert!(serde_json::from_str::<Sizes>(&text).unwrap() == sizes);
            for (part, bytes) in bytes.into_iter().enumerate() {
                let approximate = sizes.get(part as u32);
                prop_assert_eq!(approximate == 0, bytes == 0);
                prop_assert!(approximate <= bytes * 4 && approximate * 4 >= bytes, "{approximate} for {bytes}");
            }
            prop_assert_eq!(sizes.get(3000), 0);
        }

        #[test]
        fn parsing_never_panics(text in "[a-q0-9]{0,12}", other in any::<String>()) {
            let _ = (read(&text), serde_json::from_str::<Sizes>(&other));
        }
    }

    #[test]
    fn only_empty_partitions_are_zero() {
        let sizes = Sizes::new(&[0, 1]);
        assert_eq!((sizes.get(0), sizes.get(1), sizes.get(2)), (0, 1, 0));
    }

    #[test]
    fn older_uncompressed_form_is_read() {
        let old = read(&"aaab".repeat(500)).unwrap();
        assert_eq!((old.get(998), old.get(999), old.get(1000)), (0, 1, 0));
        assert!(read("99999999999999999999aa").is_err() && read("10001aa").is_err());
        assert!(read("7").is_err() && read("7a").is_err() && read("aq").is_err());
    }
}

//! The bytes of the partitions of a map, about: one byte for each, as in the paper, because there are as many
//! as maps times reduces. 0 is none at all; others are powers of the ninth root of two.
//!
//! Two hundred thousand maps for five thousand reduces would still be a gigabyte. So where there are many partitions, only
//! what is empty, usual and large is told apart: all that hangs on it is whether a part is fetched, and what is shown.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::protocol::spec::REDUCES_MAX;

const STEPS: f64 = 9.0;
/// More partitions are many.
const MANY: usize = 256;
/// Large is what has more than four times as much as half of the others.
const LARGE: u8 = 18;

/// The sizes of one map's partitions. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Sizes {
    Each(Arc<[u8]>),
    Many(Arc<Many>),
}

/// Those of many partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Many {
    count: u32,
    usual: u8,
    /// A bit for each that is empty; no bits if none is.
    empty: Box<[u8]>,
    large: Box<[(u32, u8)]>,
}

impl Many {
    fn new(codes: &[u8]) -> Self {
        let mut some: Vec<_> = codes.iter().copied().filter(|code| *code > 0).collect();
        let middle = some.len() / 2;
        let usual = if some.is_empty() { 1 } else { *some.select_nth_unstable(middle).1 };
        let bits = |eight: &[u8]| {
            eight.iter().enumerate().fold(0, |bits, (at, code)| bits | u8::from(*code == 0) << at)
        };
        let has_empty = some.len() < codes.len();
        let empty = if has_empty { codes.chunks(8).map(bits).collect() } else { Box::default() };
        let large = (0..).zip(codes.iter().copied());
        let large = large.filter(|(_, code)| *code > usual.saturating_add(LARGE)).collect();
        Self { count: codes.len() as u32, usual, empty, large }
    }

    fn code(&self, partition: u32) -> u8 {
        let bits = self.empty.get(partition as usize / 8).copied().unwrap_or(0);
        if partition >= self.count || bits >> (partition % 8) & 1 == 1 {
            return 0;
        }
        let found = self.large.binary_search_by_key(&partition, |(large, _)| *large);
        found.map_or(self.usual, |at| self.large[at].1)
    }
}

impl Default for Sizes {
    fn default() -> Self {
        Self::Each(Arc::default())
    }
}

impl Sizes {
    pub(crate) fn new(bytes: &[u64]) -> Self {
        let code = |bytes: &u64| match bytes {
            0 => 0,
            // Rounded up, so that nothing is taken for nothing.
            some => (((*some as f64).log2() * STEPS).ceil() as u64).min(254) as u8 + 1,
        };
        Self::of(bytes.iter().map(code).collect())
    }

    fn of(codes: Vec<u8>) -> Self {
        if codes.len() > MANY {
            Self::Many(Arc::new(Many::new(&codes)))
        } else {
            Self::Each(codes.into())
        }
    }

    fn code(&self, partition: u32) -> u8 {
        match self {
            Self::Each(codes) => codes.get(partition as usize).copied().unwrap_or(0),
            Self::Many(many) => many.code(partition),
        }
    }

    /// About the bytes of a partition; 0 only if it is empty.
    pub(crate) fn get(&self, partition: u32) -> u64 {
        match self.code(partition) {
            0 => 0,
            code => (f64::from(code - 1) / STEPS).exp2().round() as u64,
        }
    }
}

/// As two letters for each, so that they stay short in text too; of many, equal neighbours as their number and two letters.
impl Serialize for Sizes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let letters = |code: u8| [code >> 4, code & 15].map(|half| char::from(b'a' + half));
        let mut text = String::new();
        match self {
            Self::Each(codes) => text.extend(codes.iter().flat_map(|code| letters(*code))),
            Self::Many(many) => {
                let codes: Vec<_> = (0..many.count).map(|partition| many.code(partition)).collect();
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

/// The codes that a text stands for.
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
        if number > (REDUCES_MAX as usize).checked_sub(codes.len())? {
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
        parse(&text).map(Self::of).ok_or_else(|| D::Error::custom("no sizes"))
    }
}

#[cfg(test)]
impl Sizes {
    /// The same with memory of its own, as each map has it.
    pub(super) fn apart(&self) -> Self {
        match self {
            Self::Each(codes) => Self::Each(codes.to_vec().into()),
            Self::Many(many) => Self::Many(Arc::new(many.as_ref().clone())),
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
        fn a_size_is_kept_to_a_tenth(bytes in 1_u64..200_000_000) {
            let sizes = Sizes::new(&[bytes, 0, bytes / 3]);
            let text = serde_json::to_string(&sizes).unwrap();
            prop_assert!(serde_json::from_str::<Sizes>(&text).unwrap() == sizes);
            let kept = sizes.get(0);
            prop_assert!(kept >= bytes - bytes / 100 - 1 && kept <= bytes + bytes / 10 + 1, "{kept} for {bytes}");
        }

        /// Of many partitions, it is known which are empty, and what is large is known as well as ever.
        #[test]
        fn of_many_partitions_none_is_taken_for_empty_or_full_that_is_not(
            usual in 1_u64..100_000,
            others in prop::collection::vec((0_usize..3000, 0_u64..3), 0..200),
        ) {
            let mut bytes: Vec<_> = (0..3000).map(|part| usual + part * usual / 9000).collect();
            for (part, kind) in others {
                bytes[part] = [0, usual, usual * 1000][kind as usize];
            }
            let sizes = Sizes::new(&bytes);
            let text = serde_json::to_string(&sizes).unwrap();
            prop_assert!(serde_json::from_str::<Sizes>(&text).unwrap() == sizes);
            for (part, bytes) in bytes.into_iter().enumerate() {
                let kept = sizes.get(part as u32);
                prop_assert_eq!(kept == 0, bytes == 0);
                prop_assert!(kept <= bytes * 4 && kept * 4 >= bytes, "{kept} for {bytes}");
            }
            prop_assert_eq!(sizes.get(3000), 0);
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[a-q0-9]{0,12}", other in any::<String>()) {
            let _ = (read(&text), serde_json::from_str::<Sizes>(&other));
        }
    }

    #[test]
    fn nothing_stays_nothing_and_one_byte_is_something() {
        let sizes = Sizes::new(&[0, 1]);
        assert_eq!((sizes.get(0), sizes.get(1), sizes.get(2)), (0, 1, 0));
    }

    #[test]
    fn what_an_older_release_has_written_of_many_partitions_is_read() {
        let old = read(&"aaab".repeat(500)).unwrap();
        assert_eq!((old.get(998), old.get(999), old.get(1000)), (0, 1, 0));
        assert!(read("99999999999999999999aa").is_err() && read("10001aa").is_err());
        assert!(read("7").is_err() && read("7a").is_err() && read("aq").is_err());
    }
}

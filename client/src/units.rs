//! Parses sizes and rates with units, such as `1GiB` and `50MB/s`, in flags and configuration
//! files. A number without a unit is in the default unit of its flag or key.

use std::fmt;

use serde::{Deserializer, de};

const MIB: u64 = 1 << 20;

/// Parses a size in bytes. `KB`, `MB` and `GB` are powers of 1000; `KiB`, `MiB` and `GiB` are
/// powers of 1024.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let compact: String = text.split_whitespace().collect();
    // Without a unit, `1.024` could be a fraction or a thousands separator.
    let has_unit = compact.ends_with(|last: char| last.is_ascii_alphabetic());
    let is_ambiguous = !has_unit && compact.contains('.');
    let size = parse_size::parse_size(&compact).ok().filter(|_| !is_ambiguous);
    size.ok_or_else(|| {
        format!("{text:?} is not a size: write a whole number, or a size such as 64KiB or 1.5GB")
    })
}

/// Parses a size and rounds it up to whole MiB. A number without a unit is in MiB.
fn parse_mib(text: &str) -> Result<u64, String> {
    let size = parse_bytes(text)?;
    let has_unit = text.contains(|letter: char| letter.is_ascii_alphabetic());
    Ok(if has_unit { size.div_ceil(MIB) } else { size })
}

/// Parses a rate in bytes per second. The suffix `/s` is optional.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let size = text.trim().strip_suffix("/s").unwrap_or(text).trim();
    if ["Kb", "Mb", "Gb", "bit", "bits", "bps"].iter().any(|unit| size.ends_with(unit)) {
        return Err(format!("{text:?} is in bits: write the rate in bytes, such as \"50MB/s\""));
    }
    parse_bytes(size).map_err(|_| {
        format!("{text:?} is not a rate: write bytes per second, or a rate such as \"50MB/s\"")
    })
}

/// Deserializes a size in MiB from a number or from text with a unit.
pub(crate) fn mib<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let expected = "a whole number of MiB, or a size such as \"1GiB\"";
    from.deserialize_any(Quantity { expected, parse: parse_mib })
}

/// As [`mib`], for a key that may be absent.
pub(crate) fn optional_mib<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    mib(from).map(Some)
}

/// Deserializes a rate in bytes per second from a number or from text with a unit.
pub(crate) fn rate<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let expected = "a whole number of bytes per second, or a rate such as \"50MB/s\"";
    from.deserialize_any(Quantity { expected, parse: parse_rate })
}

struct Quantity {
    expected: &'static str,
    parse: fn(&str) -> Result<u64, String>,
}

impl de::Visitor<'_> for Quantity {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<u64, E> {
        u64::try_from(number).map_err(|_| E::invalid_value(de::Unexpected::Signed(number), &self))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<u64, E> {
        Ok(number)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<u64, E> {
        (self.parse)(text).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::{parse_bytes, parse_mib, parse_rate};

    #[test]
    fn units_scale_and_plain_numbers_keep_their_unit() {
        assert_eq!(parse_bytes("100"), Ok(100));
        assert_eq!(parse_bytes("1.5 KiB"), Ok(1536));
        assert_eq!(parse_bytes("2\u{a0}kb"), Ok(2000));
        assert_eq!(parse_mib("512"), Ok(512));
        assert_eq!(parse_mib("1GiB"), Ok(1024));
        assert_eq!(parse_mib("1GB"), Ok(954));
        assert_eq!(parse_rate("50"), Ok(50));
        assert_eq!(parse_rate("50MB/s"), Ok(50_000_000));
        assert_eq!(parse_rate("1 MiB"), Ok(1 << 20));
    }

    #[test]
    fn ambiguous_and_impossible_sizes_are_refused() {
        for text in ["", "GiB", "-1", "1,5GiB", "1.024", "1 parsec", "20EiB"] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
        for text in ["100Mb/s", "1Gbit/s", "100Mbps"] {
            assert!(parse_rate(text).unwrap_err().contains("in bits"), "{text}");
        }
        assert!(parse_rate("1GB/h").is_err());
    }
}

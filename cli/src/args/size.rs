//! Parses the sizes that only flags have.

use client::units::parse_bytes;

/// Parses the size of a record or a sort key: 1 byte to 1 MiB.
pub(super) fn parse_record_bytes(text: &str) -> Result<u64, String> {
    let size = parse_bytes(text)?;
    (1..=1 << 20)
        .contains(&size)
        .then_some(size)
        .ok_or_else(|| "must be from 1 byte to 1MiB".into())
}

#[cfg(test)]
mod tests {
    use super::parse_record_bytes;

    #[test]
    fn impossible_record_sizes_are_refused() {
        assert!(parse_record_bytes("0").is_err() && parse_record_bytes("2MiB").is_err());
    }
}

//! The file in which a block server records the stamp of the volume map, and its chains.

use super::{chain_record::ChainRecord, identity::Stamp, message::checksum};

pub(crate) fn encode(stamp: Stamp, chains: &ChainRecord) -> String {
    let Stamp { map, epoch, version } = stamp;
    let text =
        format!("map {map:032x}\nepoch {epoch:016x}\nversion {version}\n{}", chains.encode());
    format!("{text}{}", checksum_line(&text))
}

fn checksum_line(content: &str) -> String {
    format!("crc32c {:08x}\n", checksum(content.as_bytes()))
}

/// `None` if the file is damaged.
pub(crate) fn decode(bytes: &[u8]) -> Option<(Stamp, ChainRecord)> {
    let text = std::str::from_utf8(bytes).ok()?;
    let mut values = text.split_whitespace().skip(1).step_by(2);
    let stamp = Stamp {
        map: u128::from_str_radix(values.next()?, 16).ok()?,
        epoch: u64::from_str_radix(values.next()?, 16).ok()?,
        version: values.next()?.parse().ok()?,
    };
    let (content, last_line) = text.split_at(text.rfind("crc32c ")?);
    let chains = ChainRecord::decode(&content[content.find("bits ")?..])?;
    (checksum_line(content) == last_line).then_some((stamp, chains))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_round_trips_and_detects_bit_flips() {
        let stamp = Stamp { map: u128::MAX / 7, epoch: 0xabc, version: 120 };
        let chains = ChainRecord::decode("bits 1\nchain 1 version 4 synced 7:serving\n").unwrap();
        let bytes = encode(stamp, &chains).into_bytes();
        assert_eq!(decode(&bytes), Some((stamp, chains)));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&damaged), None, "bit {bit}");
        }
    }
}

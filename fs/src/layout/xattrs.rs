//! The encoding of extended attributes in an inode's first xattr page. Attributes are sorted by
//! name. Each is stored as name length (1 byte), value length (2 bytes), name and value.

pub mod overflow;

use std::collections::BTreeMap;

use super::{Damaged, bytes::Cursor, text::TEXT_CAPACITY};

/// The extended attributes of an inode, by name.
pub type Xattrs = BTreeMap<Vec<u8>, Vec<u8>>;

/// Decodes the attributes in `bytes`.
///
/// # Errors
/// If the input is truncated or a name is empty.
pub fn decode(bytes: &[u8]) -> Result<Xattrs, Damaged> {
    let mut cursor = Cursor::new(bytes, "extended attributes");
    let mut all = Xattrs::new();
    let mut remaining = bytes.len();
    while remaining > 0 {
        let name = cursor.u8()? as usize;
        let value = cursor.u16()? as usize;
        if name == 0 {
            return Err(Damaged("extended attributes: empty name"));
        }
        let key = cursor.take(name)?.to_vec();
        all.insert(key, cursor.take(value)?.to_vec());
        remaining -= 3 + name + value;
    }
    Ok(all)
}

/// Encodes `all`. Returns `None` if the result does not fit in a page.
#[must_use]
pub fn encode(all: &Xattrs) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for (name, value) in all {
        bytes.push(u8::try_from(name.len()).ok()?);
        bytes.extend_from_slice(&u16::try_from(value.len()).ok()?.to_le_bytes());
        bytes.extend_from_slice(name);
        bytes.extend_from_slice(value);
    }
    (bytes.len() <= TEXT_CAPACITY).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn xattrs_round_trip(
            all in prop::collection::btree_map(
                prop::collection::vec(any::<u8>(), 1..40),
                prop::collection::vec(any::<u8>(), 0..200),
                0..12,
            ),
            noise in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            let bytes = encode(&all).unwrap();
            prop_assert_eq!(decode(&bytes).unwrap(), all.clone());
            if !bytes.is_empty() {
                prop_assert!(decode(&bytes[..bytes.len() - 1]).is_err());
            }
            let _ = decode(&noise);
        }
    }

    #[test]
    fn oversized_xattrs_are_rejected() {
        let largest = Xattrs::from([(b"n".to_vec(), vec![1; TEXT_CAPACITY - 4])]);
        assert_eq!(encode(&largest).unwrap().len(), TEXT_CAPACITY);
        assert_eq!(encode(&Xattrs::from([(b"n".to_vec(), vec![1; TEXT_CAPACITY - 3])])), None);
    }
}

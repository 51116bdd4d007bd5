//! Hadoop's typed bytes: a type code, followed by a big-endian number, by a length and that many
//! bytes, or by nested values.

use std::{cmp::Ordering, io::Write as _};

use super::java;

pub(super) const BYTES: u8 = 0;
const BYTE: u8 = 1;
const BOOL: u8 = 2;
const INT: u8 = 3;
pub(super) const LONG: u8 = 4;
const FLOAT: u8 = 5;
const DOUBLE: u8 = 6;
pub(super) const STRING: u8 = 7;
const VECTOR: u8 = 8;
const LIST: u8 = 9;
const MAP: u8 = 10;
const END_OF_LIST: u8 = 255;
/// Applications may give these codes any meaning. The values have the layout of [`BYTES`].
const CUSTOM: std::ops::RangeInclusive<u8> = 50..=200;
/// Maximum nesting of vectors, lists and maps, which bounds the recursion.
const MAX_DEPTH: usize = 100;

/// Why bytes do not start with a complete value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// More bytes may complete the value.
    Incomplete,
    Invalid(String),
}

/// Splits off the first `length` bytes.
pub(super) fn take<'a>(bytes: &mut &'a [u8], length: usize) -> Result<&'a [u8], Fault> {
    bytes.split_off(..length).ok_or(Fault::Incomplete)
}

fn take_array<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], Fault> {
    take(bytes, N)?.try_into().map_err(|_| Fault::Incomplete)
}

/// Splits off a 32-bit length or count.
pub(super) fn take_length(bytes: &mut &[u8]) -> Result<usize, Fault> {
    let length = i32::from_be_bytes(take_array(bytes)?);
    usize::try_from(length).map_err(|_| Fault::Invalid(format!("negative length {length}")))
}

/// Splits off one value, with its type code.
pub(super) fn take_value<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], Fault> {
    let start = *bytes;
    skip(bytes, 0)?;
    Ok(&start[..start.len() - bytes.len()])
}

fn skip(bytes: &mut &[u8], depth: usize) -> Result<(), Fault> {
    if depth > MAX_DEPTH {
        return Err(Fault::Invalid(format!("more than {MAX_DEPTH} levels of nesting")));
    }
    let [code] = take_array(bytes)?;
    let length = match code {
        BYTE | BOOL => 1,
        INT | FLOAT => 4,
        LONG | DOUBLE => 8,
        BYTES | STRING => take_length(bytes)?,
        _ if CUSTOM.contains(&code) => take_length(bytes)?,
        VECTOR | MAP => {
            let values = take_length(bytes)? * if code == MAP { 2 } else { 1 };
            return (0..values).try_for_each(|_| skip(bytes, depth + 1));
        }
        LIST => {
            while bytes.first() != Some(&END_OF_LIST) {
                skip(bytes, depth + 1)?;
            }
            1
        }
        _ => return Err(Fault::Invalid(format!("unknown type code {code}"))),
    };
    take(bytes, length).map(drop)
}

/// Appends the text that Hadoop's `TextOutputFormat` writes for `value`, which [`take_value`] has
/// returned.
pub(super) fn put_text(value: &[u8], out: &mut Vec<u8>) {
    let Some((&code, body)) = value.split_first() else { return };
    let payload = body.get(4..).unwrap_or_default();
    let text = match (code, number(value)) {
        (_, Some(Number::Integer(number))) => number.to_string(),
        (FLOAT, Some(Number::Real(number))) => java::float(number as f32),
        (_, Some(Number::Real(number))) => java::double(number),
        (BOOL, _) => (body != [0]).to_string(),
        (STRING, _) => return out.extend_from_slice(payload),
        (VECTOR, _) => return put_sequence(&values(payload), out),
        (LIST, _) => return put_sequence(&values(body), out),
        (MAP, _) => return put_map(&values(payload), out),
        _ => return payload.iter().for_each(|byte| drop(write!(out, "{byte:02x}"))),
    };
    out.extend_from_slice(text.as_bytes());
}

enum Number {
    Integer(i64),
    Real(f64),
}

fn number(value: &[u8]) -> Option<Number> {
    let (&code, body) = value.split_first()?;
    Some(match code {
        BYTE => Number::Integer(i8::from_be_bytes(body.try_into().ok()?).into()),
        INT => Number::Integer(i32::from_be_bytes(body.try_into().ok()?).into()),
        LONG => Number::Integer(i64::from_be_bytes(body.try_into().ok()?)),
        FLOAT => Number::Real(f32::from_be_bytes(body.try_into().ok()?).into()),
        DOUBLE => Number::Real(f64::from_be_bytes(body.try_into().ok()?)),
        _ => return None,
    })
}

/// The values at the start of `bytes`, up to the end or to the end-of-list marker.
fn values(mut bytes: &[u8]) -> Vec<&[u8]> {
    std::iter::from_fn(|| take_value(&mut bytes).ok()).collect()
}

fn put_sequence(values: &[&[u8]], out: &mut Vec<u8>) {
    out.push(b'[');
    for (index, value) in values.iter().enumerate() {
        out.extend_from_slice(if index == 0 { b"" } else { b", " });
        put_text(value, out);
    }
    out.push(b']');
}

/// Appends alternating keys and values in the order of the keys.
fn put_map(values: &[&[u8]], out: &mut Vec<u8>) {
    let mut entries: Vec<_> = values.as_chunks::<2>().0.iter().collect();
    entries.sort_by(|one, other| compare(one[0], other[0]));
    out.push(b'{');
    for (index, entry) in entries.iter().enumerate() {
        out.extend_from_slice(if index == 0 { b"" } else { b", " });
        put_text(entry[0], out);
        out.push(b'=');
        put_text(entry[1], out);
    }
    out.push(b'}');
}

/// Orders by type, then numbers by value, and anything else by the bytes after its length.
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    one.first().cmp(&other.first()).then_with(|| match (number(one), number(other)) {
        (Some(Number::Integer(one)), Some(Number::Integer(other))) => one.cmp(&other),
        (Some(Number::Real(one)), Some(Number::Real(other))) => one.total_cmp(&other),
        _ => one.get(5..).cmp(&other.get(5..)).then(one.cmp(other)),
    })
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::any, prop_oneof, proptest};

    use super::{Fault, LIST, put_text, take_value};

    #[test]
    fn deep_nesting_is_refused() {
        let bytes = vec![LIST; 100_000];
        assert!(matches!(take_value(&mut &bytes[..]), Err(Fault::Invalid(_))));
    }

    proptest! {
        #[test]
        fn prefixes_of_a_value_are_incomplete(
            bytes in vec(prop_oneof![0..3_u8, 0..11_u8, any::<u8>()], 0..40),
        ) {
            if let Ok(value) = take_value(&mut &bytes[..]) {
                put_text(value, &mut Vec::new());
                for length in 0..value.len() {
                    assert_eq!(take_value(&mut &value[..length]), Err(Fault::Incomplete));
                }
            }
        }
    }
}

//! Encodings of keys and values: binary for the shuffle, and text for the job's output.

use crate::error::Error;

/// A key or value type.
///
/// Functions receive a [`Datum::Ref`], which may borrow from the record, so decoding does not
/// allocate.
pub trait Datum: Clone + Send + Sync + 'static {
    /// The form in which functions receive and emit the value.
    type Ref<'a>: Copy;

    /// Appends the binary encoding of `value`.
    ///
    /// # Errors
    /// [`Error::Job`] if the value cannot be encoded.
    fn write(value: Self::Ref<'_>, out: &mut Vec<u8>) -> Result<(), Error>;

    /// Decodes the output of [`Datum::write`].
    ///
    /// # Errors
    /// [`Error::Damaged`] if `bytes` is not a valid encoding.
    fn read(bytes: &[u8]) -> Result<Self::Ref<'_>, Error>;

    /// Returns the value if the type is `u64`, so that the sum combiner can skip the encoding.
    fn number(_: Self::Ref<'_>) -> Option<u64> {
        None
    }

    /// Appends `value` as human-readable text.
    fn show(value: Self::Ref<'_>, out: &mut Vec<u8>);

    /// Returns the binary encoding. Byte and string types return their own bytes and leave
    /// `scratch` unused.
    ///
    /// # Errors
    /// As for [`Datum::write`].
    fn encoded<'v: 's, 's>(
        value: Self::Ref<'v>,
        scratch: &'s mut Vec<u8>,
    ) -> Result<&'s [u8], Error> {
        scratch.clear();
        Self::write(value, scratch)?;
        Ok(scratch)
    }

    /// Returns the text form, using `scratch` like [`Datum::encoded`].
    fn shown<'v: 's, 's>(value: Self::Ref<'v>, scratch: &'s mut Vec<u8>) -> &'s [u8] {
        scratch.clear();
        Self::show(value, scratch);
        scratch
    }
}

/// A type whose encodings sort in the same order as its values, so keys sort without decoding.
pub trait Key: Datum {}

/// A key with a self-delimiting encoding, which can be the first element of a pair.
pub trait Delimited: Key {
    /// Appends the encoding and its terminator.
    ///
    /// # Errors
    /// [`Error::Job`] if the value contains the terminator.
    fn write_delimited(value: Self::Ref<'_>, out: &mut Vec<u8>) -> Result<(), Error>;

    /// Splits `bytes` into the encoded value and the bytes after its terminator.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the terminator is missing.
    fn split(bytes: &[u8]) -> Result<(&[u8], &[u8]), Error>;
}

/// Arbitrary bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Raw;

/// UTF-8 text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Text;

/// Terminates the first element of a pair.
const TERMINATOR: u8 = 0;

fn delimit(bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
    if memchr::memchr(TERMINATOR, bytes).is_some() {
        let shown = String::from_utf8_lossy(bytes).into_owned();
        let message = format!("the first element of a pair contains a NUL byte: {shown:?}");
        return Err(Error::Job(message));
    }
    out.extend_from_slice(bytes);
    out.push(TERMINATOR);
    Ok(())
}

fn split_at_end(bytes: &[u8]) -> Result<(&[u8], &[u8]), Error> {
    let end = memchr::memchr(TERMINATOR, bytes)
        .ok_or(Error::Damaged("unterminated first element of a pair"))?;
    Ok((&bytes[..end], &bytes[end + 1..]))
}

/// Implements the traits for types that are encoded as their own bytes.
macro_rules! bytes {
    ($name:ty, $seen:ty, $read:expr, $bytes:expr) => {
        impl Datum for $name {
            type Ref<'a> = &'a $seen;

            fn write(value: &$seen, out: &mut Vec<u8>) -> Result<(), Error> {
                out.extend_from_slice($bytes(value));
                Ok(())
            }

            fn read(bytes: &[u8]) -> Result<&$seen, Error> {
                $read(bytes)
            }

            fn show(value: &$seen, out: &mut Vec<u8>) {
                out.extend_from_slice($bytes(value));
            }

            fn encoded<'v: 's, 's>(
                value: &'v $seen,
                _: &'s mut Vec<u8>,
            ) -> Result<&'s [u8], Error> {
                Ok($bytes(value))
            }

            fn shown<'v: 's, 's>(value: &'v $seen, _: &'s mut Vec<u8>) -> &'s [u8] {
                $bytes(value)
            }
        }

        impl Key for $name {}

        impl Delimited for $name {
            fn write_delimited(value: &$seen, out: &mut Vec<u8>) -> Result<(), Error> {
                delimit($bytes(value), out)
            }

            fn split(bytes: &[u8]) -> Result<(&[u8], &[u8]), Error> {
                split_at_end(bytes)
            }
        }
    };
}

bytes!(Raw, [u8], Ok, std::convert::identity);
bytes!(
    Text,
    str,
    |bytes| std::str::from_utf8(bytes).map_err(|_| Error::Damaged("invalid UTF-8 in a text value")),
    str::as_bytes
);

/// Implements the traits for integers. The encoding is big-endian with the sign bit flipped, so
/// byte order equals numeric order.
macro_rules! numbers {
    ($($name:ty, $plain:ty, $top:expr, $number:expr;)*) => {$(
        impl Datum for $name {
            type Ref<'a> = $name;

            fn write(value: $name, out: &mut Vec<u8>) -> Result<(), Error> {
                out.extend_from_slice(&(value as $plain ^ $top).to_be_bytes());
                Ok(())
            }

            fn number(value: $name) -> Option<u64> {
                $number(value)
            }

            fn read(bytes: &[u8]) -> Result<$name, Error> {
                let bytes = bytes.try_into().map_err(|_| Error::Damaged("integer has the wrong length"))?;
                Ok((<$plain>::from_be_bytes(bytes) ^ $top) as $name)
            }

            fn show(value: $name, out: &mut Vec<u8>) {
                let (minus, mut rest) = (i128::from(value) < 0, value.abs_diff(0));
                let mut digits = [0; 20];
                let mut at = digits.len();
                loop {
                    at -= 1;
                    digits[at] = b'0' + (rest % 10) as u8;
                    rest /= 10;
                    if rest == 0 {
                        break;
                    }
                }
                if minus {
                    out.push(b'-');
                }
                out.extend_from_slice(&digits[at..]);
            }
        }

        impl Key for $name {}

        impl Delimited for $name {
            fn write_delimited(value: $name, out: &mut Vec<u8>) -> Result<(), Error> {
                Self::write(value, out)
            }

            fn split(bytes: &[u8]) -> Result<(&[u8], &[u8]), Error> {
                bytes.split_at_checked(size_of::<$name>()).ok_or(Error::Damaged("truncated integer"))
            }
        }
    )*};
}

numbers! {
    u32, u32, 0, |_| None;
    u64, u64, 0, Some;
    i32, u32, 1 << 31, |_| None;
    i64, u64, 1 << 63, |_| None;
}

/// The empty value, for jobs that need only keys. Output lines then have no tab.
impl Datum for () {
    type Ref<'a> = ();

    fn write((): (), _: &mut Vec<u8>) -> Result<(), Error> {
        Ok(())
    }

    fn read(_: &[u8]) -> Result<(), Error> {
        Ok(())
    }

    fn show((): (), _: &mut Vec<u8>) {}
}

impl Key for () {}

/// Pairs sort by the first element, then by the second, and are printed with a tab in between. The
/// first element must not contain a NUL byte if it is text or bytes.
impl<A: Delimited, B: Datum> Datum for (A, B) {
    type Ref<'a> = (A::Ref<'a>, B::Ref<'a>);

    fn write((first, second): Self::Ref<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        A::write_delimited(first, out)?;
        B::write(second, out)
    }

    fn read(bytes: &[u8]) -> Result<Self::Ref<'_>, Error> {
        let (first, second) = A::split(bytes)?;
        Ok((A::read(first)?, B::read(second)?))
    }

    fn show((first, second): Self::Ref<'_>, out: &mut Vec<u8>) {
        A::show(first, out);
        out.push(b'\t');
        B::show(second, out);
    }
}

impl<A: Delimited, B: Key> Key for (A, B) {}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop, prop_assert_eq, proptest};

    use super::{Datum, Key, Raw, Text};

    fn bytes<D: Datum>(value: D::Ref<'_>) -> Vec<u8> {
        D::encoded(value, &mut Vec::new()).unwrap().to_vec()
    }

    fn shown<D: Datum>(value: D::Ref<'_>) -> String {
        String::from_utf8(D::shown(value, &mut Vec::new()).to_vec()).unwrap()
    }

    /// Asserts that the encodings of two keys compare like the keys.
    fn check<'a, K: Key>(one: K::Ref<'a>, other: K::Ref<'a>)
    where
        K::Ref<'a>: Ord + std::fmt::Debug,
    {
        assert_eq!(bytes::<K>(one).cmp(&bytes::<K>(other)), one.cmp(&other), "{one:?} {other:?}");
    }

    proptest! {
        #[test]
        fn encoding_preserves_key_order(
            a in any::<i64>(), b in any::<i64>(),
            one in prop::collection::vec(1_u8..4, 0..5), other in prop::collection::vec(1_u8..4, 0..5),
        ) {
            check::<i64>(a, b);
            check::<u64>(a as u64, b as u64);
            check::<i32>(a as i32, b as i32);
            check::<u32>(a as u32, b as u32);
            check::<Raw>(&one, &other);
            check::<(Raw, i64)>((&one, a), (&other, b));
            check::<(i32, Raw)>((a as i32, &one), (b as i32, &other));
            check::<(Raw, (Raw, u64))>((&one, (&other, 1)), (&one, (&one, 2)));
        }

        #[test]
        fn encoding_round_trips(number in any::<i64>(), text in "[^\0]{0,8}", end in any::<Vec<u8>>()) {
            prop_assert_eq!(i64::read(&bytes::<i64>(number)).unwrap(), number);
            prop_assert_eq!(i32::read(&bytes::<i32>(number as i32)).unwrap(), number as i32);
            let pair = bytes::<(Text, (i64, Raw))>((&text, (number, &end)));
            let back = <(Text, (i64, Raw))>::read(&pair).unwrap();
            prop_assert_eq!(back, (text.as_str(), (number, end.as_slice())));
            prop_assert_eq!(shown::<i64>(number), number.to_string());
            prop_assert_eq!(shown::<u64>(number as u64), (number as u64).to_string());
        }
    }

    #[test]
    fn invalid_encodings_are_rejected() {
        assert!(u64::read(b"1234567").is_err());
        assert!(Text::read(b"\xff").is_err());
        assert!(<(Text, u64)>::read(b"no end").is_err());
        assert!(<(u64, u64)>::read(b"123").is_err());
        let nul = <(Text, ())>::encoded(("a\0b", ()), &mut Vec::new()).unwrap_err();
        assert!(nul.to_string().contains("NUL"), "{nul}");
    }
}

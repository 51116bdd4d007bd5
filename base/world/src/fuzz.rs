//! Describes decoders for the `fuzz` crate. Each crate that reads bytes from the network or a disk
//! lists its decoders in its own `fuzz.rs`.

/// A decoder under test.
pub struct Decoder {
    /// What the decoder reads.
    pub name: &'static str,
    /// Decodes the input and uses the result as the product does. Returns `None` for rejected
    /// input, and must never panic.
    ///
    /// If the format has a checksum, this function corrects the checksum first. Otherwise hardly
    /// any mutated input would reach the code behind the check.
    pub decode: fn(&[u8]) -> Option<()>,
    /// Valid inputs, from which the fuzzer starts.
    pub samples: fn() -> Vec<Vec<u8>>,
}

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[Decoder {
    name: "resolved hosts",
    decode: |input| {
        crate::real::known_hosts::parse(str::from_utf8(input).ok()?).pop_first().map(drop)
    },
    samples: || vec![b"192.0.2.1 host1\n::1 host2\n".into()],
}];

/// Splits `input` into messages, each of which follows its one-byte length.
pub fn split(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = input.split_first()?;
        let message;
        (message, input) = rest.split_at(rest.len().min(usize::from(*length)));
        Some(message)
    })
}

/// The inverse of [`split`].
///
/// # Panics
/// If a message is longer than 255 bytes.
pub fn join(messages: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut input = Vec::new();
    for message in messages {
        input.push(u8::try_from(message.as_ref().len()).expect("a short message"));
        input.extend_from_slice(message.as_ref());
    }
    input
}

/// Truncates `input` to `length` bytes, or pads it with zeros.
#[must_use]
pub fn resized(input: &[u8], length: usize) -> Vec<u8> {
    let mut bytes = input.to_vec();
    bytes.resize(length, 0);
    bytes
}

//! The decoders of NBD options and requests, for fuzzing.

use world::fuzz::Decoder;

use crate::protocol::{
    HandshakeOption, OPTION_HEADER_BYTES, OPTION_MAGIC, REQUEST_MAGIC, Request,
    decode_option_header,
};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "NBD option",
        decode: option,
        samples: || {
            vec![
                encode_option(7, b"\0\0\0\x01a\0\x01\0\x03"),
                encode_option(3, b""),
                encode_option(8, b""),
                encode_option(9, &encode_queries("", &["base:"])),
                encode_option(10, &encode_queries("a", &["qemu:other", "base:allocation"])),
            ]
        },
    },
    Decoder {
        name: "NBD request",
        decode: |input| Request::decode(input)?.validate(1 << 30, true).ok(),
        samples: || {
            [0, 1, 3, 4, 6, 7].map(|command| encode_request((command, 1), 512, 4096)).into()
        },
    },
];

fn option(input: &[u8]) -> Option<()> {
    let (number, length) = decode_option_header(input)?;
    HandshakeOption::decode(number, input.get(OPTION_HEADER_BYTES..)?.get(..length)?).map(drop)
}

/// An option as a client sends it.
pub(crate) fn encode_option(number: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&OPTION_MAGIC.to_be_bytes()[..], &number.to_be_bytes(), &length, payload].concat()
}

/// The payload of an option that lists or selects metadata contexts.
pub(crate) fn encode_queries(export: &str, queries: &[&str]) -> Vec<u8> {
    let string = |text: &str| [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat();
    let mut payload = string(export);
    payload.extend((queries.len() as u32).to_be_bytes());
    payload.extend(queries.iter().flat_map(|query| string(query)));
    payload
}

/// A request header as a client sends it. Its cookie is its offset.
pub(crate) fn encode_request((command, flags): (u16, u16), offset: u64, length: u32) -> Vec<u8> {
    let (kind, offset) = ([flags, command].map(u16::to_be_bytes), offset.to_be_bytes());
    [&REQUEST_MAGIC.to_be_bytes(), kind.as_flattened(), &offset, &offset, &length.to_be_bytes()]
        .concat()
}

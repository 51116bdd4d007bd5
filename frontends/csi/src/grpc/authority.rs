//! Replaces the header `:authority` in the requests of an HTTP/2 connection.
//!
//! When the kubelet registers a plugin, it sends the socket's path in that header. A path is not a
//! valid host name, so the HTTP/2 library would reset the stream.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const PREFACE_BYTES: usize = 24;
/// The bytes of a frame header that follow the length: the type, the flags and the stream.
const HEADER_REST_BYTES: usize = 6;
/// The protocol's default, which the server does not raise.
const MAX_FRAME_BYTES: usize = 16 << 10;

const HEADERS: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The index of `:authority` in the static table of HPACK.
const AUTHORITY: usize = 1;
/// The encoded new value. It is never longer than the old one, so the server's dynamic table keeps
/// every entry that the client's has, at the same index.
const REPLACEMENT: [u8; 2] = [1, b'x'];

/// Copies what a client sends to `server`, until either fails or closes.
pub(super) async fn copy_frames(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut preface = [0_u8; PREFACE_BYTES];
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;
    loop {
        let (mut length, mut rest) = ([0_u8; 4], [0_u8; HEADER_REST_BYTES]);
        client.read_exact(&mut length[1..]).await?;
        client.read_exact(&mut rest).await?;
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0_u8; length];
        client.read_exact(&mut payload).await?;
        // The kubelet sends neither padding nor priorities, and its headers fit in one frame.
        if rest[0] == HEADERS && rest[1] & !END_STREAM == END_HEADERS {
            payload = rewrite(&payload).unwrap_or(payload);
        }
        let length = (payload.len() as u32).to_be_bytes();
        server.write_all(&[&length[1..], &rest[..], &payload[..]].concat()).await?;
    }
}

/// The HPACK header block with its authority replaced; `None` if it is malformed.
pub(crate) fn rewrite(mut block: &[u8]) -> Option<Vec<u8>> {
    let mut result = Vec::with_capacity(block.len());
    while let Some(&first) = block.first() {
        let field = block;
        let (prefix_bits, is_literal) = match first {
            0x80.. => (7, false),
            0x40..0x80 => (6, true),
            // A change of the table's size.
            0x20..0x40 => (5, false),
            _ => (4, true),
        };
        let index = take_integer(&mut block, prefix_bits)?;
        if is_literal && index == 0 {
            take_string(&mut block)?;
        }
        let name = &field[..field.len() - block.len()];
        let has_value = is_literal && !take_string(&mut block)?.is_empty();
        if has_value && index == AUTHORITY {
            result.extend_from_slice(name);
            result.extend_from_slice(&REPLACEMENT);
        } else {
            result.extend_from_slice(&field[..field.len() - block.len()]);
        }
    }
    Some(result)
}

fn take_integer(input: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let limit = (1_usize << prefix_bits) - 1;
    let mut value = usize::from(*input.split_off_first()?) & limit;
    if value < limit {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *input.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_integer(input, 7)?;
    input.split_off(..length)
}

#[cfg(test)]
mod tests {
    use super::rewrite;

    #[test]
    fn only_the_authority_changes() {
        let others = b"\x3f\xe1\x1f\x83\x44\x02/a\x40\x02te\x01\x41\xbe".as_slice();
        let long_path = [b"\x41\x7f\x01".as_slice(), &[b'/'; 128]].concat();
        let rewritten = rewrite(&[others, &long_path, others].concat());
        assert_eq!(rewritten, Some([others, b"\x41\x01x", others].concat()));
        assert_eq!(rewrite(&long_path[..100]), None);
    }
}

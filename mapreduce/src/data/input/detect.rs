//! Recognizes the format of an input file from its first bytes and its extension.
//!
//! Magic bytes take precedence over the extension. A signature that text could start with, such as
//! `ORC` or `x^`, counts only if the following bytes are binary.

use std::io::Read as _;

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};
use lz4_flex::block::DecompressError;
use memchr::memmem;

use super::record::{HEAD_BYTES, RecordFormat};
use crate::data::codec::{Codec, lz4};

/// A lower bound on the uncompressed size of a Hadoop chunk that is not the last of its block.
const MIN_FULL_CHUNK_BYTES: usize = 32 << 10;
/// The most bytes that are decompressed to recognize a zlib stream.
const MAX_ZLIB_PROBE_BYTES: u64 = 64 << 10;
/// Size of a tar header.
const TAR_HEADER_BYTES: usize = 512;

/// The signatures of formats that jobs cannot read as text. Each counts only in a binary file.
const UNSUPPORTED: &[(&[u8], &str)] = &[
    (b"PK\x03\x04", "a zip archive"),
    (b"PK\x05\x06", "a zip archive"),
    (b"PK\x07\x08", "a zip archive"),
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive"),
    (b"Rar!\x1a\x07", "a RAR archive"),
    (b"MSCF\0\0\0\0", "a cabinet archive"),
    (b"070701", "a cpio archive"),
    (b"070702", "a cpio archive"),
    (b"070707", "a cpio archive"),
    (b"\xc7\x71", "a cpio archive"),
    (b"PAR1", "a Parquet file"),
    (b"PARE", "an encrypted Parquet file"),
    (b"ORC", "an ORC file"),
    (b"Obj\x01", "an Avro file"),
    (b"SEQ\x04", "a SequenceFile"),
    (b"SEQ\x05", "a SequenceFile"),
    (b"SEQ\x06", "a SequenceFile"),
    (b"RCF\x01", "an RCFile"),
    (b"ARROW1", "an Arrow file"),
    (b"FEA1", "a Feather file"),
    (b"\x89HDF\r\n\x1a\n", "an HDF5 file"),
    (b"\x93NUMPY", "a NumPy array"),
    (b"SQLite format 3\0", "an SQLite database"),
    (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "a Microsoft Office document"),
    (b"\x1f\x9d", "a .Z file of compress(1)"),
    (b"\x5d\0\0", "an LZMA file"),
    (b"LZIP\x01", "an lzip file"),
    (b"\x89LZO\0", "an lzop file"),
    (b"\x82SNAPPY\0", "a snappy-java stream"),
    (b"LZ4Block", "an lz4-java block stream"),
    (b"\xff\xfe\0\0", "UTF-32 text"),
    (b"\0\0\xfe\xff", "UTF-32 text"),
];

/// The outermost format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Plain,
    Compressed(Codec),
    /// Text that starts with a byte order mark.
    Utf16(&'static Encoding),
    /// A format that must not be parsed as text. The text describes it, such as `a zip archive`.
    Unsupported(&'static str),
}

/// Classifies a file by its first [`HEAD_BYTES`]. `path` is empty for decompressed data.
///
/// Fixed-length and whole-file records may hold any bytes. For those, only the magic bytes and the
/// extensions of the supported codecs count.
pub(crate) fn detect(head: &[u8], path: &str, records: &RecordFormat) -> Content {
    let head = &head[..head.len().min(HEAD_BYTES)];
    // An empty file is not corrupt, whatever its extension.
    if head.is_empty() {
        return Content::Plain;
    }
    if let Some(codec) = codec_with_magic(head) {
        return Content::Compressed(codec);
    }
    let is_text = records.is_text();
    if is_text && let Some(format) = unsupported_format(head, path) {
        return Content::Unsupported(format);
    }
    if let Some(codec) = Codec::from_path(path) {
        return Content::Compressed(codec);
    }
    match head {
        _ if !is_text => Content::Plain,
        [0xff, 0xfe, ..] => Content::Utf16(UTF_16LE),
        [0xfe, 0xff, ..] => Content::Utf16(UTF_16BE),
        _ if is_zlib(head) => Content::Compressed(Codec::Deflate),
        _ if !matches!(records, RecordFormat::Delimited(_)) && is_unmarked_utf16(head) => {
            Content::Unsupported("UTF-16 text without a byte order mark")
        }
        _ => hadoop_block_codec(head).map_or(Content::Plain, Content::Compressed),
    }
}

fn codec_with_magic(head: &[u8]) -> Option<Codec> {
    match head {
        [0x1f, 0x8b, 0x08, ..] => Some(Codec::Gzip),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(Codec::Zstd),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Codec::Xz),
        [b'B', b'Z', b'h', b'1'..=b'9', rest @ ..] => {
            // The block magic is printable, but the start pointer after its checksum is not.
            let has_block =
                rest.starts_with(b"1AY&SY") && rest.get(10).is_none_or(|byte| *byte < 8);
            let is_empty = rest.starts_with(b"\x17\x72\x45\x38\x50\x90");
            (has_block || is_empty).then_some(Codec::Bzip2)
        }
        _ if lz4::is_frame(head) => Some(Codec::Lz4),
        _ if head.starts_with(b"\xff\x06\0\0sNaPpY") => Some(Codec::Snappy),
        // Or LZ4: the first frame that tells them apart may lie beyond `head`.
        _ if lz4::is_skippable_frame(head) => Some(Codec::Zstd),
        _ => None,
    }
}

fn unsupported_format(head: &[u8], path: &str) -> Option<&'static str> {
    if is_tar(head) {
        return Some("a tar archive");
    }
    if head.starts_with(b"!<arch>\n") && head.get(66..68) == Some(b"`\n") {
        return Some("an ar archive");
    }
    let has_extension = |wanted: &str| {
        path.rsplit_once('.').is_some_and(|(_, found)| found.eq_ignore_ascii_case(wanted))
    };
    let format = match UNSUPPORTED.iter().find(|(magic, _)| head.starts_with(magic)) {
        Some((_, format)) => format,
        // A continuation marker, the length of the schema, and the offset of its root table.
        None if matches!(head, [0xff, 0xff, 0xff, 0xff, _, _, _, 0, _, 0, 0, 0, ..]) => {
            "an Arrow stream"
        }
        // Brotli has no magic bytes.
        None if has_extension("br") => "a Brotli file",
        None => return None,
    };
    is_binary(head).then_some(format)
}

/// Whether `head` cannot be text. Text in an 8-bit encoding has no control characters, and text
/// with control characters as separators, as Hive or `find -print0` write it, is UTF-8.
fn is_binary(head: &[u8]) -> bool {
    let has_control = head.iter().any(|byte| matches!(byte, 0..=8 | 14..=26 | 28..=31));
    // A character that is cut off at the end is valid.
    let is_invalid = std::str::from_utf8(head).is_err_and(|error| error.error_len().is_some());
    has_control && (is_invalid || memmem::find(head, b"\0\0").is_some())
}

/// Checks the header checksum, which unlike the `ustar` magic exists in all tar formats.
fn is_tar(head: &[u8]) -> bool {
    let Some(header) = head.get(..TAR_HEADER_BYTES) else { return false };
    let field = &header[148..156];
    if !field.contains(&0) && !header[257..].starts_with(b"ustar") {
        return false;
    }
    let digits = std::str::from_utf8(field).unwrap_or_default().trim_matches(['\0', ' ']);
    let sum = |bytes: &[u8]| bytes.iter().map(|byte| u32::from(*byte)).sum::<u32>();
    // The checksum field itself counts as blanks.
    u32::from_str_radix(digits, 8) == Ok(sum(header) - sum(field) + sum(&[b' '; 8]))
}

/// The zlib header has only two bytes, so the data must also decompress.
fn is_zlib(head: &[u8]) -> bool {
    let [method, flags, ..] = *head else { return false };
    // Deflate, a window of at most 32 KiB, no preset dictionary, and the header's check bits.
    let is_checked = u16::from_be_bytes([method, flags]).is_multiple_of(31);
    if method & 0x8f != 0x08 || flags & 0x20 != 0 || !is_checked {
        return false;
    }
    let mut decoder = flate2::bufread::ZlibDecoder::new(head).take(MAX_ZLIB_PROBE_BYTES);
    match std::io::copy(&mut decoder, &mut std::io::sink()) {
        // A stream that has ended has passed its checksum.
        Ok(length) => length < MAX_ZLIB_PROBE_BYTES || is_binary(head),
        // A short text can look like a truncated stream, so that needs the usual window of 32 KiB.
        Err(error) => {
            error.kind() == std::io::ErrorKind::UnexpectedEof
                && is_binary(head)
                && (head.len() == HEAD_BYTES || method == 0x78)
        }
    }
}

/// Whether `head` is lines of mostly Latin-1 characters in 16-bit units.
fn is_unmarked_utf16(head: &[u8]) -> bool {
    let to_unit = match head {
        [1..=255, 0, ..] => u16::from_le_bytes,
        [0, 1..=255, ..] => u16::from_be_bytes,
        _ => return false,
    };
    let units = || head.as_chunks().0.iter().copied().map(to_unit);
    units().any(|unit| unit == u16::from(b'\n'))
        && units().all(|unit| unit >= 9)
        && units().filter(|unit| *unit < 256).count() * 2 > units().count()
}

/// Recognizes Hadoop's block format by the lengths and the start of its first chunk.
fn hadoop_block_codec(head: &[u8]) -> Option<Codec> {
    let [0, _, _, _, 0, _, _, _, data @ ..] = head else { return None };
    let plain = u32::from_be_bytes(*head.first_chunk()?) as usize;
    let compressed = u32::from_be_bytes(*head[4..].first_chunk()?) as usize;
    if plain == 0 || compressed == 0 || compressed > snap::raw::max_compress_len(plain) {
        return None;
    }
    let chunk = &data[..compressed.min(data.len())];
    let snappy_length = snap::raw::decompress_len(chunk).unwrap_or(0);
    if snappy_length == plain {
        return Some(Codec::HadoopSnappy);
    }
    let is_first_of_several = |length| (MIN_FULL_CHUNK_BYTES..plain).contains(&length);
    let is_lz4 = match lz4_flex::block::decompress_into(chunk, &mut vec![0; plain]) {
        Ok(length) => length == plain || is_first_of_several(length) || chunk.len() < compressed,
        Err(DecompressError::LiteralOutOfBounds | DecompressError::ExpectedAnotherByte) => {
            chunk.len() < compressed
        }
        Err(_) => false,
    };
    if is_lz4 {
        return Some(Codec::HadoopLz4);
    }
    is_first_of_several(snappy_length).then_some(Codec::HadoopSnappy)
}

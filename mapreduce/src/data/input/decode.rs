//! Turns the bytes of an input file into the bytes of its records, by removing each layer of
//! compression and transcoding UTF-16. All calls block.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use bytes::{Buf as _, Bytes};

use super::{
    detect::{Content, detect},
    record::{HEAD_BYTES, RecordFormat},
    utf16::Utf16Reader,
};
use crate::{
    data::codec::{
        Codec,
        decode::{Source, decoder, memory_problem},
        lz4,
    },
    error::Error,
};

/// Maximum number of nested compression formats, which bounds the memory of the decoders.
const MAX_LAYERS: usize = 3;
/// The end of every message about the format of a file.
const RAW_HINT: &str = "--raw or -D plumeria.input.raw=true reads files without decoding them";

/// The decoded content of one file.
pub(crate) struct Decoded {
    path: String,
    source: Source,
    /// The layers of compression, outermost first.
    codecs: Vec<Codec>,
    is_utf16: bool,
}

/// Why a file cannot be decoded.
pub(crate) enum DecodeError {
    Unsupported(Error),
    Corrupt(Error),
}

impl From<DecodeError> for Error {
    fn from(error: DecodeError) -> Self {
        let (DecodeError::Unsupported(error) | DecodeError::Corrupt(error)) = error;
        error
    }
}

impl Decoded {
    /// Detects the layers of the file at `path`, whose bytes are the concatenation of `parts`.
    pub(crate) fn open(
        parts: impl Iterator<Item = Bytes> + 'static,
        path: &str,
        records: &RecordFormat,
    ) -> Result<Self, DecodeError> {
        let source = Box::new(PartsReader { parts, current: Bytes::new() });
        let mut file = Self { path: path.to_owned(), source, codecs: Vec::new(), is_utf16: false };
        loop {
            let head = file.read(HEAD_BYTES).map_err(DecodeError::Corrupt)?;
            let content = detect(&head, if file.codecs.is_empty() { path } else { "" }, records);
            let is_skippable = lz4::is_skippable_frame(&head);
            let source: Source = Box::new(Read::chain(Cursor::new(head), file.source));
            match content {
                Content::Plain => return Ok(Self { source, ..file }),
                Content::Utf16(encoding) => {
                    let source = Box::new(BufReader::new(Utf16Reader::new(encoding, source)));
                    return Ok(Self { source, is_utf16: true, ..file });
                }
                Content::Unsupported(format) => {
                    return Err(DecodeError::Unsupported(unsupported(path, format, &file.codecs)));
                }
                Content::Compressed(_) if file.codecs.len() == MAX_LAYERS => {
                    let error = unsupported(path, "another compressed file", &file.codecs);
                    return Err(DecodeError::Unsupported(error));
                }
                Content::Compressed(codec) => {
                    let failed = |error| DecodeError::Corrupt(corrupt(path, "zstd or lz4", &error));
                    let (codec, source) = match is_skippable {
                        true => after_skippable_frames(source).map_err(failed)?,
                        false => (codec, source),
                    };
                    file.codecs.push(codec);
                    let failed = |error| DecodeError::Corrupt(corrupt(path, codec.name(), &error));
                    file.source = Box::new(BufReader::new(decoder(codec, source).map_err(failed)?));
                }
            }
        }
    }

    /// The codec, if decompressing with it is all that the file needs.
    pub(crate) fn only_codec(&self) -> Option<Codec> {
        match self.codecs[..] {
            [codec] if !self.is_utf16 => Some(codec),
            _ => None,
        }
    }

    /// Returns the next `length` bytes, or fewer at the end of the file.
    pub(crate) fn read(&mut self, length: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        match self.source.by_ref().take(length as u64).read_to_end(&mut bytes) {
            Ok(_) => Ok(bytes),
            Err(error) => {
                let mut layers: Vec<_> = self.codecs.iter().map(|codec| codec.name()).collect();
                layers.extend(self.is_utf16.then_some("UTF-16"));
                Err(corrupt(&self.path, &layers.join(" or "), &error))
            }
        }
    }
}

/// Skips the frames that LZ4 and Zstandard have in common. Returns the codec and the rest.
fn after_skippable_frames(mut source: Source) -> io::Result<(Codec, Source)> {
    let Some(magic) = lz4::next_word(&mut source)? else { return Ok((Codec::Lz4, source)) };
    let codec = if lz4::is_frame(&magic) { Codec::Lz4 } else { Codec::Zstd };
    Ok((codec, Box::new(Read::chain(Cursor::new(magic), source))))
}

/// The error for a file in a `format` that is not text, found inside the layers `codecs`.
pub(crate) fn unsupported(path: &str, format: &str, codecs: &[Codec]) -> Error {
    let names: Vec<_> = codecs.iter().rev().map(|codec| codec.name()).collect();
    let compression = match names.is_empty() {
        true => String::new(),
        false => format!(" compressed with {}", names.join(" and ")),
    };
    let reason = format!(
        "the file is {format}{compression}, which jobs cannot read as text; extract or convert \
         the file, or remove it from the input ({RAW_HINT})"
    );
    Error::Input { path: path.to_owned(), reason }
}

/// The error for a file whose data in `format` does not decode.
pub(crate) fn corrupt(path: &str, format: &str, error: &io::Error) -> Error {
    if let Some(reason) = memory_problem(error) {
        return Error::Input { path: path.to_owned(), reason: reason.to_owned() };
    }
    let reason = match error.kind() {
        io::ErrorKind::UnexpectedEof => "unexpected end of file".to_owned(),
        _ => error.to_string(),
    };
    let reason = format!("corrupt or truncated {format} data: {reason} ({RAW_HINT})");
    Error::Input { path: path.to_owned(), reason }
}

/// Reads the concatenation of a sequence of buffers.
struct PartsReader<I> {
    parts: I,
    current: Bytes,
}

impl<I: Iterator<Item = Bytes>> BufRead for PartsReader<I> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.current.is_empty() {
            self.current = self.parts.find(|part| !part.is_empty()).unwrap_or_default();
        }
        Ok(&self.current)
    }

    fn consume(&mut self, length: usize) {
        self.current.advance(length);
    }
}

impl<I: Iterator<Item = Bytes>> Read for PartsReader<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = Read::read(&mut self.fill_buf()?, buffer)?;
        self.consume(length);
        Ok(length)
    }
}

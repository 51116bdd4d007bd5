//! Transcodes UTF-16 to UTF-8. Malformed text is an error and is never replaced.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};

const BUFFER_BYTES: usize = 32 << 10;

/// Reads UTF-8, without a byte order mark, from a source of UTF-16.
pub(super) struct Utf16Reader<R> {
    source: R,
    decoder: Decoder,
    /// Bytes consumed from `source`.
    offset: u64,
    finished: bool,
    utf8: Vec<u8>,
    /// The part of `utf8` that has not been returned yet.
    unread: std::ops::Range<usize>,
}

impl<R: BufRead> Utf16Reader<R> {
    pub(super) fn new(encoding: &'static Encoding, source: R) -> Self {
        let (decoder, utf8) = (encoding.new_decoder_with_bom_removal(), vec![0; BUFFER_BYTES]);
        Self { source, decoder, offset: 0, finished: false, utf8, unread: 0..0 }
    }
}

impl<R: BufRead> Read for Utf16Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && !self.finished {
            let input = self.source.fill_buf()?;
            self.finished = input.is_empty();
            let (result, consumed, written) = self.decoder.decode_to_utf8_without_replacement(
                input,
                &mut self.utf8,
                self.finished,
            );
            self.source.consume(consumed);
            self.offset += consumed as u64;
            if let DecoderResult::Malformed(..) = result {
                let offset = self.offset;
                return Err(io::Error::other(format!("invalid character before byte {offset}")));
            }
            self.unread = 0..written;
        }
        let length = (&self.utf8[self.unread.clone()]).read(buffer)?;
        self.unread.start += length;
        Ok(length)
    }
}

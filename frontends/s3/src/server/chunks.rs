//! Bounds the chunks of a body with the encoding `aws-chunked`.
//!
//! `s3s` holds each chunk in memory, and accepts a body that ends between two chunks. A client may
//! send a whole object as one unsigned chunk, so those are split as they arrive. A signed chunk
//! cannot be split, so its size is limited.

use std::{collections::VecDeque, io};

use bytes::Bytes;

const MAX_SIGNED_CHUNK_BYTES: u64 = 16 << 20;
const MAX_LINE_BYTES: usize = 256;
const LINE_END: &[u8] = b"\r\n";

enum State {
    /// In the line with a chunk's size.
    Header,
    /// This many bytes of the chunk remain.
    Data(u64),
    /// In the empty line after the data.
    DataEnd,
    /// After the last chunk, which is empty.
    Trailers,
}

/// Rewrites one body.
pub(super) struct Chunks {
    is_signed: bool,
    state: State,
    /// The part of the current line that has arrived.
    line: Vec<u8>,
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

impl Chunks {
    pub(super) const fn new(is_signed: bool) -> Self {
        Self { is_signed, state: State::Header, line: Vec::new() }
    }

    /// Takes the next bytes of the body, and appends those of the new body to `output`.
    pub(super) fn push(
        &mut self,
        mut input: Bytes,
        output: &mut VecDeque<Bytes>,
    ) -> io::Result<()> {
        if self.is_signed {
            output.push_back(input.clone());
        }
        let is_rewritten = !self.is_signed;
        let mut emit = |bytes: Bytes| output.extend(is_rewritten.then_some(bytes));
        while !input.is_empty() {
            match self.state {
                State::Header => {
                    let Some(line) = self.take_line(&mut input)? else { break };
                    let size = self.parse_size(&line)?;
                    self.state = if size == 0 { State::Trailers } else { State::Data(size) };
                    if size == 0 {
                        emit(Bytes::from_static(b"0\r\n"));
                    }
                }
                State::Data(left) => {
                    let data = input.split_to(left.min(input.len() as u64) as usize);
                    let left = left - data.len() as u64;
                    self.state = if left == 0 { State::DataEnd } else { State::Data(left) };
                    emit(format!("{:x}\r\n", data.len()).into());
                    emit(data);
                    emit(Bytes::from_static(LINE_END));
                }
                State::DataEnd => match self.take_line(&mut input)? {
                    Some(line) if line.is_empty() => self.state = State::Header,
                    Some(_) => return Err(invalid("a chunk is longer than its header says")),
                    None => break,
                },
                State::Trailers => emit(std::mem::take(&mut input)),
            }
        }
        Ok(())
    }

    /// Checks that the body was complete.
    pub(super) fn finish(self) -> io::Result<()> {
        match self.state {
            State::Trailers => Ok(()),
            _ => Err(invalid("the body ends before its last chunk")),
        }
    }

    /// Consumes `input` up to the end of a line. Returns the line if it is complete.
    fn take_line(&mut self, input: &mut Bytes) -> io::Result<Option<Vec<u8>>> {
        let end = input.iter().position(|byte| *byte == b'\n');
        let part = input.split_to(end.map_or(input.len(), |end| end + 1));
        if self.line.len() + part.len() > MAX_LINE_BYTES {
            return Err(invalid("the header of a chunk is too long"));
        }
        self.line.extend_from_slice(&part);
        if end.is_none() {
            return Ok(None);
        }
        let line = std::mem::take(&mut self.line);
        let text = line.strip_suffix(LINE_END).ok_or_else(|| invalid("a line lacks its CR"))?;
        Ok(Some(text.to_vec()))
    }

    fn parse_size(&self, line: &[u8]) -> io::Result<u64> {
        let digits = line.split(|byte| *byte == b';').next().unwrap_or_default();
        // `s3s` reads only eight digits, and must not find another size in a line that it gets.
        let max_digits = if self.is_signed { 8 } else { 16 };
        let size = std::str::from_utf8(digits)
            .ok()
            .filter(|_| digits.len() <= max_digits && digits.iter().all(u8::is_ascii_hexdigit))
            .and_then(|digits| u64::from_str_radix(digits, 16).ok())
            .ok_or_else(|| invalid("the size of a chunk is malformed"))?;
        if self.is_signed && size > MAX_SIGNED_CHUNK_BYTES {
            return Err(invalid("a signed chunk may have at most 16 MiB"));
        }
        Ok(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite(is_signed: bool, body: &str, step: usize) -> io::Result<String> {
        let (mut chunks, mut output) = (Chunks::new(is_signed), VecDeque::new());
        for piece in body.as_bytes().chunks(step) {
            chunks.push(Bytes::copy_from_slice(piece), &mut output)?;
        }
        chunks.finish()?;
        Ok(String::from_utf8(output.into_iter().flatten().collect()).unwrap())
    }

    #[test]
    fn unsigned_chunks_are_split_as_they_arrive() {
        let body = "a\r\n01234\r\n789\r\n0\r\nx-amz-checksum-crc32:AAAA\r\n\r\n";
        assert_eq!(rewrite(false, body, body.len()).unwrap(), body);
        assert_eq!(
            rewrite(false, body, 8).unwrap(),
            "5\r\n01234\r\n5\r\n\r\n789\r\n0\r\nx-amz-checksum-crc32:AAAA\r\n\r\n"
        );
    }

    #[test]
    fn signed_chunks_are_unchanged_and_limited() {
        let body = "3;chunk-signature=ab\r\nxyz\r\n0;chunk-signature=cd\r\n\r\n";
        for step in 1..body.len() {
            assert_eq!(rewrite(true, body, step).unwrap(), body);
        }
        let error = rewrite(true, "1000001;chunk-signature=ab\r\n", 100).unwrap_err();
        assert!(error.to_string().contains("16 MiB"), "{error}");
    }

    #[test]
    fn truncated_and_malformed_bodies_fail() {
        let body = "3\r\nxyz\r\n0\r\n";
        for end in 0..body.len() {
            assert!(rewrite(false, &body[..end], 2).is_err(), "cut at {end}");
        }
        for body in ["2\r\nxyz\r\n0\r\n", "+3\r\nxyz\r\n0\r\n", "3\nxyz\r\n0\r\n", "\r\n"] {
            assert!(rewrite(false, body, 2).is_err(), "{body:?}");
        }
    }
}

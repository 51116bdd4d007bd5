//! The body of a PUT or a part, and the checks of its length and its checksums.

use async_trait::async_trait;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures_util::StreamExt as _;
use http::{HeaderMap, StatusCode};
use s3s::{StdError, TrailingHeaders, dto::StreamingBlob};
use world::buffer::Buffer;

use crate::{
    checksum::{Checksum, hex},
    error::{Code, Error, Result, custom, reply},
    headers::text,
    limits::MAX_PUT_BYTES,
    record::Content,
    writer::{CHUNK_BYTES, Source},
};

/// How much of a refused body is read. Many clients see the reply only after they have sent it all.
const MAX_DISCARDED_BYTES: u64 = 64 << 20;

pub(crate) fn too_large() -> Error {
    reply(Code::EntityTooLarge, "One request stores at most 5 GiB. Use a multipart upload.")
}

pub(crate) struct Body {
    /// `None` after the end or an error.
    stream: Option<StreamingBlob>,
    /// Received, and not yet part of a chunk.
    pending: Bytes,
    announced: Option<u64>,
    received: u64,
    /// The client sends nothing until the body is read.
    awaits_continue: bool,
}

impl Body {
    pub(crate) fn new(stream: Option<StreamingBlob>, headers: &HeaderMap) -> Self {
        let length = text(headers, "x-amz-decoded-content-length")
            .or_else(|| text(headers, "content-length"));
        Self {
            stream,
            pending: Bytes::new(),
            announced: length.and_then(|length| length.parse().ok()),
            received: 0,
            awaits_continue: headers.contains_key("expect"),
        }
    }

    pub(crate) fn check_length(&self) -> Result<()> {
        if self.announced > Some(MAX_PUT_BYTES) { Err(too_large()) } else { Ok(()) }
    }

    /// Returns whether there is more data, and then has some in `pending`.
    pub(crate) async fn has_more(&mut self) -> Result<bool> {
        self.awaits_continue = false;
        while self.pending.is_empty() {
            let Some(mut stream) = self.stream.take() else { return Ok(false) };
            let Some(piece) = stream.next().await else {
                let is_short = self.announced > Some(self.received);
                return if is_short { Err(wrong_length()) } else { Ok(false) };
            };
            self.pending = piece.map_err(|error| from_stream(&error))?;
            self.received += self.pending.len() as u64;
            match self.announced {
                Some(announced) if self.received > announced => return Err(wrong_length()),
                None if self.received > MAX_PUT_BYTES => return Err(too_large()),
                _ => self.stream = Some(stream),
            }
        }
        Ok(true)
    }

    /// Reads the rest of a body that was refused, unless that is long.
    pub(crate) async fn discard(&mut self) {
        let limit = self.received + MAX_DISCARDED_BYTES;
        if self.awaits_continue || self.announced > Some(limit) {
            return;
        }
        while self.received <= limit && self.has_more().await.unwrap_or(false) {
            self.pending = Bytes::new();
        }
    }
}

#[async_trait]
impl Source for Body {
    async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        if !self.has_more().await? {
            return Ok(None);
        }
        let delivered = self.received - self.pending.len() as u64;
        let left = self.announced.map_or(CHUNK_BYTES, |announced| announced - delivered);
        let mut buffer = Buffer::new(left.min(CHUNK_BYTES) as usize);
        let mut filled = 0;
        while filled < buffer.len() {
            if !self.has_more().await? {
                return Ok(Some(Bytes::copy_from_slice(&buffer[..filled])));
            }
            let piece = self.pending.split_to(self.pending.len().min(buffer.len() - filled));
            buffer[filled..filled + piece.len()].copy_from_slice(&piece);
            filled += piece.len();
        }
        Ok(Some(buffer.freeze()))
    }
}

fn wrong_length() -> Error {
    reply(Code::IncompleteBody, "The body does not have the announced length.")
}

fn from_stream(error: &StdError) -> Error {
    // `s3s` does not export the types of these errors.
    let cause = format!("{error:?}");
    if cause.contains("Sha256Mismatch") {
        let message = "The body does not match x-amz-content-sha256.";
        Error::Reply(custom("XAmzContentSHA256Mismatch", StatusCode::BAD_REQUEST, message))
    } else if cause.contains("SignatureMismatch") {
        reply(Code::SignatureDoesNotMatch, "A chunk of the body has a wrong signature.")
    } else if cause.contains("TimedOut") {
        reply(Code::RequestTimeout, "The body did not arrive in time.")
    } else {
        reply(Code::IncompleteBody, format!("The body cannot be read: {error}"))
    }
}

/// The hashes that the client states for a body.
pub(crate) struct Expected {
    /// In hexadecimal.
    md5: Option<String>,
    checksum: Option<Checksum>,
    needs_trailer: bool,
    trailers: Option<TrailingHeaders>,
}

impl Expected {
    pub(crate) fn new(headers: &HeaderMap, trailers: Option<TrailingHeaders>) -> Result<Self> {
        let decode = |value: &http::HeaderValue| {
            let md5 = BASE64_STANDARD.decode(value).ok().and_then(|md5| md5.try_into().ok());
            md5.map(hex).ok_or_else(|| {
                reply(Code::InvalidDigest, "Content-MD5 must be 16 bytes in Base64.")
            })
        };
        Ok(Self {
            md5: headers.get("content-md5").map(decode).transpose()?,
            checksum: Checksum::from_headers(headers),
            needs_trailer: headers.contains_key("x-amz-trailer"),
            trailers,
        })
    }

    /// Checks the hashes of a body that was read to its end.
    pub(crate) fn verify(&self, computed: &Content) -> Result<()> {
        if self.md5.as_ref().is_some_and(|md5| *md5 != computed.etag) {
            return Err(reply(Code::BadDigest, "The data does not match Content-MD5."));
        }
        let trailer = self.trailers.as_ref().and_then(|it| it.read(Checksum::from_headers)?);
        if self.needs_trailer && trailer.is_none() {
            return Err(reply(Code::IncompleteBody, "The announced checksum trailer is missing."));
        }
        self.checksum
            .iter()
            .chain(&trailer)
            .try_for_each(|it| it.verify(computed.checksum.as_ref()))
    }
}

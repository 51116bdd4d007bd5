//! The server's decoders of requests, for fuzzing.

use std::collections::VecDeque;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use world::fuzz::{Decoder, join, split};

use super::{check_request, chunks::Chunks};
use crate::requests::{Hosts, Plan, copy_source};

/// A request's URI, and then the name and the value of each header.
pub(crate) const REQUEST: Decoder = Decoder {
    name: "request",
    decode: |input| {
        let (mut parts, mut headers) = (split(input), HeaderMap::new());
        let uri = parts.next()?.try_into().ok()?;
        while let Some((name, value)) = parts.next().zip(parts.next()) {
            let value = HeaderValue::from_bytes(value).ok()?;
            headers.try_append(HeaderName::from_bytes(name).ok()?, value).ok()?;
        }
        check_request(&Method::POST, &uri, &headers).ok()?;
        Plan::new(&Hosts::new(&[]), &Method::PUT, &uri, &mut headers).ok()?;
        headers.values().for_each(|value| drop(copy_source(value)));
        Some(())
    },
    samples: || {
        vec![
            join([
                "/b/k?X-Amz-Signature=0&X-Amz-Expires=9&X-Amz-SignedHeaders=host&x-amz-copy-source=a%2Fb",
            ]),
            join(["/b", "authorization", "AWS4-HMAC-SHA256 SignedHeaders=host, Signature=0"]),
        ]
    },
};

/// The pieces in which a body with the encoding `aws-chunked` arrives.
pub(crate) const CHUNKS: Decoder = Decoder {
    name: "chunks",
    decode: |input| {
        let rewrite = |is_signed| {
            let (mut chunks, mut output) = (Chunks::new(is_signed), VecDeque::new());
            for piece in split(input) {
                chunks.push(Bytes::copy_from_slice(piece), &mut output).ok()?;
            }
            chunks.finish().ok()
        };
        rewrite(true).and(rewrite(false))
    },
    samples: || vec![join(["3;chunk-signature=0\r\nx", "yz\r", "\n0\r\na:b\r\n\r\n"])],
};

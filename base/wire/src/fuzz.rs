//! The decoders of frames, handshakes and certificates, for fuzzing.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::FutureExt as _;
use world::{
    Wall,
    fuzz::{Decoder, resized},
};

use crate::{
    auth::{Grant, Principal},
    bulk::frame::{FRAME_LIMIT, FrameType, HANDSHAKE, HEADER_SIZE, Header, Hello, Message, crc32c},
    identity::{ClusterId, Identity, NodeId, Role},
    pki::{Authority, CertificateInfo, NodeKey, SigningRequest, parse_certificates},
};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder { name: "frame header", decode: frame_header, samples: frame_headers },
    Decoder {
        name: "hello",
        decode: |input| {
            IDENTITY.negotiate_version(Hello::decode(input).ok()?.identity.versions).ok().map(drop)
        },
        samples: || vec![Hello { identity: IDENTITY, window: 1 }.encode().head.into()],
    },
    Decoder {
        name: "identity header",
        decode: |input| IDENTITY.read_header(str::from_utf8(input).ok()?).ok().map(drop),
        samples: || vec![IDENTITY.to_header().into()],
    },
    Decoder { name: "grant", decode: grant, samples: || vec![b"jobs:1000:1000:27".into()] },
    Decoder {
        name: "certificate",
        decode: |input| CertificateInfo::from_der(input).ok().map(drop),
        samples: || certificate().into_iter().collect(),
    },
    Decoder { name: "signing request", decode: signing_request, samples: signing_requests },
    Decoder {
        name: "relay target",
        decode: |mut input| crate::tls::read_address(&mut input).now_or_never()?.ok().map(drop),
        samples: || vec![b"\x0a\x00host1:7000".into()],
    },
];

const IDENTITY: Identity = Identity::new(ClusterId(7), NodeId(1), Role::Mount);

fn frame_header(input: &[u8]) -> Option<()> {
    let mut bytes: [u8; HEADER_SIZE] = resized(input, HEADER_SIZE).try_into().ok()?;
    bytes[4..8].fill(0);
    let crc = crc32c(&bytes);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    let header = Header::decode(&bytes, HANDSHAKE, FRAME_LIMIT).ok()?;
    assert_eq!(header.encode(HANDSHAKE), bytes);
    Some(())
}

fn frame_headers() -> Vec<Vec<u8>> {
    let header = Header::for_message(FrameType::Request, 1, 5, &Message::new(1, "head", "body"));
    header.into_iter().map(|header| header.encode(HANDSHAKE).into()).collect()
}

fn grant(input: &[u8]) -> Option<()> {
    let grant: Grant = str::from_utf8(input).ok()?.parse().ok()?;
    assert_eq!(grant.to_string().parse().ok(), Some(grant));
    Some(())
}

fn request_pem() -> Option<String> {
    NodeKey::generate().ok()?.signing_request().ok()
}

fn certificate() -> Option<Vec<u8>> {
    let now = Wall { seconds: 1_800_000_000, nanos: 0 };
    let request = SigningRequest::from_pem(&request_pem()?).ok()?;
    let principal = Principal::new(IDENTITY.cluster, 1, [Grant::Mount, Grant::Block(NodeId(2))]);
    let authority = Authority::create(IDENTITY.cluster, now).ok()?;
    let pem = authority.issue(&request, &principal, now, Duration::from_secs(60)).ok()?;
    Some(parse_certificates(&pem).ok()?[0].to_vec())
}

/// Takes the binary form, because few mutations of base64 text are valid.
fn signing_request(input: &[u8]) -> Option<()> {
    let pem = format!(
        "-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n",
        STANDARD.encode(input)
    );
    SigningRequest::from_pem(&pem).ok().map(drop)
}

fn signing_requests() -> Vec<Vec<u8>> {
    let pem = request_pem().unwrap_or_default();
    let text: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    STANDARD.decode(text).into_iter().collect()
}

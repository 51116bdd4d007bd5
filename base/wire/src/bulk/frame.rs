//! The bulk frame format. Decoding checks all lengths before anything is allocated.
//!
//! ```text
//!  0 magic u16 | 2 version u16 | 4 CRC32C of the header without this field u32
//!  8 request id u64
//! 16 kind u16 | 18 type u8 | 19 flags u8 | 20 deadline in ms, 0 = none, u32
//! 24 head length u32 | 28 body length u32
//! 32 CRC32C of the head u32 | 36 CRC32C of the body u32
//! 40..64 zero
//! 64 head, then body
//! ```
//! All integers are little-endian. Handshake frames always have version 1. Later frames have the
//! negotiated version. Flag 1 means that the body has no CRC, because the head
//! holds checksums that the receiver verifies.

use bytes::Bytes;

use crate::{
    error::Error,
    identity::{ClusterId, Identity, NodeId, Role},
    version::{Version, Versions},
};

/// The maximum combined size of a frame's head and body, in bytes.
pub const FRAME_LIMIT: u32 = 64 << 20;

pub(crate) const HEADER_SIZE: usize = 64;
const MAGIC: u16 = 0x4c50;
/// The version of handshake frames.
pub(crate) const HANDSHAKE: Version = Version(1);

/// The flag of a frame whose body has no CRC.
const NO_BODY_CRC: u8 = 1;

/// A request or reply: a type, small metadata, and a payload that is never copied.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Message {
    /// The message type, defined by the service.
    pub kind: u16,
    /// Small metadata, by convention a protobuf message.
    pub head: Bytes,
    /// The payload.
    pub body: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameType {
    /// The client's first frame, with its identity.
    Hello = 1,
    /// The server accepts, with its identity and window.
    Welcome = 2,
    /// The server refuses the connection or, over TLS, one request. The head is the reason as text.
    Refuse = 3,
    Request = 4,
    Reply = 5,
    /// The request was not started because its deadline had passed.
    Expired = 6,
    Ping = 7,
    Pong = 8,
}

impl FrameType {
    fn from_number(number: u8) -> Option<Self> {
        const ALL: [FrameType; 8] = [
            FrameType::Hello,
            FrameType::Welcome,
            FrameType::Refuse,
            FrameType::Request,
            FrameType::Reply,
            FrameType::Expired,
            FrameType::Ping,
            FrameType::Pong,
        ];
        ALL.into_iter().find(|known| *known as u8 == number)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) frame: FrameType,
    pub(crate) id: u64,
    pub(crate) kind: u16,
    pub(crate) deadline_ms: u32,
    pub(crate) head_length: u32,
    pub(crate) body_length: u32,
    head_crc: u32,
    body_crc: Option<u32>,
}

pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

impl Header {
    /// Builds the header for `message`. Fails if the message exceeds [`FRAME_LIMIT`].
    pub(crate) fn for_message(
        frame: FrameType,
        id: u64,
        deadline_ms: u32,
        message: &Message,
    ) -> Result<Self, Error> {
        let header = Self::without_body_crc(frame, id, deadline_ms, message)?;
        Ok(Self { body_crc: Some(crc32c(&message.body)), ..header })
    }

    /// As [`Header::for_message`], for a body whose checksums are in the head.
    pub(crate) fn without_body_crc(
        frame: FrameType,
        id: u64,
        deadline_ms: u32,
        message: &Message,
    ) -> Result<Self, Error> {
        let size = message.head.len() as u64 + message.body.len() as u64;
        if size > u64::from(FRAME_LIMIT) {
            return Err(Error::TooLarge { size, limit: u64::from(FRAME_LIMIT) });
        }
        Ok(Self {
            frame,
            id,
            kind: message.kind,
            deadline_ms,
            head_length: message.head.len() as u32,
            body_length: message.body.len() as u32,
            head_crc: crc32c(&message.head),
            body_crc: None,
        })
    }

    /// Returns this header with another request id.
    pub(crate) fn with_id(self, id: u64) -> Self {
        Self { id, ..self }
    }

    pub(crate) fn encode(&self, version: Version) -> [u8; HEADER_SIZE] {
        let mut bytes = [0; HEADER_SIZE];
        bytes[0..2].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[2..4].copy_from_slice(&version.0.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.id.to_le_bytes());
        bytes[16..18].copy_from_slice(&self.kind.to_le_bytes());
        bytes[18] = self.frame as u8;
        bytes[19] = if self.body_crc.is_none() { NO_BODY_CRC } else { 0 };
        bytes[20..24].copy_from_slice(&self.deadline_ms.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.head_length.to_le_bytes());
        bytes[28..32].copy_from_slice(&self.body_length.to_le_bytes());
        bytes[32..36].copy_from_slice(&self.head_crc.to_le_bytes());
        bytes[36..40].copy_from_slice(&self.body_crc.unwrap_or(0).to_le_bytes());
        let crc = crc32c(&bytes);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a header that must have `version`. `limit` bounds the combined head and body size.
    ///
    /// # Errors
    /// If [`Header::encode`] cannot have produced the bytes, or the size exceeds `limit`.
    pub(crate) fn decode(
        bytes: &[u8; HEADER_SIZE],
        version: Version,
        limit: u32,
    ) -> Result<Self, Error> {
        if u16_at(bytes, 0) != MAGIC {
            return Err(Error::Damaged("bad magic number"));
        }
        if u16_at(bytes, 2) != version.0 {
            return Err(Error::Damaged("version differs from the negotiated one"));
        }
        let mut without_crc = *bytes;
        without_crc[4..8].fill(0);
        if crc32c(&without_crc) != u32_at(bytes, 4) {
            return Err(Error::Damaged("header checksum mismatch"));
        }
        let frame =
            FrameType::from_number(bytes[18]).ok_or(Error::Damaged("unknown frame type"))?;
        let body_crc = match (bytes[19], u32_at(bytes, 36)) {
            (0, crc) => Some(crc),
            (NO_BODY_CRC, 0) => None,
            _ => return Err(Error::Damaged("unknown flags")),
        };
        if bytes[40..].iter().any(|byte| *byte != 0) {
            return Err(Error::Damaged("unknown flags"));
        }
        let header = Self {
            frame,
            id: u64_at(bytes, 8),
            kind: u16_at(bytes, 16),
            deadline_ms: u32_at(bytes, 20),
            head_length: u32_at(bytes, 24),
            body_length: u32_at(bytes, 28),
            head_crc: u32_at(bytes, 32),
            body_crc,
        };
        let size = u64::from(header.head_length) + u64::from(header.body_length);
        if size > u64::from(limit) {
            return Err(Error::TooLarge { size, limit: u64::from(limit) });
        }
        Ok(header)
    }

    /// Verifies the checksums of head and body.
    pub(crate) fn check(&self, message: &Message) -> Result<(), Error> {
        if crc32c(&message.head) != self.head_crc {
            return Err(Error::Damaged("head checksum mismatch"));
        }
        if self.body_crc.is_some_and(|crc| crc != crc32c(&message.body)) {
            return Err(Error::Damaged("body checksum mismatch"));
        }
        Ok(())
    }
}

/// The head of a Hello or Welcome frame. Its layout never changes, because it is read before a
/// version is negotiated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) identity: Identity,
    /// The server's limit on request bytes in flight; 0 in a client's Hello.
    pub(crate) window: u32,
}

const HELLO_SIZE: usize = 33;

impl Hello {
    pub(crate) fn encode(&self) -> Message {
        let Identity { cluster, node, role, versions } = self.identity;
        let mut head = Vec::with_capacity(HELLO_SIZE);
        head.extend_from_slice(&versions.oldest.0.to_le_bytes());
        head.extend_from_slice(&versions.newest.0.to_le_bytes());
        head.extend_from_slice(&cluster.0.to_le_bytes());
        head.extend_from_slice(&node.0.to_le_bytes());
        head.push(role.number());
        head.extend_from_slice(&self.window.to_le_bytes());
        Message::new(0, head, Bytes::new())
    }

    pub(crate) fn decode(head: &[u8]) -> Result<Self, Error> {
        if head.len() != HELLO_SIZE {
            return Err(Error::Damaged("a hello must be 33 bytes long"));
        }
        let versions =
            Versions { oldest: Version(u16_at(head, 0)), newest: Version(u16_at(head, 2)) };
        let cluster = u128::from(u64_at(head, 4)) | u128::from(u64_at(head, 12)) << 64;
        let node = NodeId(u64_at(head, 20));
        let role = Role::from_number(head[28]).ok_or(Error::Damaged("unknown role in a hello"))?;
        let identity = Identity { cluster: ClusterId(cluster), node, role, versions };
        Ok(Self { identity, window: u32_at(head, 29) })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{ProptestConfig, any, prop_assert_eq, proptest};

    use super::*;

    const VERSION: Version = Version(3);

    #[test]
    fn hello_round_trips() {
        let identity = Identity {
            cluster: ClusterId(3 << 100),
            node: NodeId(9),
            role: Role::Mount,
            versions: Versions { oldest: Version(2), newest: Version(700) },
        };
        let hello = Hello { identity, window: 77 };
        assert_eq!(Hello::decode(&hello.encode().head), Ok(hello));
        assert!(Hello::decode(&hello.encode().head[1..]).is_err());
    }

    #[test]
    fn oversized_frame_is_rejected() {
        let message = Message::new(1, vec![1; 10], vec![2; 100]);
        let header = Header::for_message(FrameType::Request, 1, 0, &message).unwrap();
        let refused = Header::decode(&header.encode(VERSION), VERSION, 109);
        assert_eq!(refused, Err(Error::TooLarge { size: 110, limit: 109 }));
        assert!(Header::decode(&header.encode(VERSION), VERSION, 110).is_ok());
    }

    #[test]
    fn frame_without_a_body_crc_still_protects_its_head() {
        let sent = Message::new(1, "head", "body");
        let header = Header::without_body_crc(FrameType::Reply, 1, 0, &sent).unwrap();
        let received = Header::decode(&header.encode(VERSION), VERSION, FRAME_LIMIT).unwrap();
        assert_eq!(received.check(&Message::new(1, "head", "BODY")), Ok(()));
        assert!(received.check(&Message::new(1, "HEAD", "body")).is_err());
    }

    #[test]
    fn wrong_version_is_rejected() {
        let bytes = Header::for_message(FrameType::Ping, 1, 0, &Message::default())
            .unwrap()
            .encode(VERSION);
        assert!(Header::decode(&bytes, VERSION, FRAME_LIMIT).is_ok());
        assert!(Header::decode(&bytes, Version(2), FRAME_LIMIT).is_err());
    }

    #[test]
    fn any_header_bit_flip_is_detected() {
        let message = Message::new(1, vec![1; 10], vec![2; 100]);
        let bytes =
            Header::for_message(FrameType::Request, 1, 5, &message).unwrap().encode(VERSION);
        for bit in 0..HEADER_SIZE * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Header::decode(&flipped, VERSION, FRAME_LIMIT).is_err(), "bit {bit}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn decoders_do_not_panic(bytes in any::<[u8; HEADER_SIZE]>(), fix in any::<bool>()) {
            let mut bytes = bytes;
            if fix {
                // Make magic, version and checksum valid, so that the later fields are decoded.
                bytes[0..2].copy_from_slice(&MAGIC.to_le_bytes());
                bytes[2..4].copy_from_slice(&VERSION.0.to_le_bytes());
                bytes[4..8].fill(0);
                let crc = crc32c(&bytes);
                bytes[4..8].copy_from_slice(&crc.to_le_bytes());
            }
            if let Ok(header) = Header::decode(&bytes, VERSION, FRAME_LIMIT) {
                prop_assert_eq!(header.encode(VERSION), bytes);
            }
            let _ = Hello::decode(&bytes[..HELLO_SIZE]);
        }

        #[test]
        fn header_round_trips(
            id in any::<u64>(),
            kind in any::<u16>(),
            ms in any::<u32>(),
            head in proptest::collection::vec(any::<u8>(), 0..50),
            body in proptest::collection::vec(any::<u8>(), 0..500),
        ) {
            let message = Message::new(kind, head, body);
            let header = Header::for_message(FrameType::Reply, id, ms, &message).unwrap();
            let decoded = Header::decode(&header.encode(VERSION), VERSION, FRAME_LIMIT);
            prop_assert_eq!(decoded, Ok(header));
            prop_assert_eq!(header.check(&message), Ok(()));
        }
    }
}

//! The encoding of log commands: a kind byte, fixed fields, then the state machine's bytes.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use wire::{NodeId, Version};

use crate::{
    membership,
    session::{CallNumber, Caller, ClientId, LogTime},
};

const PLAIN: u8 = 1;
const ENROL: u8 = 2;
const CALL: u8 = 3;
const SET_ADDRESSES: u8 = 4;
const UPGRADE: u8 = 5;

/// A command in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// A state machine command without deduplication.
    Plain(Bytes),
    /// Opens a client session.
    Enrol(LogTime),
    /// A state machine command that is applied at most once per caller and call number.
    Call(LogTime, Caller, Bytes),
    /// Replaces the addresses of the group's nodes.
    SetAddresses(BTreeMap<NodeId, String>),
    /// All members support this version. Later entries may use its features.
    Upgrade(Version),
}

impl Command {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Plain(command) => {
                out.reserve(1 + command.len());
                out.put_u8(PLAIN);
                out.put_slice(command);
            }
            Self::Enrol(stamp) => {
                out.put_u8(ENROL);
                out.put_u64_le(stamp.0);
            }
            Self::Call(stamp, caller, command) => {
                out.reserve(33 + command.len());
                out.put_u8(CALL);
                out.put_u64_le(stamp.0);
                out.put_u64_le(caller.client.0);
                out.put_u64_le(caller.number.0);
                out.put_u64_le(caller.floor.0);
                out.put_slice(command);
            }
            Self::SetAddresses(addresses) => {
                out.put_u8(SET_ADDRESSES);
                out.put_slice(&membership::encode_addresses(addresses));
            }
            Self::Upgrade(version) => {
                out.put_u8(UPGRADE);
                out.put_u16_le(version.0);
            }
        }
        out.freeze()
    }

    /// Decodes a command. Returns `None` if this release does not know the encoding.
    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        if bytes.is_empty() {
            return None;
        }
        match (bytes.get_u8(), bytes.len()) {
            (PLAIN, _) => Some(Self::Plain(bytes)),
            (ENROL, 8) => Some(Self::Enrol(LogTime(bytes.get_u64_le()))),
            (CALL, 32..) => {
                let stamp = LogTime(bytes.get_u64_le());
                let client = ClientId(bytes.get_u64_le());
                let number = CallNumber(bytes.get_u64_le());
                let floor = CallNumber(bytes.get_u64_le());
                Some(Self::Call(stamp, Caller { client, number, floor }, bytes))
            }
            (SET_ADDRESSES, _) => membership::decode_addresses(bytes).map(Self::SetAddresses),
            (UPGRADE, 2) => Some(Self::Upgrade(Version(bytes.get_u16_le()))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip() {
        let caller =
            Caller { client: ClientId(7), number: CallNumber(u64::MAX), floor: CallNumber(3) };
        let command = Bytes::from_static(b"command");
        for command in [
            Command::Plain(Bytes::new()),
            Command::Plain(command.clone()),
            Command::Enrol(LogTime(9)),
            Command::Call(LogTime(1), caller, Bytes::new()),
            Command::Call(LogTime(1), caller, command),
            Command::SetAddresses(BTreeMap::from([(NodeId(3), "127.0.0.1:1".to_owned())])),
            Command::Upgrade(Version(0x1234)),
        ] {
            assert_eq!(Command::decode(command.encode()), Some(command));
        }
        for invalid in
            [&b""[..], b"\x00", b"\x04abc", b"\x02short", b"\x03also too short", b"\x05\x01"]
        {
            assert_eq!(Command::decode(Bytes::from_static(invalid)), None);
        }
    }
}

//! The commands of the simulated key-value store, and their encoding.
//!
//! Every proposal has a unique ticket, including a retry. The client id and sequence number
//! identify a retry.

use bytes::{BufMut, Bytes, BytesMut};
use raft::{Payload, Ticket};

/// A stored value: the ids of the writes that produced it. Write ids are unique, so a value shows
/// its origin.
pub type Value = Vec<u32>;

/// An operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Reads the value through the log.
    Get,
    /// Replaces the value.
    Put(u32),
    /// Replaces the value if it equals the expected one.
    Cas(Option<Value>, u32),
    /// Appends to the value.
    Append(u32),
    /// Removes the value.
    Delete,
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The current value.
    Value(Option<Value>),
    /// The write succeeded.
    Done,
    /// Whether the compare-and-swap succeeded.
    Swapped(bool),
    /// The session has already executed a later command. This one will never be executed.
    Stale,
}

/// One command of a client session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The client's id.
    pub client: u32,
    /// Increases by one per operation. A retry reuses the number.
    pub sequence: u32,
    /// The key to access.
    pub key: u8,
    /// The operation.
    pub request: Request,
}

/// A command in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// Identifies the proposal.
    pub ticket: Ticket,
    /// The session command. Without one, the entry has no effect on the store.
    pub step: Option<Step>,
}

impl Command {
    /// Encodes the command as a log payload.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(32);
        out.put_u64_le(self.ticket.0);
        if let Some(step) = &self.step {
            out.put_u32_le(step.client);
            out.put_u32_le(step.sequence);
            out.put_u8(step.key);
            let (kind, number) = match &step.request {
                Request::Get => (0, 0),
                Request::Put(number) => (1, *number),
                Request::Cas(_, number) => (2, *number),
                Request::Append(number) => (3, *number),
                Request::Delete => (4, 0),
            };
            out.put_u8(kind);
            out.put_u32_le(number);
            if let Request::Cas(old, _) = &step.request {
                put_value(&mut out, old.as_ref());
            }
        }
        out.freeze()
    }

    /// Decodes the command in `payload`, if there is one.
    #[must_use]
    pub fn of(payload: &Payload) -> Option<Self> {
        let Payload::Command(bytes) = payload else { return None };
        let mut from = Reader(bytes);
        let ticket = Ticket(from.u64()?);
        if from.0.is_empty() {
            return Some(Self { ticket, step: None });
        }
        let (client, sequence, key) = (from.u32()?, from.u32()?, from.u8()?);
        let (kind, number) = (from.u8()?, from.u32()?);
        let request = match kind {
            0 => Request::Get,
            1 => Request::Put(number),
            2 => Request::Cas(from.value()?, number),
            3 => Request::Append(number),
            4 => Request::Delete,
            _ => return None,
        };
        Some(Self { ticket, step: Some(Step { client, sequence, key, request }) })
    }

    /// Decodes only the ticket.
    #[must_use]
    pub fn ticket_of(payload: &Payload) -> Option<Ticket> {
        let Payload::Command(bytes) = payload else { return None };
        Reader(bytes).u64().map(Ticket)
    }
}

pub(super) fn put_value(out: &mut BytesMut, value: Option<&Value>) {
    match value {
        None => out.put_u16_le(u16::MAX),
        Some(value) => {
            out.put_u16_le(value.len() as u16);
            for number in value {
                out.put_u32_le(*number);
            }
        }
    }
}

/// Reads little-endian integers. Each method returns `None` at the end of the input.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_at_checked(N)?;
        self.0 = rest;
        head.try_into().ok()
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.take::<1>().map(|b| b[0])
    }

    pub(super) fn u16(&mut self) -> Option<u16> {
        self.take().map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    pub(super) fn value(&mut self) -> Option<Option<Value>> {
        match self.u16()? {
            u16::MAX => Some(None),
            length => (0..length).map(|_| self.u32()).collect::<Option<Value>>().map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_round_trips() {
        let requests = [
            Request::Get,
            Request::Put(7),
            Request::Cas(Some(vec![1, 2]), 3),
            Request::Cas(None, 3),
            Request::Append(9),
            Request::Delete,
        ];
        let steps =
            requests.into_iter().map(|request| Step { client: 3, sequence: 5, key: 1, request });
        for step in steps.map(Some).chain([None]) {
            let command = Command { ticket: Ticket(77), step };
            let payload = Payload::Command(command.encode());
            assert_eq!(Command::ticket_of(&payload), Some(Ticket(77)));
            assert_eq!(Command::of(&payload), Some(command));
        }
    }
}

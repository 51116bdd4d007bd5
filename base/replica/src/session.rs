//! The replicated table of client sessions, which makes retried commands take effect once (Raft,
//! section 8; thesis, 6.3).
//!
//! The table changes only through log entries and is part of every checkpoint, so it is identical
//! on all nodes.
//!
//! A client enrols once and numbers its calls. A session caches the replies from its *floor* on:
//! the lowest call number for which the client still awaits a reply. A call below the floor, or in
//! an unknown session, is refused. The least recently used sessions are evicted when there are too
//! many, when their replies use too much memory, or after an idle hour. Idle time is measured in
//! log time, which leaders stamp on calls.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft::Index;

use crate::error::Error;

/// The maximum number of sessions per group.
const MAX_SESSIONS: usize = 10_000;
/// The maximum size of all cached replies of a group.
const MAX_REPLY_BYTES: usize = 32 << 20;
/// A session expires after this many milliseconds of log time without use.
const IDLE_TIMEOUT_MS: u64 = 3_600_000;
/// The maximum distance between a session's floor and its newest call.
pub(crate) const CALL_WINDOW: u64 = 1024;
/// The bytes charged for a cached reply in addition to its length.
const REPLY_OVERHEAD: usize = 64;

/// The id of a client session: the log index of its enrolment. Ids are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId(pub u64);

/// The number of a call within its session, starting at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct CallNumber(pub u64);

/// Identifies a call. Every retry has the same session and call number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    /// The session.
    pub client: ClientId,
    /// The call number, unique per command.
    pub number: CallNumber,
    /// The lowest call number for which the client awaits a reply; at most `number`. Cached replies
    /// below it are discarded. It may increase between retries.
    pub floor: CallNumber,
}

/// A replicated clock, in milliseconds counted by the group's leaders. It never decreases along the
/// log, advances only with calls, and is unrelated to wall time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct LogTime(pub(crate) u64);

/// The sessions of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    by_client: BTreeMap<ClientId, Session>,
    /// The sessions by the log index of their last use, oldest first.
    by_use: BTreeMap<Index, ClientId>,
    now: LogTime,
    /// The total cost of the cached replies.
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Session {
    floor: CallNumber,
    used: Index,
    used_at: LogTime,
    replies: BTreeMap<CallNumber, Bytes>,
}

fn reply_cost(reply: &Bytes) -> usize {
    reply.len() + REPLY_OVERHEAD
}

impl Sessions {
    /// Returns the newest timestamp seen.
    pub(crate) fn now(&self) -> LogTime {
        self.now
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.by_client.len()
    }

    /// Opens a session for the entry at `index`.
    pub(crate) fn enrol(&mut self, index: Index, stamp: LogTime) -> ClientId {
        self.advance_time(stamp);
        let client = ClientId(index.0);
        let session = Session {
            floor: CallNumber(1),
            used: index,
            used_at: self.now,
            replies: BTreeMap::new(),
        };
        self.by_client.insert(client, session);
        self.by_use.insert(index, client);
        while self.by_client.len() > MAX_SESSIONS {
            self.drop_oldest();
        }
        client
    }

    /// Applies the call in the entry at `index`, or returns its cached reply if it is a retry.
    ///
    /// # Errors
    /// [`Error::Expired`] or [`Error::Spent`]. This entry is then not applied.
    pub(crate) fn call(
        &mut self,
        index: Index,
        stamp: LogTime,
        caller: Caller,
        apply: impl FnOnce() -> Bytes,
    ) -> Result<Bytes, Error> {
        self.advance_time(stamp);
        let now = self.now;
        let Some(session) = self.by_client.get_mut(&caller.client) else {
            return Err(Error::Expired);
        };
        self.by_use.remove(&session.used);
        self.by_use.insert(index, caller.client);
        (session.used, session.used_at) = (index, now);
        if caller.floor > session.floor {
            session.floor = caller.floor;
            let kept = session.replies.split_off(&caller.floor);
            let discarded = std::mem::replace(&mut session.replies, kept);
            self.bytes -= discarded.values().map(reply_cost).sum::<usize>();
        }
        if let Some(reply) = session.replies.get(&caller.number) {
            return Ok(reply.clone());
        }
        let ahead = caller.number.0.saturating_sub(session.floor.0);
        if caller.number < session.floor || ahead >= CALL_WINDOW {
            return Err(Error::Spent);
        }
        let reply = apply();
        self.bytes += reply_cost(&reply);
        session.replies.insert(caller.number, reply.clone());
        while self.bytes > MAX_REPLY_BYTES {
            // Evict the oldest session that has cached replies, but never the caller's.
            let evictable =
                |id: &&ClientId| **id != caller.client && !self.by_client[id].replies.is_empty();
            let Some(client) = self.by_use.values().find(evictable).copied() else { break };
            self.drop_session(client);
        }
        Ok(reply)
    }

    /// Advances log time to `stamp` and expires idle sessions.
    fn advance_time(&mut self, stamp: LogTime) {
        self.now = self.now.max(stamp);
        while let Some((_, client)) = self.by_use.first_key_value() {
            let used_at = self.by_client[client].used_at;
            if self.now.0 - used_at.0 <= IDLE_TIMEOUT_MS {
                return;
            }
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        if let Some((_, client)) = self.by_use.first_key_value() {
            self.drop_session(*client);
        }
    }

    fn drop_session(&mut self, client: ClientId) {
        if let Some(session) = self.by_client.remove(&client) {
            self.by_use.remove(&session.used);
            self.bytes -= session.replies.values().map(reply_cost).sum::<usize>();
        }
    }

    /// Encodes the table, in order of client id.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64 * self.by_client.len() + self.bytes + 16);
        out.put_u64_le(self.now.0);
        out.put_u64_le(self.by_client.len() as u64);
        for (client, session) in &self.by_client {
            out.put_u64_le(client.0);
            out.put_u64_le(session.floor.0);
            out.put_u64_le(session.used.0);
            out.put_u64_le(session.used_at.0);
            out.put_u64_le(session.replies.len() as u64);
            for (number, reply) in &session.replies {
                out.put_u64_le(number.0);
                out.put_u64_le(reply.len() as u64);
                out.put_slice(reply);
            }
        }
        out.freeze()
    }

    /// Decodes [`Sessions::encode`].
    ///
    /// # Errors
    /// A description of what is invalid.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<Self, &'static str> {
        let mut sessions = Self { now: LogTime(take_u64(&mut bytes)?), ..Self::default() };
        for _ in 0..take_u64(&mut bytes)? {
            let client = ClientId(take_u64(&mut bytes)?);
            let floor = CallNumber(take_u64(&mut bytes)?);
            let used = Index(take_u64(&mut bytes)?);
            let used_at = LogTime(take_u64(&mut bytes)?);
            if used_at > sessions.now {
                return Err("a session was used in the future");
            }
            let mut replies = BTreeMap::new();
            for _ in 0..take_u64(&mut bytes)? {
                let number = CallNumber(take_u64(&mut bytes)?);
                let length = usize::try_from(take_u64(&mut bytes)?).map_err(|_| TRUNCATED)?;
                if length > bytes.len() {
                    return Err(TRUNCATED);
                }
                let reply = Bytes::copy_from_slice(&bytes.split_to(length));
                sessions.bytes += reply_cost(&reply);
                replies.insert(number, reply);
            }
            let session = Session { floor, used, used_at, replies };
            if sessions.by_client.insert(client, session).is_some()
                || sessions.by_use.insert(used, client).is_some()
            {
                return Err("duplicate session");
            }
        }
        if bytes.is_empty() { Ok(sessions) } else { Err("the session table has trailing bytes") }
    }
}

const TRUNCATED: &str = "the session table is truncated";

fn take_u64(bytes: &mut Bytes) -> Result<u64, &'static str> {
    if bytes.len() < 8 { Err(TRUNCATED) } else { Ok(bytes.get_u64_le()) }
}

#[cfg(test)]
mod tests;

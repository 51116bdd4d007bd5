//! Adapts the lock table to the simulated Raft group, and reports each command's effects to the
//! checker.
//!
//! Decoding, applying, saving and loading are the table's production code.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lockservice::{
    LockGroup, Name, SessionId, Shard, Table,
    message::{Acquire, Command, GroupCommand, GroupPart, GroupRow},
};
use parking_lot::Mutex;
use raft::{Entry, Index, Payload, Ticket};
use world::watch;

use super::check::LockChecker;
use crate::targets::raft::{Applied, StateMachine};

/// One replica of the lock table, shared by a Raft member and its lock server.
pub(crate) struct Replica {
    pub(crate) table: Table,
    /// The current term if this replica is a ready leader.
    pub(super) leading: Option<u64>,
    /// The replies to applied commands, until they are collected.
    pub(super) replies: BTreeMap<Ticket, Bytes>,
    /// Changes whenever a command is applied or the role changes.
    pub(super) changed: watch::Sender<u64>,
    /// The saved table from which the log starts, after a disaster recovery.
    pub(super) recovered: Option<Vec<u8>>,
    shard: Shard,
    shards: u32,
    index: Index,
    digest: u64,
    checker: Arc<Mutex<LockChecker>>,
}

type Waiters = Vec<(u64, SessionId, Acquire)>;

/// The maximum number of uncollected replies. Their proposers may have died.
const MAX_REPLIES: usize = 256;

impl Replica {
    /// Creates a replica of `shard` in a cluster with `shards` shards.
    pub(super) fn new(
        shard: Shard,
        shards: u32,
        checker: Arc<Mutex<LockChecker>>,
    ) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self {
            table: initial_table(shard, shards),
            recovered: None,
            shard,
            shards,
            leading: None,
            replies: BTreeMap::new(),
            changed: watch::Sender::new(0),
            index: Index::ZERO,
            digest: 0,
            checker,
        }))
    }

    pub(super) fn notify(&self) {
        self.changed.send_modify(|changed| *changed += 1);
    }

    /// Applies a command and checks its effects.
    pub(super) fn run(&mut self, index: Index, body: &[u8]) -> Bytes {
        let before = self.sessions();
        let adopted_group = self.adopted_group(body);
        let reply = replica::StateMachine::apply(&mut self.table, index, body)
            .expect("the command is known");
        let after = self.sessions();
        let mut checker = self.checker.lock();
        for (gone, was_alive) in before {
            if was_alive && !after.get(&gone).copied().unwrap_or_default() {
                checker.record_session_end(gone, after.contains_key(&gone));
            }
            if !after.contains_key(&gone) {
                checker.check_removal(self.shard, gone);
            }
        }
        if let Some((group, waiters)) = adopted_group
            && self.serves(group)
        {
            checker.check_adopted_waiters(&self.table, &waiters);
        }
        checker.check_table(&self.table);
        reply
    }

    /// If the command adopts a lock group, returns the group and its waiters. Simulated groups are
    /// small enough to move in one part.
    fn adopted_group(&self, body: &[u8]) -> Option<(LockGroup, Waiters)> {
        if self.shards == 1 {
            return None;
        }
        match Command::parse(body) {
            Some(Command::Group(GroupCommand::Adopt { group, part, .. }))
                if !self.serves(group) =>
            {
                Some((group, part.waiters))
            }
            _ => None,
        }
    }

    fn serves(&self, group: LockGroup) -> bool {
        self.table.loads().iter().any(|row| row.group == group)
    }

    /// Returns each session and whether it is alive.
    fn sessions(&self) -> BTreeMap<SessionId, bool> {
        self.table.states().collect()
    }
}

/// Builds the table of `shard` with the lock groups already spread over `shards` shards.
pub(super) fn initial_table(shard: Shard, shards: u32) -> Table {
    let mut home = Table::new();
    let mut table = Table::for_shard(shard);
    if shards == 1 {
        return home;
    }
    let apply = |table: &mut Table, command| drop(table.handle(Command::Group(command)));
    apply(&mut home, GroupCommand::Shards(shards));
    for GroupRow { group, moving, .. } in home.assignment().groups {
        let Some((to, by)) = moving else { continue };
        if to == shard {
            let part = GroupPart { to: Name(u64::MAX), ..GroupPart::probe() };
            apply(&mut table, GroupCommand::Adopt { group, by, part });
        }
        apply(&mut home, GroupCommand::Freeze { group, by });
        apply(&mut home, GroupCommand::Forget { group, by });
        apply(&mut home, GroupCommand::Placed { group, by });
    }
    if shard == Shard::HOME { home } else { table }
}

/// Prefixes a command with its ticket, by which the Raft checks identify proposals.
pub(super) fn command(ticket: Ticket, body: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + body.len());
    bytes.put_u64_le(ticket.0);
    bytes.put_slice(body);
    bytes.freeze()
}

/// The state machine of one member.
pub(super) struct Locks(pub(super) Arc<Mutex<Replica>>);

impl StateMachine for Locks {
    fn index(&self) -> Index {
        self.0.lock().index
    }

    fn digest(&self) -> u64 {
        self.0.lock().digest
    }

    fn apply(&mut self, entry: &Entry) -> Option<Applied> {
        let mut replica = self.0.lock();
        replica.index = entry.index;
        if let Payload::Command(bytes) = &entry.payload
            && bytes.len() > 8
        {
            let mut body = bytes.clone();
            let ticket = Ticket(body.get_u64_le());
            for byte in &body {
                let mixed = (replica.digest ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
                replica.digest = mixed.rotate_left(7);
            }
            let reply = replica.run(entry.index, &body);
            if replica.replies.len() >= MAX_REPLIES {
                replica.replies.pop_first();
            }
            replica.replies.insert(ticket, reply);
        }
        replica.notify();
        None
    }

    fn checkpoint(&self) -> Bytes {
        let replica = self.0.lock();
        let mut bytes = BytesMut::new();
        bytes.put_u64_le(replica.index.0);
        bytes.put_u64_le(replica.digest);
        bytes.put_slice(&replica.table.save());
        bytes.freeze()
    }

    fn restore(&mut self, from: Option<&[u8]>) -> bool {
        let mut replica = self.0.lock();
        let Some(mut bytes) = from else {
            let table = match &replica.recovered {
                Some(saved) => Table::load(saved).expect("a saved table loads"),
                None => initial_table(replica.shard, replica.shards),
            };
            (replica.table, replica.index, replica.digest) = (table, Index::ZERO, 0);
            return true;
        };
        if bytes.len() < 16 {
            return false;
        }
        let (index, digest) = (Index(bytes.get_u64_le()), bytes.get_u64_le());
        let Ok(table) = Table::load(bytes) else { return false };
        (replica.table, replica.index, replica.digest) = (table, index, digest);
        replica.notify();
        true
    }
}

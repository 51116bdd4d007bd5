//! Collects what a coordinator has done, until its recorder adds that to the cluster's history.
//!
//! As with the log, any code can add a note without waiting, and nothing may decide by one. A process
//! without a recorder keeps none.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Clock, World};

const MAX_NOTES: usize = 256;

static OF_PROCESS: OnceLock<Arc<Inbox>> = OnceLock::new();

/// What a note is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topic {
    /// A new leader, or a time without one.
    Election,
    /// A server has started, stopped or failed.
    Server,
    /// The cluster stops using a block server.
    Exclusion,
    /// A repair has begun or ended.
    Repair,
    /// A client has lost its session.
    Session,
    /// Notes were dropped.
    Gap,
    /// A change of the machines.
    Node,
    /// A change of the block servers or their settings.
    Disk,
    /// A change of the volumes.
    Volume,
    /// A change of the tokens, the access keys or the CA.
    Key,
}

impl Topic {
    /// The topics that a fault can repeat without end. The others are changes by an operator.
    pub const OF_FAULTS: [Self; 6] =
        [Self::Election, Self::Server, Self::Exclusion, Self::Repair, Self::Session, Self::Gap];

    /// The kind of its events.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Server => "server",
            Self::Exclusion => "exclusion",
            Self::Repair => "repair",
            Self::Session => "session_lost",
            Self::Gap => "gap",
            Self::Node => "node",
            Self::Disk => "disk",
            Self::Volume => "volume",
            Self::Key => "key",
        }
    }
}

/// One thing that has happened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Note {
    /// In seconds since 1970.
    pub time: i64,
    /// What it is about.
    pub topic: Topic,
    /// The node that has asked for it.
    pub by: Option<u64>,
    /// A sentence without secrets.
    pub text: String,
}

/// The notes that are not recorded yet.
pub struct Inbox {
    clock: Arc<dyn Clock>,
    /// The notes, and the number of those that did not fit.
    notes: Mutex<(Vec<Note>, u64)>,
    arrived: Notify,
}

impl Inbox {
    /// An inbox that [`note`] does not fill.
    #[must_use]
    pub fn new(world: &World) -> Arc<Self> {
        let clock = Arc::clone(&world.clock);
        Arc::new(Self { clock, notes: Mutex::default(), arrived: Notify::new() })
    }

    /// The inbox that [`note`] fills from now on.
    #[must_use]
    pub fn of_process(world: &World) -> Arc<Self> {
        Arc::clone(OF_PROCESS.get_or_init(|| Self::new(world)))
    }

    /// Adds a note, or counts it if the inbox is full.
    pub fn add(&self, topic: Topic, by: Option<u64>, text: String) {
        let (notes, dropped) = &mut *self.notes.lock();
        match notes.len() < MAX_NOTES {
            true => notes.push(Note { time: self.clock.wall().seconds, topic, by, text }),
            false => *dropped += 1,
        }
        self.arrived.notify_one();
    }

    /// Empties the inbox. A last note tells of those that were dropped.
    #[must_use]
    pub fn take(&self) -> Vec<Note> {
        let (mut notes, dropped) = std::mem::take(&mut *self.notes.lock());
        if dropped > 0 {
            let text = format!("a coordinator could not record {dropped} events in time");
            notes.push(Note { time: self.clock.wall().seconds, topic: Topic::Gap, by: None, text });
        }
        notes
    }

    /// Waits for a note, at most for `limit`.
    pub async fn wait(&self, world: &World, limit: Duration) {
        let _ = world.until(world.clock.now() + limit, self.arrived.notified()).await;
    }
}

/// Notes what the cluster has done by itself.
pub fn note(topic: Topic, text: String) {
    note_change(topic, None, text);
}

/// Notes a change that the node `by` has asked for. A plain cluster has no nodes.
pub fn note_change(topic: Topic, by: Option<u64>, text: String) {
    if let Some(inbox) = OF_PROCESS.get() {
        inbox.add(topic, by, text);
    }
}

//! The coordinators record the cluster's history, with the block servers that are down as its problems.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use monitor::{Event, Fault, Look};
use nodes::{Catalog, EventRing};
use parking_lot::Mutex;
use server::{Recorder, read_events};
use world::{
    World,
    notes::{Inbox, Topic},
};

use super::Schedule;
use crate::{
    Error,
    targets::{
        blocks::net::{COORDINATORS, NodeAddr},
        cluster::{check::history, coordinators::Process},
    },
};

/// Much shorter than the product's, so that faults hit the writes.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(5);
const READER_ADDR: NodeAddr = 905;

/// What the recorders of a schedule share.
#[derive(Default)]
pub(super) struct Seen {
    pub(super) down: BTreeSet<NodeAddr>,
    notes: u64,
}

impl Schedule {
    fn event_ring(&mut self, world: &World, addr: NodeAddr) -> EventRing {
        EventRing(Catalog::new(world, self.lock_service(world, addr), TIMEOUT))
    }

    /// The recorder of `process`, if the schedule has any. Some of its looks also make a note.
    pub(super) fn record_history(
        &mut self,
        Process { index, world, locks, .. }: &Process,
        stop: BoxFuture<'static, ()>,
    ) -> Option<BoxFuture<'static, ()>> {
        let seen: Arc<Mutex<Seen>> = self.history.clone()?;
        let (ring, inbox) = (self.event_ring(world, COORDINATORS[*index]), Inbox::new(world));
        let (recorder, locks) = (Recorder::new(world, ring, Arc::clone(&inbox)), Arc::clone(locks));
        let observe = move || {
            let mut seen = seen.lock();
            seen.notes += 1;
            if seen.notes.is_multiple_of(8) {
                inbox.add(Topic::Volume, None, format!("note {}", seen.notes));
            }
            let began = |id: &NodeAddr| {
                Event::began(0, "down", Fault { subject: id.to_string(), ..Fault::default() })
            };
            let look = Look {
                problems: seen.down.iter().map(began).collect(),
                is_complete: true,
                ..Look::default()
            };
            std::future::ready(locks.leading_term().map(|_| (look, LOOK_INTERVAL))).boxed()
        };
        Some(recorder.run(Box::new(observe), stop).boxed())
    }

    /// Checks E1.
    pub(super) fn check_history(&mut self) -> Result<(), Error> {
        if self.history.is_none() {
            return Ok(());
        }
        let world = self.servers.helper_machine();
        let ring = self.event_ring(&world, READER_ADDR);
        let events = self.complete("the history is read", &world, async move {
            loop {
                if let Ok((_, events)) = read_events(&ring, 0, usize::MAX).await {
                    return events;
                }
            }
        })?;
        self.report.count("events in the history", events.len() as u64);
        self.judge(history::NAME, history::violation(&events))
    }
}

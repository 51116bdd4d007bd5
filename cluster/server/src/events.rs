//! The cluster's history, and the notifications that follow from it.
//!
//! Each coordinator's [`recorder`] stores what that coordinator has done. That of the leader also
//! observes the cluster, and stores the problems that begin and end, and the messages about them. A
//! [`notifier`] in a node's supervisor passes the messages to the node's [`hook`].

mod hook;
mod message;
pub(crate) mod notifier;
pub(crate) mod recorder;
mod relay;
mod settings;
#[cfg(test)]
mod tests;
pub(crate) mod trial;

use monitor::Event;
use nodes::EventRing;

/// The number of the newest event, and the newest `max` of those after `seen`, with their numbers.
pub async fn read_events(
    ring: &EventRing,
    seen: u64,
    max: usize,
) -> Result<(u64, Vec<(u64, Event)>), nodes::Error> {
    let tail = ring.after(seen, max).await?;
    let events = tail.events.iter().filter_map(|(number, it)| Some((*number, Event::decode(it)?)));
    Ok((tail.last, events.collect()))
}

//! The simulated network between Raft members.
//!
//! Links do not preserve order. Loss, duplication and delay are decided when a message is sent, and
//! partitions when it arrives.

use std::{collections::BTreeMap, time::Duration};

use super::faults::{Fault, FaultCounts};
use crate::runtime::rng::Rng;

/// A directed link: the indexes of the sender and the receiver.
pub(crate) type Link = (usize, usize);

#[derive(Debug)]
pub(crate) struct Net {
    rng: Rng,
    /// The maximum latency without faults, in milliseconds.
    max_latency_millis: u64,
    /// By fault: the percentage of affected messages, and the end time.
    rates: BTreeMap<Fault, (u64, Duration)>,
    /// By link: the fault that blocks it, and the end time.
    blocked: BTreeMap<Link, (Fault, Duration)>,
    /// By link: the extra delay, and the end time.
    lagging: BTreeMap<Link, (Duration, Duration)>,
    sent: BTreeMap<Link, u64>,
    arrived: BTreeMap<Link, u64>,
}

impl Net {
    pub(crate) fn new(rng: Rng, max_latency_millis: u64) -> Self {
        Self {
            rng,
            max_latency_millis,
            rates: BTreeMap::new(),
            blocked: BTreeMap::new(),
            lagging: BTreeMap::new(),
            sent: BTreeMap::new(),
            arrived: BTreeMap::new(),
        }
    }

    /// Applies loss, duplication or delay to `percent` of the messages until `until`.
    pub(crate) fn set_rate(&mut self, fault: Fault, percent: u64, until: Duration) {
        self.rates.insert(fault, (percent, until));
    }

    pub(crate) fn block(&mut self, link: Link, fault: Fault, until: Duration) {
        self.blocked.insert(link, (fault, until));
    }

    /// Adds `delay` to every message on `link` until `until`.
    pub(crate) fn lag(&mut self, link: Link, delay: Duration, until: Duration) {
        self.lagging.insert(link, (delay, until));
    }

    pub(crate) fn heal(&mut self) {
        self.rates.clear();
        self.lagging.clear();
        self.blocked.clear();
    }

    fn triggers(&mut self, fault: Fault, now: Duration, fault_counts: &mut FaultCounts) -> bool {
        let Some((percent, until)) = self.rates.get(&fault) else { return false };
        let triggers = now < *until && self.rng.chance(*percent);
        if triggers {
            fault_counts.add(fault);
        }
        triggers
    }

    /// Returns a random latency for a message between a client and a member.
    pub(crate) fn client_latency(&mut self) -> Duration {
        self.rng.millis(0, self.max_latency_millis)
    }

    /// Returns the message's sequence number on the link and its arrival times: none, one or two.
    pub(crate) fn send(
        &mut self,
        link: Link,
        now: Duration,
        fault_counts: &mut FaultCounts,
    ) -> (u64, Vec<Duration>) {
        let number = self.sent.entry(link).or_default();
        *number += 1;
        let number = *number;
        if self.triggers(Fault::Loss, now, fault_counts) {
            return (number, Vec::new());
        }
        let copies = if self.triggers(Fault::Duplicate, now, fault_counts) { 2 } else { 1 };
        let mut times = Vec::with_capacity(copies);
        for _ in 0..copies {
            let mut at = now + self.rng.millis(1, self.max_latency_millis);
            if self.triggers(Fault::Delay, now, fault_counts) {
                at += self.rng.millis(10, 600);
            }
            if let Some((delay, until)) = self.lagging.get(&link)
                && now < *until
            {
                fault_counts.add(Fault::Lag);
                at += *delay;
            }
            times.push(at);
        }
        (number, times)
    }

    /// Returns whether a message that arrives now is delivered.
    pub(crate) fn arrives(
        &mut self,
        link: Link,
        number: u64,
        now: Duration,
        fault_counts: &mut FaultCounts,
    ) -> bool {
        if let Some((fault, until)) = self.blocked.get(&link)
            && now < *until
        {
            fault_counts.add(*fault);
            return false;
        }
        let newest = self.arrived.entry(link).or_default();
        if number < *newest {
            fault_counts.add(Fault::Reorder);
        }
        *newest = number.max(*newest);
        true
    }
}

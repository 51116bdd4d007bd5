//! Lease exclusivity: while a leader's lease is valid by its own clock, no member becomes leader of
//! a later term (thesis, section 6.4.1). A member that learns late that it won an earlier term is
//! harmless, because it cannot commit or serve reads.
//!
//! A stale lease read needs a second leader, a write and a read at just the right time. This check
//! detects the precondition instead. A leadership transfer ends the lease first.

use super::{Invariant, Step};

/// Checks that no leader is elected during another leader's lease.
#[derive(Debug)]
pub struct SoleLease;

impl Invariant for SoleLease {
    fn name(&self) -> &'static str {
        "no leader beside a lease"
    }

    fn check(&mut self, step: &Step<'_>) -> Result<bool, String> {
        let Some(new) = step.leader_status().filter(|_| step.previous_leader_status().is_none())
        else {
            return Ok(false);
        };
        for (member, status) in step.members.iter().zip(step.statuses) {
            let Some(status) = status.as_ref().filter(|s| s.term < new.term) else { continue };
            let now = member.local(step.now);
            if let Some(end) = status.lease.filter(|end| now < *end) {
                let (id, term, holder) = (new.id, new.term, status.id);
                return Err(format!(
                    "{id:?} leads in {term:?}, but {holder:?} has a lease until {end:?} and its \
                     clock reads {now:?}"
                ));
            }
        }
        Ok(true)
    }
}

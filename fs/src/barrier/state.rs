//! Whether a mount may change the volume, or must stand still for a snapshot.

use world::Time;

#[derive(Default)]
pub(crate) struct BarrierState {
    pub hold: BarrierHold,
    pub acquired: Time,
    /// The publisher for read replicas waits for a pause between changes.
    pub is_wanted: bool,
}

/// The state of a mount's shared hold on the snapshot barrier.
///
/// Invariant: a mount that has released the barrier has no dirty state that it could write, and its
/// journal is empty.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum BarrierHold {
    /// Nothing is changed, and nothing is written.
    #[default]
    Released,
    /// The volume may be changed.
    Held,
    /// The barrier is being revoked. No change begins, and earlier ones are flushed.
    Draining,
}

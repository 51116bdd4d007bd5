//! Whether a mount may change the volume, or must stand still for a snapshot.

#[derive(Default)]
pub(crate) struct BarrierState {
    pub hold: BarrierHold,
    /// A task waits for a pause between changes, to release the barrier.
    pub is_waiting_for_idle: bool,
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

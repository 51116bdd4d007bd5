//! Whether a mount may change the volume, or must stand still for a snapshot.

/// The state of a mount's shared hold on the snapshot barrier.
///
/// Invariant: a mount that has released the barrier has no dirty state that it could write, and its
/// journal is empty.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum BarrierState {
    /// Nothing is changed, and nothing is written.
    #[default]
    Released,
    /// The volume may be changed.
    Held,
    /// The barrier is being revoked. No change begins, and earlier ones are flushed.
    Draining,
}

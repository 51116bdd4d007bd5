//! Passes a live mount from one daemon to another (`docs/decisions/0056-replacing-a-daemon.md`).
//!
//! | old daemon (`outgoing`) | message | new daemon (`incoming`) |
//! |---|---|---|
//! | | `TakeOver` | connects to the control socket |
//! | describes the mount | `Offer` | |
//! | | `Ready` | opens its own session |
//! | writes back, pauses calls | `State`, with the FUSE device | |
//! | | `Prepared` | restores the state, renews its lease |
//! | **switches**: stops for good | `Go` | |
//! | | `Serving` | transfers the locks, serves calls |
//! | closes its session, exits | | |
//!
//! After a failure before the switch, the old daemon goes on serving. If the new one dies after it,
//! the mount is dead, and nothing is unsaved.

pub(super) mod channel;
pub(crate) mod incoming;
pub mod last_write_back;
pub(crate) mod message;
pub mod outgoing;
mod pause;
pub(super) mod socket;
pub(crate) mod supervision;
mod test_signal;

pub use socket::remove_socket;

//! Serves a virtual disk over the Network Block Device protocol.
//!
//! The server speaks the fixed newstyle handshake and simple replies, with flush, FUA, trim and
//! write-zeroes. All connections share one [`Device`], so a flush on one covers the writes of all.
//! The crate knows nothing of locks: its caller makes sure that a volume has one writer.
//!
//! | Module | Role |
//! |---|---|
//! | `protocol` | Encodes and decodes messages; no I/O |
//! | `credit` | Accounts for the space grant; no I/O |
//! | `device` | Byte-addressed reads and writes on a virtual disk |
//! | `handshake` | The negotiation at the start of a connection |
//! | `server` | Accepts connections and runs their requests |

mod credit;
mod device;
#[doc(hidden)]
pub mod fuzz;
mod handshake;
mod protocol;
mod server;
#[cfg(test)]
mod tests;

pub use device::{Access, Device, MAX_SIZE};
pub use server::serve;

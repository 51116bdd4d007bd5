//! Serves a virtual disk over the Network Block Device protocol.
//!
//! The server speaks the fixed newstyle handshake with simple and structured replies, flush, FUA,
//! trim, write-zeroes and block status. All connections share one [`Device`], so a flush on one
//! covers the writes of all.
//! The crate knows nothing of locks: its caller makes sure that a volume has one writer.
//!
//! | Module | Role |
//! |---|---|
//! | `protocol` | Encodes and decodes messages; no I/O |
//! | `allocation` | Finds the holes in a range |
//! | `device` | Byte-addressed reads and writes on a virtual disk |
//! | `handshake` | The negotiation at the start of a connection |
//! | `server` | Accepts connections and runs their requests |

mod allocation;
mod device;
pub mod fuzz;
mod handshake;
mod protocol;
mod server;
#[cfg(test)]
mod tests;

pub use allocation::OtherWriter;
pub use device::Content;
pub use device::{Access, Device, MAX_SIZE};
pub use server::serve;

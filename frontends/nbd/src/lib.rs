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
#[doc(hidden)]
pub mod fuzz;
mod handshake;
mod protocol;
mod server;
#[cfg(test)]
mod tests;

pub use device::{Access, Device, MAX_SIZE};
pub use server::serve;

/// Items for Plumeria's own crates. They are no part of the API.
#[doc(hidden)]
pub mod internal {
    use std::sync::Arc;

    use blockstore::client::Client;

    use crate::{Device, allocation::Allocation};
    pub use crate::{allocation::OtherWriter, device::Content};

    /// Makes `device` report its holes. `blocks` is a client of the view that the device serves.
    #[must_use]
    pub fn report_holes(mut device: Device, blocks: Arc<Client>, writer: OtherWriter) -> Device {
        device.allocation = Some(Allocation::new(blocks, writer));
        device
    }

    /// Makes all reads of `device` fail once `content` is replaced. Each read asks it.
    #[must_use]
    pub fn fail_after_replacement(mut device: Device, content: Box<dyn Content>) -> Device {
        device.content = Some(content);
        device
    }
}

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

    use blockstore::{Error, Offset, client::Client};

    pub use crate::allocation::OtherWriter;
    use crate::{Device, allocation::Allocation};

    /// Makes `device` report its holes. `blocks` is a client of the view that the device serves.
    #[must_use]
    pub fn report_holes(mut device: Device, blocks: Arc<Client>, writer: OtherWriter) -> Device {
        device.allocation = Some(Allocation::new(blocks, writer));
        device
    }

    /// Makes all reads of `device` fail once `page` has changed, at the cost of one more request each.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn fail_after_change_of(page: Offset, device: &mut Device) -> Result<(), Error> {
        device.watch(page).await
    }
}

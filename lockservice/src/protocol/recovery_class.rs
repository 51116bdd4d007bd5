//! Which sessions may recover which. A client of version 4 would miss the part of a journal that is
//! only on a quorum of block servers, so it must not recover the session of such a journal.
//!
//! The class is a prefix of the client's nonce. The log, the checkpoints and the listings therefore
//! carry it in their released formats.

use crate::protocol::message::Client;

/// The bits of a nonce that stay random.
const RANDOM_BITS: u32 = 40;
const CURRENT: u64 = 0x9d_51a4;
const RESTRICTED: u64 = CURRENT + 1;

/// Why a restricted session is denied: it might be left without a recoverer.
pub(crate) const VERSION_4_IS_CONNECTED: &str = "a client of version 4 is connected";

/// The nonce of a client of this release. `is_restricted`: version 4 cannot recover the session.
pub(crate) const fn nonce(random: u64, is_restricted: bool) -> u64 {
    let prefix = if is_restricted { RESTRICTED } else { CURRENT };
    prefix << RANDOM_BITS | random >> (u64::BITS - RANDOM_BITS)
}

impl Client {
    /// Whether the client runs version 4.
    #[must_use]
    pub const fn is_version_4(&self) -> bool {
        !matches!(self.nonce >> RANDOM_BITS, CURRENT | RESTRICTED)
    }

    /// Whether this client's release can recover the session of `dead`.
    pub(crate) const fn can_recover(&self, dead: &Self) -> bool {
        dead.nonce >> RANDOM_BITS != RESTRICTED || !self.is_version_4()
    }
}

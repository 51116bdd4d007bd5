//! The space that the volume map has granted to a writer without a file system, and how much of it is left.
//!
//! The client of a virtual disk cannot tell whether a page exists, so every write is charged.

use std::time::Duration;

use world::Time;

use crate::disk::SpaceRequest;

/// How long a grant is used. The volume map ends a grant after a minute without a request.
const GRANT_VALIDITY: Duration = Duration::from_secs(30);

/// The rest of a grant.
#[derive(Default)]
pub struct Credit {
    available: u64,
    /// Bytes charged since the last request.
    spent: u64,
    valid_until: Time,
}

impl Credit {
    /// Takes `bytes` from the credit. Returns `false`, and takes nothing, if there is too little.
    pub fn try_charge(&mut self, bytes: u64, now: Time) -> bool {
        let is_covered = bytes <= self.available && now < self.valid_until;
        if is_covered {
            self.available -= bytes;
            self.spent += bytes;
        }
        is_covered
    }

    /// The request for `wanted`, but at least `bytes`. All charged writes must be durable.
    pub fn request(&self, bytes: u64, wanted: u64) -> SpaceRequest {
        let most = bytes.max(wanted);
        SpaceRequest { spent: self.spent, holds: self.available, least: bytes, most }
    }

    /// The request that returns the grant.
    pub fn surrender(&self) -> SpaceRequest {
        SpaceRequest { spent: self.spent, ..SpaceRequest::default() }
    }

    /// Applies the reply to a request that was sent at `sent`.
    pub fn grant(&mut self, granted: u64, sent: Time) {
        *self = Self { available: granted, spent: 0, valid_until: sent + GRANT_VALIDITY };
    }
}

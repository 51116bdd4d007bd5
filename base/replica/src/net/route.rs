//! The choice of the address at which a peer is called.
//!
//! Only a majority can change a replicated address. After several members have moved at once, they
//! must therefore first reach each other at addresses from another source.

use world::Address;

/// The addresses of one peer.
pub(super) struct Route {
    /// The replicated address, or else the first that was known.
    recorded: Address,
    /// Where the configuration or a status query has last located the peer.
    pub(super) introduced: Address,
    /// The address in use.
    pub(super) active: Address,
    /// The address that failed last.
    failed: Option<Address>,
}

impl Route {
    pub(super) fn new(address: &Address) -> Self {
        let (recorded, introduced, active) = (address.clone(), address.clone(), address.clone());
        Self { recorded, introduced, active, failed: None }
    }

    /// Takes a replicated address. Returns whether the active one has changed.
    pub(super) fn record(&mut self, address: &Address) -> bool {
        let is_new = std::mem::replace(&mut self.recorded, address.clone()) != *address;
        // The groups record a move one by one, and repeat the old address until then.
        let switches = is_new && self.active != *address && self.failed.as_ref() != Some(address);
        if switches {
            self.active = address.clone();
        }
        switches
    }

    /// Changes to the other address after a failure, and returns it if there are two.
    pub(super) fn fail_over(&mut self) -> Option<&Address> {
        let other = if self.active == self.recorded { &self.introduced } else { &self.recorded };
        self.failed = Some(std::mem::replace(&mut self.active, other.clone()));
        Some(&self.active).filter(|active| self.failed.as_ref() != Some(active))
    }
}

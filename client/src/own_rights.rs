//! Checks this node's certificate before an operation begins. The servers enforce the same rules,
//! but may refuse only a late step, when the writers have already been stopped.

use wire::{
    auth::{Denied, Principal},
    rights::{self, Access},
};

use crate::{connect::Connector, error::Error};

impl Connector {
    /// Checks that this node has at least `access` to the volume.
    ///
    /// # Errors
    /// [`Error::Refused`] names the role or the token that would allow it.
    pub fn require_access(&self, access: Access) -> Result<(), Error> {
        let name = &self.volume.name;
        self.check_own(|own| {
            if access > Access::ReadOnly {
                own.require(rights::WRITERS, &format!("change volume {name}"))?;
            }
            rights::require_volume(own, name, access)
        })
    }

    /// Checks that this node may take snapshots outside the schedule, revert, and delete volumes.
    ///
    /// # Errors
    /// [`Error::Refused`] names the role that would allow it.
    pub fn require_operator(&self) -> Result<(), Error> {
        self.check_own(|own| own.require(rights::OPERATORS, "manage snapshots and volumes"))
    }

    fn check_own(&self, check: impl FnOnce(&Principal) -> Result<(), Denied>) -> Result<(), Error> {
        let credentials = wire::tls::credentials(&self.world);
        let Some(own) = credentials.filter(|_| wire::tls::is_required(&self.world)) else {
            return Ok(());
        };
        check(&own.principal()).map_err(|denied| Error::Refused(denied.to_string()))
    }
}

//! Gives the access keys of a volume to a node with the role `s3`.

use tonic::Status;
use wire::{
    auth::{Denied, Principal},
    rights::{self, Access},
};

use super::Enrollment;
use crate::proto;

impl Enrollment {
    /// `caller` is `None` on a Unix socket, whose users have all rights.
    pub(super) async fn serve_access_keys(
        &self,
        caller: Option<&Principal>,
        volume: &str,
    ) -> Result<proto::AccessKeysReply, Status> {
        if let Some(caller) = caller {
            if !self.catalog.s3_nodes().await?.contains(&caller.node) {
                let remedy = "join with a token for the role s3";
                return Err(Denied(format!("{caller} may not serve S3: {remedy}")).into());
            }
            // With a secret, a node could write through another gateway.
            rights::require_volume(caller, volume, Access::ReadWrite)?;
        }
        Ok(proto::AccessKeysReply { keys: self.catalog.access_key_records(volume).await? })
    }
}

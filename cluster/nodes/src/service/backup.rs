//! Makes the changes that a node with the role `backup` asks for.

use std::sync::Arc;

use tokio::sync::oneshot;
use tonic::Status;
use wire::{
    auth::{Denied, Principal},
    rights::{self, Access, READERS},
};

use super::Enrollment;
use crate::{
    backups::{BackupSnapshots, MAX_BACKUPS_OF_ROLE, is_backup_snapshot},
    error::Error,
    proto::{self, backup_request::Action},
};

impl Enrollment {
    /// Serves the role `backup` with `snapshots`.
    #[must_use]
    pub fn with_backups(self, snapshots: Arc<dyn BackupSnapshots>) -> Self {
        Self { backups: Some(snapshots), ..self }
    }

    /// `caller` is `None` on a Unix socket, whose users have all rights.
    pub(super) async fn serve_backup(
        &self,
        caller: Option<Principal>,
        request: proto::BackupRequest,
    ) -> Result<proto::BackupReply, Status> {
        if let Some(caller) = caller {
            if !caller.has_any(READERS)
                || !self.catalog.backup_nodes().await?.contains(&caller.node)
            {
                let remedy = "use a node with the role backup or admin";
                return Err(Denied(format!("{caller} may not make backups: {remedy}")).into());
            }
            rights::require_volume(&caller, &request.volume, Access::ReadOnly)?;
        }
        // Writers wait until a snapshot's session is closed, so the caller must not cancel it.
        let (service, (sender, result)) = (self.clone(), oneshot::channel());
        self.world.spawn("backup request", async move {
            drop(sender.send(service.execute_backup(request).await));
        });
        match result.await.map_err(|_| Status::unavailable("the coordinator is stopping"))? {
            Ok(()) => Ok(proto::BackupReply { refusal: None }),
            Err(Error::Refused(reason) | Error::Invalid(reason)) => {
                Ok(proto::BackupReply { refusal: Some(reason) })
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn execute_backup(&self, request: proto::BackupRequest) -> Result<(), Error> {
        let (volume, refuse) = (&request.volume, |reason: String| Err(Error::Refused(reason)));
        match (request.action, &self.backups) {
            (Some(Action::CreateSnapshot(name) | Action::DeleteSnapshot(name)), _)
                if !is_backup_snapshot(&name) =>
            {
                refuse(format!("the role backup may not create or delete the snapshot {name:?}"))
            }
            (Some(Action::CreateSnapshot(name)), Some(it)) => it.create(volume, &name).await,
            (Some(Action::DeleteSnapshot(name)), Some(it)) => it.delete(volume, &name).await,
            (Some(Action::SetRecord(proto::BackupRecord { repository, json })), _) => {
                let record = serde_json::from_str(&json);
                let record = record.map_err(|error| Error::Invalid(error.to_string()))?;
                let records = self.catalog.backup_records(volume).await?;
                let others = records.iter().filter(|(other, _)| *other != repository).count();
                if others >= MAX_BACKUPS_OF_ROLE {
                    return refuse(format!(
                        "volume {volume} has records of {others} repositories: an admin can delete \
                         those below /backups/{volume} with `plumeria registry delete`"
                    ));
                }
                self.catalog.set_backup_record(volume, &repository, &record).await
            }
            (Some(Action::DeleteRecord(repository)), _) => {
                self.catalog.delete_backup_record(volume, &repository).await
            }
            _ => refuse("this coordinator does not support the request: upgrade it".to_owned()),
        }
    }
}

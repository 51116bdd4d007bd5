//! The changes that a backup makes in its cluster: its snapshots and its record. An admin makes them
//! itself, and a coordinator makes them for a node with the role `backup`.

use std::{collections::BTreeMap, time::Duration};

use blockstore::snapshot::{Command, Snapshot};
use client::failure::{Failure, Kind, Outcome};
use nodes::{BackupAction, EnrollmentClient, MAX_BACKUPS_OF_ROLE, is_backup_snapshot};
use runtime::{snapshots::Target, writer_lock::Claim};
use serde_json::Value;
use wire::{ClusterId, auth::GrantKind};
use world::Address;

/// The limit on each step that a coordinator takes for a node.
pub const DELEGATED_STEP_TIMEOUT: Duration = Duration::from_secs(40);

/// The volume that a backup reads.
pub struct BackupSource<'a> {
    target: &'a Target<'a>,
}

impl<'a> BackupSource<'a> {
    /// Works on the volume of `target`.
    #[must_use]
    pub const fn new(target: &'a Target<'a>) -> Self {
        Self { target }
    }

    /// Takes a snapshot.
    pub async fn create_snapshot(&self, name: &str) -> Outcome<Snapshot> {
        if self.is_admin() {
            return self.target.create(name).await;
        }
        self.delegate(BackupAction::CreateSnapshot(name.to_owned())).await?;
        let connector = &self.target.connector;
        let catalog = connector.catalog().await?;
        Ok(client::find_snapshot(&catalog, connector.volume().handle, name)?.clone())
    }

    /// Deletes a snapshot.
    pub async fn delete_snapshot(&self, snapshot: &Snapshot) -> Outcome {
        if !self.is_admin() {
            return self.delegate(BackupAction::DeleteSnapshot(snapshot.name.clone())).await;
        }
        self.target.connector.change_catalog(Command::Delete { id: snapshot.id }).await?;
        Ok(())
    }

    /// Sets the record of the volume's backups in `repository`, which is a hexadecimal number.
    pub(crate) async fn set_record(&self, repository: &str, record: &Value) -> Outcome {
        if !self.is_admin() {
            return self
                .delegate(BackupAction::SetRecord(repository.to_owned(), record.clone()))
                .await;
        }
        Ok(self.catalog()?.set_backup_record(self.volume(), repository, record).await?)
    }

    /// Deletes the record of the volume's backups in `repository`.
    pub(crate) async fn delete_record(&self, repository: &str) -> Outcome {
        if !self.is_admin() {
            return self.delegate(BackupAction::DeleteRecord(repository.to_owned())).await;
        }
        Ok(self.catalog()?.delete_backup_record(self.volume(), repository).await?)
    }

    /// The records of the volume's backups, by repository.
    pub async fn records(&self) -> Outcome<BTreeMap<String, Value>> {
        Ok(self.catalog()?.backup_records(self.volume()).await?.into_iter().collect())
    }

    fn volume(&self) -> &str {
        &self.target.connector.volume().name
    }

    fn catalog(&self) -> Outcome<nodes::Catalog> {
        client::catalog(self.target.world, &self.target.client, self.target.timeout)
    }

    /// Everyone is an admin of a plain cluster.
    fn is_admin(&self) -> bool {
        let credentials = wire::tls::credentials(self.target.world);
        credentials.is_none_or(|it| it.principal().has(GrantKind::Admin))
    }

    async fn delegate(&self, action: BackupAction) -> Outcome {
        let Target { world, client, timeout, .. } = self.target;
        let coordinators = client::current_client(world, client, *timeout).await?.coordinators;
        let addresses: Vec<Address> = coordinators.into_iter().map(|peer| peer.address).collect();
        let mut enrollment = EnrollmentClient::new(world, ClusterId(client.cluster), &addresses);
        // A snapshot opens a session, checks the chains, and stops the writers.
        Ok(enrollment.backup(self.volume(), action, DELEGATED_STEP_TIMEOUT * 3).await?)
    }
}

/// On a coordinator: takes a snapshot for the role, unless it exists.
pub async fn create_for_role(target: &Target<'_>, name: &str) -> Outcome {
    let connector = &target.connector;
    let (catalog, volume) = (connector.catalog().await?, connector.volume());
    if catalog.find(volume.handle, name).is_some() {
        return Ok(());
    }
    let count =
        catalog.snapshots(volume.handle).iter().filter(|it| is_backup_snapshot(&it.name)).count();
    if count >= MAX_BACKUPS_OF_ROLE {
        let message = format!(
            "volume {} has {count} snapshots of backups: an admin can delete those of repositories \
             that are no longer used",
            volume.name
        );
        return Err(Failure::new(Kind::Failed, message));
    }
    let create = async {
        let mut session = connector.snapshot_session().await?;
        let created = session.create(name).await;
        session.close().await;
        created.map(drop).map_err(Failure::from)
    };
    target.with_claim(Claim::Snapshot, create).await
}

/// On a coordinator: deletes a snapshot for the role, if it exists.
pub async fn delete_for_role(target: &Target<'_>, name: &str) -> Outcome {
    let (connector, catalog) = (&target.connector, target.connector.catalog().await?);
    let id = catalog.find(connector.volume().handle, name).map(|snapshot| snapshot.id);
    if let Some(id) = id {
        connector.change_catalog(Command::Delete { id }).await?;
    }
    Ok(())
}

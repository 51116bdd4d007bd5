//! Describes an operator's change for the cluster's history.

use world::{Time, notes::Topic};

use crate::{
    ids::{ServerId, Volume},
    map::{
        api::{Change, MapService},
        codec::{self, settings},
    },
    pb::ask::What,
    protocol::{journal_loss::LossRequest, settings::Setting},
    snapshot::{Catalog, Command, VolumeCommand},
};

/// Returns `None` if `request` changes nothing of interest. Call this first, while a volume that it
/// deletes still has its name.
pub(super) async fn describe(
    request: &What,
    map: &dyn MapService,
    deadline: Time,
) -> Option<(Topic, String)> {
    match request {
        What::Change(change) => {
            Some((Topic::Disk, of_change(&codec::from_change(change.clone()).ok()?)))
        }
        What::Configure(setting) => {
            let setting = settings::from_setting(setting.clone()).ok()?;
            if let Setting::EndMaintenance(machine) = setting {
                map.status(deadline)
                    .await
                    .ok()?
                    .maintenance
                    .iter()
                    .find(|it| it.machine == machine)?;
            }
            Some(of_setting(setting))
        }
        What::ReplaceDisk(server) => {
            Some((Topic::Disk, format!("block server {server} may continue on an empty disk")))
        }
        What::Loss(loss) => match codec::loss::from_request(loss.clone()).ok()? {
            LossRequest::Accept(loss) => {
                let text = format!(
                    "the loss of the last syncs of session {} was accepted",
                    loss.session.0
                );
                Some((Topic::Volume, text))
            }
            _ => None,
        },
        What::Snapshot(command) => {
            let (volume, command) = codec::from_snapshot_command(command.clone()).ok()?;
            Some((Topic::Volume, of_volume(command, volume, &map.local_catalog())?))
        }
        _ => None,
    }
}

fn of_change(change: &Change) -> String {
    match change {
        Change::Add { server, .. } => format!("block server {server} was added"),
        Change::Set { server, .. } => format!("block server {server} has a new weight or domain"),
        Change::Drain(server) => format!("block server {server} is being drained"),
        Change::Undrain(server) => format!("the drain of block server {server} was cancelled"),
        Change::Remove(server) => format!("block server {server} was removed"),
        Change::Replicate(copies) => format!("the number of copies was set to {copies}"),
    }
}

fn of_setting(setting: Setting) -> (Topic, String) {
    let text = match setting {
        Setting::BeginMaintenance { machine, .. } => {
            return (Topic::Node, format!("the maintenance of node {machine} has begun"));
        }
        Setting::EndMaintenance(machine) => {
            return (Topic::Node, format!("the maintenance of node {machine} has ended"));
        }
        Setting::AddServer { server, .. } => format!("block server {server} was added"),
        Setting::WeighBySize => "the weights now follow the sizes of the disks".to_owned(),
        Setting::AutomaticWeight(server) => {
            format!("the weight of block server {server} now follows its size")
        }
        Setting::RepairRate(_) => "the limit on the rate of repairs was changed".to_owned(),
        Setting::ScrubRate(_) => "the limit on the rate of scrubs was changed".to_owned(),
        Setting::ReplaceAbsent => {
            "the data of the block servers that are down is copied to the others".to_owned()
        }
        Setting::AcceptRollback(servers) => {
            let servers: Vec<String> = servers.iter().map(ServerId::to_string).collect();
            format!("the old data of block servers {} was accepted", servers.join(", "))
        }
    };
    (Topic::Disk, text)
}

fn of_volume(command: Command, volume: Volume, catalog: &Catalog) -> Option<String> {
    let own = catalog.name_of(volume).unwrap_or_default();
    Some(match command {
        Command::Volume(VolumeCommand::Create { name, .. }) => format!("volume {name} was created"),
        Command::Volume(VolumeCommand::Clone { name, .. }) => {
            format!("volume {name} was cloned from {own}")
        }
        Command::Volume(VolumeCommand::Delete { .. }) => format!("volume {own} was deleted"),
        Command::Revert { id, .. } => {
            let snapshot = catalog.snapshots(volume).iter().find(|it| it.id == id)?;
            format!("volume {own} was reverted to snapshot {}", snapshot.name)
        }
        Command::Schedule(_) | Command::ScheduleWithQuarterHourly(..) | Command::LimitUndo(_) => {
            format!("the snapshot schedule of volume {own} was set")
        }
        _ => return None,
    })
}

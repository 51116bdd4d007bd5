//! The encoding of stamps, claims, the map's status and the map's history.

use std::sync::Arc;

use super::{
    Malformed, Result, empty_disk, from_address, from_uuid, machines, rollback, room, settings,
    unversioned, uuid,
};
use crate::{
    disk::Fence,
    ids::{ChainVersion, Group, ServerId, Volume},
    map::machine::{Epoch, History, Settings},
    pb,
    protocol::{
        chain_record::ChainRecord,
        identity::{Claim, MapRefusal, MapStatus, Sample, Stamp},
        inventory::{Inventory, Summary},
        journal::JournalId,
    },
};

pub(crate) fn stamp(x: Stamp) -> pb::Stamp {
    pb::Stamp { map: uuid(x.map), epoch: x.epoch, version: x.version }
}

pub(crate) fn from_stamp(x: pb::Stamp) -> Stamp {
    Stamp { map: from_uuid(x.map), epoch: x.epoch, version: x.version }
}

pub(crate) fn claim(x: &Claim) -> pb::Claim {
    let sample = |x: &Sample| pb::Sample { hash: x.hash, chain: x.chain.0 };
    pb::Claim {
        directory: uuid(x.directory),
        recorded: x.recorded.map(stamp),
        received: x.received.map(stamp),
        samples: x.samples.iter().map(sample).collect(),
        inventory: x.inventory.as_deref().map(inventory),
        scanned: u32::from(x.scanned),
        knows_epochs: true,
    }
}

pub(crate) fn from_claim(x: &pb::Claim) -> Result<Claim> {
    let sample = |x: &pb::Sample| Sample { hash: x.hash, chain: ChainVersion(x.chain) };
    Ok(Claim {
        directory: from_uuid(x.directory),
        recorded: x.recorded.map(from_stamp),
        received: x.received.map(from_stamp),
        samples: x.samples.iter().map(sample).collect(),
        inventory: x.inventory.as_ref().map(from_inventory).transpose()?.map(Arc::new),
        scanned: u16::try_from(x.scanned).unwrap_or(u16::MAX),
    })
}

fn inventory(x: &Inventory) -> pb::Inventory {
    let range = |(range, x): (&Group, &Summary)| pb::RangeSummary {
        range: range.0,
        blocks: x.blocks,
        newest_chain: x.newest.0,
        digest: x.digest,
    };
    let ranges = x.ranges.iter().map(range).collect();
    let journal = |(id, servers): (&JournalId, &Vec<ServerId>)| pb::StoredJournal {
        volume: id.volume.0,
        session: id.session.0,
        epoch: id.epoch,
        servers: servers.iter().map(|server| server.0).collect(),
    };
    let journals = x.journals.iter().map(journal).collect();
    pb::Inventory { address: x.address.to_string(), chains: x.record.encode(), ranges, journals }
}

fn from_inventory(x: &pb::Inventory) -> Result<Inventory> {
    let range = |x: &pb::RangeSummary| {
        let newest = ChainVersion(x.newest_chain);
        (Group(x.range), Summary { blocks: x.blocks, newest, digest: x.digest })
    };
    let journal = |x: &pb::StoredJournal| {
        let id = JournalId { volume: Volume(x.volume), session: Fence(x.session), epoch: x.epoch };
        (id, x.servers.iter().copied().map(ServerId).collect())
    };
    let record = ChainRecord::decode(&x.chains);
    Ok(Inventory {
        address: from_address(&x.address)?,
        record: record.ok_or_else(|| Malformed("invalid chain record".to_owned()))?,
        ranges: x.ranges.iter().map(range).collect(),
        journals: x.journals.iter().map(journal).collect(),
    })
}

pub(crate) fn status(x: MapStatus) -> pb::MapStatus {
    let refusal = |x: MapRefusal| pb::MapRefusal {
        server: x.server.0,
        reason: x.reason,
        suspends: x.suspends,
    };
    let MapStatus { weighs_by_size, rates, maintenance, .. } = x;
    pb::MapStatus {
        settings: Some(settings::settings(&Settings { weighs_by_size, rates, maintenance })),
        fixed_weights: x.fixed_weights.iter().map(|id| id.0).collect(),
        reweighting: x.reweighting.as_ref().map(settings::reweighting),
        clones: x.clones.into_iter().map(machines::refused_clone).collect(),
        failures: x.failures.iter().map(machines::failure).collect(),
        stamp: x.stamp.map(stamp),
        formatted: x.formatted,
        last_loss: x.last_loss,
        absent: x.absent.iter().map(|id| id.0).collect(),
        refusals: x.refusals.into_iter().map(refusal).collect(),
        slow: x.slow.iter().map(|id| id.0).collect(),
        broken_paths: x
            .broken_paths
            .iter()
            .map(|(server, reporter)| pb::BrokenPath { server: server.0, reporter: reporter.0 })
            .collect(),
        filled: x.filled.iter().map(|id| id.0).collect(),
        waiting: x.waiting.into_iter().map(empty_disk::waiting).collect(),
        rolled_back: x.rolled_back.iter().map(rollback::server).collect(),
        room: Some(room::room(x.room)),
        paused_backfills: x.paused_backfills.iter().map(room::paused).collect(),
        journal_losses: x.journal_losses.iter().map(super::loss::loss).collect(),
    }
}

pub(crate) fn from_status(x: pb::MapStatus) -> MapStatus {
    let refusal = |x: pb::MapRefusal| MapRefusal {
        server: ServerId(x.server),
        reason: x.reason,
        suspends: x.suspends,
    };
    let Settings { weighs_by_size, rates, maintenance } =
        settings::from_settings(x.settings.unwrap_or_default());
    MapStatus {
        weighs_by_size,
        rates,
        maintenance,
        fixed_weights: x.fixed_weights.into_iter().map(ServerId).collect(),
        reweighting: x.reweighting.as_ref().map(settings::from_reweighting),
        clones: x.clones.into_iter().map(machines::from_refused_clone).collect(),
        failures: x.failures.iter().map(machines::from_failure).collect(),
        stamp: x.stamp.map(from_stamp),
        formatted: x.formatted,
        last_loss: x.last_loss,
        absent: x.absent.into_iter().map(ServerId).collect(),
        slow: x.slow.into_iter().map(ServerId).collect(),
        broken_paths: x
            .broken_paths
            .iter()
            .map(|it| (ServerId(it.server), ServerId(it.reporter)))
            .collect(),
        filled: x.filled.into_iter().map(ServerId).collect(),
        waiting: x.waiting.into_iter().map(empty_disk::from_waiting).collect(),
        rolled_back: x.rolled_back.into_iter().map(rollback::from_server).collect(),
        room: x.room.map(room::from_room).unwrap_or_default(),
        paused_backfills: x.paused_backfills.into_iter().map(room::from_paused).collect(),
        journal_losses: x.journal_losses.into_iter().map(super::loss::from_loss).collect(),
        refusals: x.refusals.into_iter().map(refusal).collect(),
    }
}

pub(super) fn history(x: &History) -> pb::History {
    let epochs = x.epochs.iter().map(|x| pb::Epoch { id: x.id, first: x.first }).collect();
    pb::History { id: uuid(x.id), epochs, formatted: x.formatted }
}

pub(super) fn from_history(x: pb::History) -> History {
    let epochs = x.epochs.into_iter().map(|x| Epoch { id: x.id, first: x.first }).collect();
    History { id: from_uuid(x.id), epochs, formatted: x.formatted }
}

/// The random number that the leader attached to an encoded command, if any.
pub(crate) fn decode_leadership(command: &[u8]) -> Result<Option<u128>> {
    let command: pb::Command = unversioned(command)?;
    Ok(command.leadership.map(|number| from_uuid(Some(number))))
}

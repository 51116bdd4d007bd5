//! Reports the backfills that wait for room, and the disk whose loss could not be repaired.

use blockstore::{PausedBackfill, protocol::identity::MapStatus};
use monitor::{Finding, Warning, format};

const fn is_rebalancing(pause: &PausedBackfill) -> bool {
    !pause.lacks_copies && pause.draining.is_empty()
}

pub(super) fn findings(map: &MapStatus) -> Vec<Finding> {
    let finding = |pause: &PausedBackfill| Finding::RepairPaused {
        node: pause.server.0,
        free_bytes: pause.free,
        margin_bytes: pause.margin,
        backlog_bytes: pause.backlog,
        draining: pause.draining.iter().map(|id| id.0).collect(),
    };
    map.paused_backfills.iter().filter(|it| !is_rebalancing(it)).map(finding).collect()
}

pub(super) fn advice(map: &MapStatus) -> Vec<Warning> {
    let rebalancing = map.paused_backfills.iter().filter(|it| is_rebalancing(it)).map(|pause| {
        let subject = format!("block server {}", pause.server);
        let summary = format!(
            "rebalancing to {subject} has paused, to leave its last {} to the writers",
            format::bytes(pause.free)
        );
        let remedy = "all data has its copies; the moves continue when that disk has more room";
        Warning::new("rebalancing_paused", &subject, summary, remedy.to_owned())
    });
    let loss = map.room.unrepairable_loss().map(|(server, shortage)| {
        let subject = format!("block server {server}");
        let summary =
            format!("if the disk of {subject} failed, its repair could not finish: {shortage}");
        let remedy = "add a disk there, or keep a spare one ready to replace a disk that fails";
        Warning::new("no_room_for_repair", &subject, summary, remedy.to_owned())
            .until_acknowledged("")
    });
    rebalancing.chain(loss).collect()
}

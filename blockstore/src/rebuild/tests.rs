//! The choice of replicas from hand-made reports, on a volume with one group.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{Doubt, Plan, Report, Settings};
use crate::{
    disk::Fence,
    ids::{BlockId, BlockVersion, ChainVersion, Group, GroupBits, Incarnation, Order, ServerId},
    map::{MAIN, Map, MapConfig},
    protocol::{chain_record::ChainRecord, identity::Stamp, inventory::Inventory},
};

const STAMP: Stamp = Stamp { map: 7, epoch: 1, version: 50 };

/// A report. `chain` is the record of group 0 from its version on, and empty for no record.
/// `blocks` has the number and the chain version of each block.
fn report(server: u64, chain: &str, blocks: &[(u64, u64)]) -> Report {
    let line = if chain.is_empty() { String::new() } else { format!("chain 0 version {chain}\n") };
    let mut inventory = Inventory {
        address: format!("127.0.0.1:{server}").parse().unwrap(),
        record: ChainRecord::decode(&format!("bits 0\n{line}")).unwrap(),
        ranges: BTreeMap::new(),
        journals: BTreeMap::new(),
    };
    for (block, chain) in blocks {
        let version = BlockVersion { chain: ChainVersion(*chain), order: Order(1) };
        inventory.add(BlockId { volume: MAIN, block: *block }, version);
    }
    Report {
        server: ServerId(server),
        directory: u128::from(server),
        incarnation: Incarnation(0),
        stamp: (!chain.is_empty()).then_some(STAMP),
        inventory: Arc::new(inventory),
    }
}

/// Plans for a cluster that was created with servers 1 and 2.
fn try_plan(reports: &[Report]) -> Result<Plan, String> {
    try_plan_with(reports, None)
}

fn try_plan_with(reports: &[Report], survivor: Option<&Map>) -> Result<Plan, String> {
    let config = MapConfig {
        cluster: 1,
        servers: [ServerId(1), ServerId(2)].into(),
        replication: 2,
        bits: GroupBits(0),
        spread: 0,
        lease: Duration::from_secs(1),
        replace: MapConfig::REPLACE,
        rate: 0,
    };
    Plan::new(reports, &Settings { config: &config, survivor }).map_err(|error| error.to_string())
}

/// The members, spares, missing servers and doubt of the group.
fn outcome(reports: &[Report]) -> (Vec<u64>, Vec<u64>, Vec<u64>, Option<Doubt>) {
    let plan = try_plan(reports).unwrap();
    let row = plan.to_map(1000, 1000, 9).rows.remove(0);
    (
        row.chain.iter().map(|replica| replica.server.0).collect(),
        row.spare.iter().map(|server| server.0).collect(),
        plan.missing.iter().map(|server| server.0).collect(),
        plan.doubts.get(&Group(0)).copied(),
    )
}

const OLD: &str = "4 synced 1:serving 2:serving";
const NEW: &str = "8 synced 2:serving 3:serving";

#[test]
fn replica_of_an_older_chain_is_stale_whatever_its_blocks() {
    // Server 1 has the highest block version, because the others have discarded that block.
    let reports =
        [report(1, OLD, &[(1, 3), (2, 4)]), report(2, NEW, &[(1, 3)]), report(3, NEW, &[(1, 3)])];
    assert_eq!(outcome(&reports), (vec![2, 3], vec![1], vec![], None));
}

#[test]
fn missing_members_are_named() {
    let (first, second) = (report(1, OLD, &[(1, 3)]), report(2, NEW, &[(1, 8)]));
    let unconfirmed = Some(Doubt::Unconfirmed);
    assert_eq!(outcome(std::slice::from_ref(&first)), (vec![1], vec![], vec![2], unconfirmed));
    assert_eq!(outcome(&[first, second]), (vec![2], vec![1], vec![3], unconfirmed));
}

#[test]
fn emptied_or_restored_directory_is_not_a_member() {
    let current = report(2, NEW, &[(1, 8)]);
    let unconfirmed = Some(Doubt::Unconfirmed);
    assert_eq!(
        outcome(&[current.clone(), report(3, "", &[])]),
        (vec![2], vec![], vec![], unconfirmed)
    );
    let restored = report(3, "6 synced 2:serving 3:serving", &[(1, 6)]);
    assert_eq!(outcome(&[current, restored]), (vec![2], vec![3], vec![], unconfirmed));
}

#[test]
fn joiner_and_leaving_member_are_not_current() {
    let chain = "9 unsynced 1:leaving 2:serving 3:syncing";
    let reports = [1, 2, 3].map(|server| report(server, chain, &[(server, 8)]));
    assert_eq!(outcome(&reports), (vec![2], vec![1, 3], vec![], None));
    assert_eq!(outcome(&reports[2..]), (vec![3], vec![], vec![2], Some(Doubt::Stale)));
}

#[test]
fn group_without_replicas_is_lost() {
    assert_eq!(outcome(&[report(1, NEW, &[])]), (vec![1], vec![], vec![2, 3], Some(Doubt::Lost)));
}

#[test]
fn replicas_without_a_usable_record_are_merged() {
    let same = [report(1, "", &[(1, 3)]), report(2, "", &[(1, 3)])];
    assert_eq!(outcome(&same), (vec![1, 2], vec![], vec![], None));
    assert_eq!(outcome(&same[..1]), (vec![1], vec![], vec![2], Some(Doubt::Unconfirmed)));
    let merged = Some(Doubt::Merged);
    assert_eq!(
        outcome(&[report(1, "", &[(1, 3)]), report(2, "", &[(1, 4)])]),
        (vec![1, 2], vec![], vec![], merged)
    );
    assert_eq!(
        outcome(&[report(1, "", &[(1, 3)]), report(2, "", &[])]),
        (vec![1], vec![], vec![], merged)
    );
    // Server 2 has served version 5 and could not record it.
    assert_eq!(
        outcome(&[report(1, OLD, &[(1, 4)]), report(2, OLD, &[(1, 5)])]),
        (vec![1, 2], vec![], vec![], merged)
    );
}

#[test]
fn contradicting_reports_are_refused() {
    let foreign = Report { stamp: Some(Stamp { map: 8, ..STAMP }), ..report(2, OLD, &[]) };
    assert!(
        try_plan(&[report(1, OLD, &[]), foreign]).unwrap_err().contains("different volume maps")
    );
    assert!(
        try_plan(&[report(1, OLD, &[]), report(1, OLD, &[])])
            .unwrap_err()
            .contains("two processes")
    );
}

#[test]
fn server_that_followed_an_old_copy_of_the_map_is_refused() {
    let seen = |epoch: u8, versions: &str| format!("\nseen {epoch:016x} versions {versions}");
    let current = report(2, &format!("{NEW}{}", seen(1, "10 50")), &[(1, 8)]);
    // Server 1 was down from version 20 on, and then served alone under a copy of that version.
    let alone = format!("9 synced 1:serving{}{}", seen(1, "10 20"), seen(2, "21 60"));
    let refusal = try_plan(&[report(1, &alone, &[(1, 4)]), current.clone()]).unwrap_err();
    assert!(refusal.contains("another history"), "{refusal}");
    let later = format!("9 synced 1:serving{}{}", seen(1, "10 50"), seen(2, "51 60"));
    assert!(try_plan(&[report(1, &later, &[(1, 8)]), current]).is_ok());
}

#[test]
fn new_map_accepts_old_stamps_and_fences_old_sessions() {
    let plan = try_plan(&[report(2, NEW, &[(1, 8)]), report(3, NEW, &[(1, 8)])]).unwrap();
    assert_eq!((plan.highest_version, plan.replication), (STAMP.version, 2));
    let map = plan.to_map(1000, 500, 9);
    assert_eq!(map.last_loss, 1000);
    assert_eq!(map.check_stamp(STAMP), Ok(()));
    assert!(map.is_formatted());
    assert!(map.fences.contains(Fence(499)) && !map.fences.contains(Fence(500)));
}

#[test]
fn survivor_exposes_an_old_image() {
    let reports = [1, 2].map(|server| report(server, "5 synced 1:serving 2:serving", &[(1, 5)]));
    let mut survivor = try_plan(&reports).unwrap().to_map(1000, 1000, 9);
    let mut with_old_image = |server| {
        survivor.servers.get_mut(&ServerId(server)).unwrap().disk_version = STAMP.version + 1;
        try_plan_with(&reports, Some(&survivor)).unwrap()
    };
    let map = with_old_image(1).to_map(2000, 2000, 9);
    assert_eq!((&map.rows[0].spare[..], map.disk_version(ServerId(1))), (&[ServerId(1)][..], 0));
    assert_eq!(with_old_image(2).doubts[&Group(0)], Doubt::Stale);
}

#[test]
fn journal_is_lost_if_its_newest_set_has_no_read_quorum() {
    // The sets that each reporting server remembers, oldest first, and the servers that the loss names.
    type Sets = &'static [[u64; 3]];
    let table: [(&[Sets], &[u64]); 6] = [
        (&[&[]], &[]),
        (&[&[[1, 2, 3]]], &[2, 3]),
        (&[&[[1, 2, 3]], &[[1, 2, 3]]], &[]),
        (&[&[[1, 2, 3]], &[]], &[]),
        (&[&[[1, 3, 4], [1, 2, 3]], &[]], &[]),
        (&[&[[1, 2, 3]], &[[1, 2, 3], [2, 3, 4]]], &[3, 4]),
    ];
    for (servers, expected) in table {
        let reports = (1..).zip(servers).map(|(server, sets)| {
            let mut report = report(server, "", &[]);
            for (epoch, set) in (1..).zip(*sets) {
                let id =
                    crate::protocol::journal::JournalId { volume: MAIN, session: Fence(7), epoch };
                Arc::make_mut(&mut report.inventory).journals.insert(id, set.map(ServerId).into());
            }
            report
        });
        let reports: Vec<_> = reports.collect();
        let losses = super::journals::losses(&reports, &crate::snapshot::Catalog::default());
        let named: Vec<u64> = losses.iter().flat_map(|it| &it.servers).map(|it| it.0).collect();
        assert_eq!(named, expected, "{servers:?}");
    }
}

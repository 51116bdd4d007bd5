//! Property tests of replica placement, over maps of many sizes.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::{ProptestConfig, any, prop, prop_assert, prop_assert_eq, proptest};

use super::{
    machine::{advance, finish},
    registration,
};
use crate::{
    ids::{GroupBits, Incarnation, ServerId},
    map::{
        api::{Change, MapError},
        machine::{Command, Map},
    },
    protocol::link::ReplicaState,
};

fn formatted_map(servers: u64, replication: u8, bits: u8) -> Map {
    let mut map = Map::new();
    let ids = (1..=servers).map(ServerId).collect();
    let bits = GroupBits(bits);
    map.handle(Command::Format { cluster: 7, servers: ids, replication, bits }).unwrap();
    for server in 1..=servers {
        map.handle(Command::Register(registration(server, 1, true))).unwrap();
    }
    map
}

fn add(map: &mut Map, server: u64, weight: u32, domain: &str) {
    let (id, domain) = (ServerId(server), domain.to_owned());
    map.handle(Command::Change(Change::Add { server: id, weight, domain })).unwrap();
    map.handle(Command::Register(registration(server, 1, true))).unwrap();
}

/// Members of each group, sorted.
fn sets(map: &Map) -> Vec<BTreeSet<ServerId>> {
    let set = |row: &super::super::machine::Row| {
        row.chain.iter().map(|replica| replica.server).chain(row.spare.iter().copied()).collect()
    };
    map.rows.iter().map(set).collect()
}

fn counts(map: &Map) -> BTreeMap<ServerId, f64> {
    let mut counts = BTreeMap::new();
    for server in map.rows.iter().flat_map(|row| &row.chain).map(|replica| replica.server) {
        *counts.entry(server).or_insert(0.0) += 1.0;
    }
    counts
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn replicas_are_balanced_and_distinct(servers in 1_u64..20, copies in 1_u8..=5) {
        let map = formatted_map(servers, copies, 8);
        let copies = u64::from(copies).min(servers);
        prop_assert!(sets(&map).iter().all(|set| set.len() as u64 == copies));
        let counts = counts(&map);
        let (least, most) = counts.values().fold((f64::MAX, 0.0_f64), |(a, b), n| (a.min(*n), b.max(*n)));
        prop_assert!(most - least <= 1.0, "{counts:?}");
    }

    #[test]
    fn one_machine_grows_to_three_domains(disks in [1_u64..4, 1_u64..4, 1_u64..4], waits in any::<bool>()) {
        let (mut map, domain) = (Map::new(), "m0".to_owned());
        let servers = (1..=disks[0]).map(ServerId).collect();
        let bits = GroupBits(5);
        map.handle(Command::Create { cluster: 7, servers, replication: 3, bits, domain }).unwrap();
        for server in 1..=disks[0] {
            map.handle(Command::Register(registration(server, 1, true))).unwrap();
        }
        prop_assert!(map.rows.iter().all(|row| row.in_sync && row.chain.len() as u64 == disks[0]));
        for (machine, count) in disks.iter().enumerate().skip(1) {
            for disk in 0..*count {
                add(&mut map, machine as u64 * 10 + disk, 100, &format!("m{machine}"));
                if waits {
                    finish(&mut map);
                }
            }
        }
        finish(&mut map);
        for set in sets(&map) {
            let machines: Vec<u64> = set.iter().map(|server| server.0 / 10).collect();
            prop_assert_eq!(machines, [0, 1, 2]);
        }
    }

    #[test]
    fn cancelled_drain_restores_the_balance(servers in 4_u64..8, steps in 0..6) {
        let mut map = formatted_map(servers, 3, 6);
        let before = sets(&map);
        map.handle(Command::Change(Change::Drain(ServerId(2)))).unwrap();
        for _ in 0..steps {
            (0..40).for_each(|group| advance(&mut map, group));
        }
        map.handle(Command::Change(Change::Undrain(ServerId(2)))).unwrap();
        finish(&mut map);
        prop_assert!(map.rows.iter().all(|row| row.in_sync && row.is_settled(3)));
        let (counts, share) = (counts(&map), 64.0 * 3.0 / servers as f64);
        prop_assert!((counts[&ServerId(2)] - share).abs() <= 2.0, "{counts:?}");
        prop_assert!(steps > 0 || sets(&map) == before, "replicas moved needlessly");
    }

    #[test]
    fn new_server_takes_only_its_share(
        servers in 3_u64..12, weight in prop::sample::select(vec![50_u32, 100, 200])
    ) {
        let mut map = formatted_map(servers, 3, 8);
        let before = sets(&map);
        add(&mut map, 99, weight, "");
        finish(&mut map);
        let after = sets(&map);
        let new = ServerId(99);
        let mut moved = 0;
        for (before, after) in before.iter().zip(&after) {
            prop_assert_eq!(after.len(), 3);
            let added: Vec<_> = after.difference(before).collect();
            prop_assert!(added.iter().all(|server| **server == new), "{added:?} moved unnecessarily");
            moved += added.len();
        }
        let total = 256.0 * 3.0;
        let weights = servers as f64 * 100.0 + f64::from(weight);
        let share = (total * f64::from(weight) / weights).min(256.0);
        prop_assert!((moved as f64 - share).abs() <= (share * 0.05).max(2.0), "{moved} for {share}");
    }

    #[test]
    fn weights_are_met_within_five_percent(weights in prop::collection::vec(1_u32..4, 5..8)) {
        // Start with three servers of default weight, and add the weighted ones.
        let mut map = formatted_map(3, 3, 8);
        for (server, weight) in (10..).zip(&weights) {
            add(&mut map, server, weight * 50, "");
            finish(&mut map);
        }
        let counts = counts(&map);
        let total: f64 = map.servers.values().map(|server| f64::from(server.weight)).sum();
        for (id, server) in &map.servers {
            let share = 256.0 * 3.0 * f64::from(server.weight) / total;
            let has = counts.get(id).copied().unwrap_or_default();
            prop_assert!((has - share).abs() <= (share * 0.05).max(2.0), "{id}: {has} for {share}");
        }
    }

    #[test]
    fn failed_server_is_spread_over_all_others(dead in 1_u64..=12) {
        let mut map = formatted_map(12, 3, 9);
        let before = sets(&map);
        let (server, incarnation) = (ServerId(dead), Incarnation(1));
        map.handle(Command::Expire(vec![(server, incarnation)])).unwrap();
        finish(&mut map);
        map.handle(Command::Replace { server, incarnation }).unwrap();
        finish(&mut map);
        let mut targets = BTreeMap::<ServerId, u32>::new();
        for (before, after) in before.iter().zip(sets(&map)) {
            prop_assert_eq!(after.len(), 3);
            if before.contains(&server) {
                for target in after.difference(before) {
                    *targets.entry(*target).or_default() += 1;
                }
            } else {
                prop_assert_eq!(before, &after);
            }
        }
        prop_assert_eq!(targets.len(), 11, "{:?}", targets);
        prop_assert!(targets.values().all(|n| (6..=18).contains(n)), "{:?}", targets);
    }

    #[test]
    fn drain_completes_during_other_moves(
        before in prop::collection::vec(0_u32..32, 0..160), drained in 1_u64..=6, then in 1_u64..=6,
        between in prop::collection::vec(0_u32..32, 0..160),
    ) {
        let mut map = formatted_map(4, 3, 5);
        // Drain while servers 5 and 6 are being backfilled.
        add(&mut map, 5, 100, "");
        add(&mut map, 6, 100, "");
        for group in before {
            advance(&mut map, group);
        }
        map.handle(Command::Change(Change::Drain(ServerId(drained)))).unwrap();
        for group in between {
            advance(&mut map, group);
        }
        map.handle(Command::Change(Change::Drain(ServerId(then)))).unwrap();
        finish(&mut map);
        for set in sets(&map) {
            prop_assert_eq!(set.len(), 3, "{:?}", set);
            prop_assert!(!set.contains(&ServerId(drained)) && !set.contains(&ServerId(then)));
        }
        let counts = counts(&map);
        let (least, most) = counts.values().fold((f64::MAX, 0.0_f64), |(a, b), n| (a.min(*n), b.max(*n)));
        prop_assert!(most - least <= 1.0, "{counts:?}");
    }

    #[test]
    fn last_replication_factor_wins(
        asked in prop::collection::vec((1_u8..=5, prop::collection::vec(0_u32..32, 0..80)), 1..5),
        drained in prop::option::of(1_u64..=7),
    ) {
        let mut map = formatted_map(7, 3, 5);
        if let Some(server) = drained {
            map.handle(Command::Change(Change::Drain(ServerId(server)))).unwrap();
        }
        let mut wanted = 3;
        for (copies, moves) in asked {
            map.handle(Command::Change(Change::Replicate(copies))).unwrap();
            for group in moves {
                advance(&mut map, group);
                // Every chain always has an up-to-date member.
                let has = |replica: &super::super::machine::Replica| replica.state == ReplicaState::Serving;
                prop_assert!(map.rows.iter().all(|row| row.chain.iter().any(has)));
            }
            wanted = copies;
        }
        finish(&mut map);
        for set in sets(&map) {
            prop_assert_eq!(set.len(), usize::from(wanted), "{:?}", set);
        }
        let counts = counts(&map);
        let (least, most) = counts.values().fold((f64::MAX, 0.0_f64), |(a, b), n| (a.min(*n), b.max(*n)));
        prop_assert!(most - least <= 1.0, "{counts:?}");
    }

    #[test]
    fn copies_stay_in_different_domains(racks in 3_usize..6, seed in any::<u8>()) {
        let mut map = formatted_map(1, 1, 7);
        map.replication = 3;
        let name = |server: u64| format!("rack{}", (server as usize + usize::from(seed)) % racks);
        for server in 10..22 {
            add(&mut map, server, 100, &name(server));
        }
        finish(&mut map);
        map.handle(Command::Change(Change::Drain(ServerId(1)))).unwrap();
        finish(&mut map);
        for set in sets(&map) {
            let domains: BTreeSet<String> = set.iter().map(|id| name(id.0)).collect();
            prop_assert_eq!(domains.len(), 3, "{:?}", set);
        }
    }
}

/// Sets the failure domain of an existing server.
fn set_domain(map: &mut Map, server: u64, domain: &str) {
    let (server, domain) = (ServerId(server), Some(domain.to_owned()));
    map.handle(Command::Change(Change::Set { server, weight: None, domain })).unwrap();
}

fn domains(map: &Map, set: &BTreeSet<ServerId>) -> usize {
    set.iter().map(|id| &map.servers[id].domain).collect::<BTreeSet<_>>().len()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn new_domains_cause_minimal_moves(
        racks in 3_u64..6, each in 2_u64..4, copies in 2_u8..=3,
    ) {
        let servers = racks * each;
        let mut map = formatted_map(servers, copies, 7);
        let before = sets(&map);
        // Set all domains before any group moves.
        for server in 1..=servers {
            map.servers.get_mut(&ServerId(server)).unwrap().domain = format!("rack{}", server % racks);
        }
        let shared: Vec<usize> =
            before.iter().map(|set| usize::from(copies) - domains(&map, set)).collect();
        prop_assert!(shared.iter().any(|shared| *shared > 0), "no replicas share a domain");
        set_domain(&mut map, 1, "rack01");
        set_domain(&mut map, 1, "rack1");
        // Two separating moves per server, plus the final rebalancing.
        let most = 3 * servers as usize;
        loop {
            let version = map.version;
            for group in 0..map.rows.len() {
                advance(&mut map, group as u32);
                let moving = map.rows.iter().filter(|row| !row.is_settled(copies)).count();
                prop_assert!(moving <= most, "{moving} groups move at a time");
            }
            if map.version == version {
                break;
            }
        }
        let mut more = 0;
        for ((before, after), shared) in before.iter().zip(sets(&map)).zip(shared) {
            prop_assert_eq!(domains(&map, &after), usize::from(copies), "{:?}", after);
            more += before.difference(&after).count() - shared;
        }
        let counts = counts(&map);
        let (least, most) = counts.values().fold((f64::MAX, 0.0_f64), |(a, b), n| (a.min(*n), b.max(*n)));
        prop_assert!(most - least <= 1.0, "{counts:?}");
        // Separating moves do not always start at the most loaded servers.
        prop_assert!(more <= servers as usize, "{more} copies moved to rebalance {servers} servers");
    }

    #[test]
    fn domains_separate_during_other_moves(
        named in prop::collection::vec((1_u64..=8, 0_u64..4, prop::collection::vec(0_u32..32, 0..60)), 0..8),
    ) {
        let mut map = formatted_map(8, 3, 5);
        for (server, rack, moves) in named {
            set_domain(&mut map, server, &format!("rack{rack}"));
            for group in moves {
                advance(&mut map, group);
            }
        }
        for server in 1..=8 {
            set_domain(&mut map, server, &format!("rack{}", server % 4));
        }
        finish(&mut map);
        for set in sets(&map) {
            prop_assert_eq!(set.len(), 3, "{:?}", set);
            prop_assert_eq!(domains(&map, &set), 3, "{:?}", set);
        }
    }
}

#[test]
fn fewer_domains_than_copies_is_stable() {
    let mut map = formatted_map(4, 3, 5);
    for server in 1..=4 {
        set_domain(&mut map, server, if server < 4 { "left" } else { "right" });
    }
    finish(&mut map);
    for set in sets(&map) {
        assert!(set.contains(&ServerId(4)), "one copy is in the other domain: {set:?}");
    }
    let before = map.clone();
    set_domain(&mut map, 4, "right");
    assert_eq!(map, before, "an unchanged domain moves nothing");
}

#[test]
fn set_validates_server_and_weight() {
    let mut map = formatted_map(3, 3, 3);
    let before = map.clone();
    let mut set = |server: u64, weight| {
        let change = Change::Set { server: ServerId(server), weight, domain: None };
        map.handle(Command::Change(change))
    };
    assert!(matches!(set(9, Some(50)), Err(MapError::Refused(text)) if text.contains("server ls")));
    assert!(matches!(set(1, Some(0)), Err(MapError::Refused(text)) if text.contains("drain")));
    assert_eq!(map, before);
}

#[test]
fn partners_are_spread_evenly() {
    let map = formatted_map(10, 3, 10);
    let mut pairs = BTreeMap::<(ServerId, ServerId), u32>::new();
    for set in sets(&map) {
        for a in &set {
            for b in set.iter().filter(|b| *b > a) {
                *pairs.entry((*a, *b)).or_default() += 1;
            }
        }
    }
    assert_eq!(pairs.len(), 45);
    // 1024 groups of three pairs over 45 pairs: 68 each.
    assert!(pairs.values().all(|n| (55..=82).contains(n)), "{pairs:?}");
}

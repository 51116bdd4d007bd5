//! A table of faults, each with all the messages that it must send.
//!
//! A row gives what the leader's looks show as the fault goes by, in virtual time.

use super::*;
use crate::{
    Assessment, ClusterState, Conditions, DiskFault, Finding, Lag, Machine, Margin, MissingDisk,
    PathFault, Role, Server, Session, SessionState, Storage, Volume, Warning, receipts,
};

const MOUNT: &str = "client1:/mnt";

/// Three machines with a coordinator, two disks and a worker each, and a client.
struct Site {
    cluster: ClusterState,
    conditions: Conditions,
}

impl Site {
    fn new() -> Self {
        let roles = |node: u64| {
            vec![
                (Role::Coordinator, node),
                (Role::Block, node * 100 + 1),
                (Role::Block, node * 100 + 2),
                (Role::Worker, node),
            ]
        };
        let server = |(role, node): (Role, u64)| Server {
            role,
            node,
            address: format!("address:{node}"),
            domain: String::new(),
            up: true,
            state: String::new(),
            storage: (role == Role::Block).then(|| Storage {
                total_bytes: 100,
                free_bytes: 50,
                ..Storage::default()
            }),
        };
        let latest = crate::ClientReport { report: Some(Default::default()), ..Default::default() };
        let mount = Session {
            // The last digits name the node.
            id: 1_000_000_000_004,
            role: Role::Mount,
            name: MOUNT.into(),
            state: SessionState::Live,
            latest,
        };
        let volume = Volume {
            copies: 3,
            domains: 3,
            groups: 8,
            total_bytes: 1 << 30,
            free_bytes: 1 << 29,
            ..Volume::default()
        };
        let servers = (1..=3).flat_map(roles).map(server).collect();
        let mut machines: Vec<_> =
            (1..=3).map(|it| Machine::new(it, format!("host{it}"), roles(it))).collect();
        machines.push(Machine::new(4, "client1".into(), Vec::new()));
        let margin = Some(Margin { fewest_copies: 3, tolerated_failures: 1 });
        Self {
            cluster: ClusterState {
                servers,
                sessions: vec![mount],
                volume: Some(volume),
                ..ClusterState::default()
            },
            conditions: Conditions {
                machines,
                margin,
                seen_subjects: ["repository".into()].into(),
                ..Conditions::default()
            },
        }
    }

    fn down(&mut self, role: Role, node: u64) {
        self.cluster
            .servers
            .iter_mut()
            .filter(|it| (it.role, it.node) == (role, node))
            .for_each(|it| it.up = false);
    }

    fn copies(&mut self, fewest_copies: u32) {
        self.cluster.volume.as_mut().unwrap().degraded_groups = 8;
        self.conditions.margin = Some(Margin { fewest_copies, tolerated_failures: 0 });
    }

    /// `word` is a name from the table, with a server's or a machine's number after a colon.
    fn apply(&mut self, word: &str) {
        let (name, number) = word.split_once(':').unwrap_or((word, "0"));
        let node: u64 = number.parse().unwrap();
        let role = if node < 100 { Role::Coordinator } else { Role::Block };
        let (text, server) = (|| word.to_owned(), format!("{role} {node}"));
        let disk = |fault| Finding::Disk { role, node, directory: "/disk".into(), fault };
        let path = |from: &str, fault| Finding::Path {
            from: from.into(),
            to: vec!["address:301".into()],
            fault,
        };
        let warning =
            |code, subject: &str| Warning::new(code, subject, name.replace('-', " "), text());
        let Conditions { findings, warnings, unanswered, .. } = &mut self.conditions;
        match name {
            // The leases of a dead machine end some time after its coordinator is missed.
            "dying" => {
                let disks = [node * 100 + 1, node * 100 + 2];
                unanswered.extend(
                    disks.map(|it| (Role::Block, it)).into_iter().chain([(Role::Worker, node)]),
                );
                findings.extend(disks.map(|node| Finding::Unreachable { node, error: text() }));
                self.down(Role::Coordinator, node);
            }
            "dead" => {
                for (role, node) in self.conditions.machines[node as usize - 1].servers.clone() {
                    self.down(role, node);
                }
            }
            "removed" => {
                let machine = self.conditions.machines.remove(node as usize - 1);
                self.cluster.servers.retain(|it| !machine.has(it));
            }
            "down" => self.down(role, node),
            "worker-down" => self.down(Role::Worker, node),
            "copies" => self.copies(node as u32),
            "excluded" => {
                self.cluster.slow_servers.push(node);
                self.down(role, node);
            }
            "stalled" => findings.push(disk(DiskFault::Stalled(9))),
            "filled" => findings.push(disk(DiskFault::Filled)),
            "unverified" => findings.push(disk(DiskFault::Unverified)),
            "nearly-full" => findings.push(disk(DiskFault::NearlyFull(0))),
            "unreachable" => findings.push(Finding::Unreachable { node, error: text() }),
            "lagging" => findings.push(Finding::CoordinatorLagging {
                node,
                group: "map".into(),
                lag: Lag::Entries(9),
                moved_to: None,
                successor: None,
            }),
            "restarting" => findings.push(Finding::Restarting {
                machine: node / 100,
                name: format!("block {node}"),
                block_server: Some(node),
                error: text(),
                is_retried: true,
            }),
            "missing" if role == Role::Block => {
                self.conditions.missing_disks.push(MissingDisk::new(node, text(), None));
            }
            "missing" => drop(self.conditions.waiting_coordinators.insert(node, text())),
            "maintenance" => findings.push(Finding::Maintenance { machine: node, until: text() }),
            "relayed" => findings.push(path(&format!("host{node}"), PathFault::Relayed)),
            "small-packets" => {
                findings.push(path(&format!("host{node}"), PathFault::LosesLargePackets));
            }
            "client-relayed" => {
                findings.push(path(&format!("the mount {MOUNT}"), PathFault::Relayed));
            }
            "client-small-packets" => {
                findings.push(path(&format!("the mount {MOUNT}"), PathFault::LosesLargePackets));
            }
            "waiting" => findings.push(Finding::MountWaiting {
                client: format!("the mount {MOUNT}"),
                cause: text(),
            }),
            "silent" => self.cluster.sessions[0].state = SessionState::Silent,
            "unmounted" => self.cluster.sessions.clear(),
            "no-space" => self.cluster.volume.as_mut().unwrap().free_bytes = 0,
            "no-leader" => (self.cluster.volume, self.cluster.is_leaderless) = (None, true),
            "overdue" => {
                findings.push(Finding::CertificateExpiring {
                    machine: Some(4),
                    process: text(),
                    expires_at: text(),
                });
                self.conditions.certificate_expiries.insert("node 4".into(), node as i64);
            }
            "rot" => warnings.push(warning("damage_repaired", &server).until_acknowledged(1)),
            "more-rot" => warnings.push(warning("damage_repaired", &server).until_acknowledged(2)),
            "failed-backup" => {
                warnings.push(warning("backup_failed", "repository").until_acknowledged(1));
            }
            "full-quota" => warnings.push(warning("quota_filling", "quota /a")),
            "failed-calls" => warnings.push(warning("calls_failed", MOUNT)),
            "failed-requests" => warnings.push(warning("s3_requests_failing", MOUNT)),
            "elections" => warnings.push(warning("frequent_elections", "")),
            "power-cut" => warnings.push(warning("cluster_off", "outage")),
            "clean-stop" => warnings.push(warning("cluster_stopped", "outage")),
            "no-backup" => warnings.push(warning("no_backup", "volume main")),
            "old-release" => warnings.push(warning("mixed_releases", "release 0.5.0")),
            _ => panic!("unknown word {word}"),
        }
    }
}

/// Plays phases between commas, each with its seconds and its words. `ack=SUBJECT` ends a phase. Then
/// the cluster is well for an hour, unless the last phase has lasted that long. A new leader takes over at
/// the start of the phase with the index `election`.
fn messages(timeline: &str, election: Option<usize>) -> Vec<String> {
    let (mut tracker, mut sightings) = (Tracker::default(), Sightings::default());
    let (mut time, mut stored, mut sent) = (0, Vec::new(), Vec::new());
    let lasts = timeline.rsplit(", ").next().unwrap().starts_with("3600");
    for (index, phase) in timeline.split(", ").chain((!lasts).then_some("3600")).enumerate() {
        if election == Some(index) {
            sightings = Sightings::default();
        }
        let (phase, subject) =
            phase.split_once(" ack=").map_or((phase, None), |(a, b)| (a, Some(b)));
        let (mut words, mut site) = (phase.split(' '), Site::new());
        let end = time + words.next().unwrap().parse::<i64>().unwrap();
        words.for_each(|word| site.apply(word));
        while time < end {
            time += 5;
            (site.conditions.time, site.conditions.receipts) = (time, stored.clone());
            site.conditions.open = tracker.clone().into_open();
            let look = Look::of(&site.cluster, &site.conditions, time);
            let now = Time::ZERO + Duration::from_secs(time.unsigned_abs());
            for event in sightings.changes(&tracker, &look, (now, time)) {
                assert!(tracker.admits(&event), "{event:?}");
                tracker.apply(&event);
                sent.extend(event.is_news().then_some(event));
            }
        }
        stored.extend(
            subject
                .into_iter()
                .flat_map(|it| receipts(&site.cluster, &site.conditions, it).unwrap().0),
        );
    }
    let text = |it: Event| [vec![it.summary], it.announcement.unwrap().lines].concat().join("\n");
    sent.into_iter().map(text).collect()
}

const HEALTHY: &str = "healthy again";
const REBOOT: &str =
    "10 dying:3, 30 dead:3 copies:2, 15 lagging:3 down:301 worker-down:3 copies:2, 30 copies:2";

/// Each message must contain its pattern, in which `*` stands for any text.
const FAULTS: &[(&str, &str, &[&str])] = &[
    (
        "hung-data-disk",
        "10 stalled:301, 60 stalled:301 excluded:301 copies:2, 10 excluded:301 copies:2, 20 copies:2",
        &["unavailable: the disk of block server 301*on host3*cannot be read or written", HEALTHY],
    ),
    (
        "hung-during-restart",
        "15 dead:2 stalled:301 waiting, 30 stalled:301 excluded:301 copies:1, 20 copies:2",
        &["unavailable: the disk of block server 301*host2 is down", HEALTHY],
    ),
    (
        "hung-leader-disk",
        "10 no-leader, 60 stalled:1 lagging:1, 5 lagging:1",
        &["no leader", "coordinator 1*on host1", HEALTHY],
    ),
    (
        "hung-follower-disk",
        "60 stalled:3 lagging:3, 10 lagging:3",
        &["coordinator 3*has not completed a write", HEALTHY],
    ),
    (
        "full-leader-disk",
        "30 nearly-full:1, 30 nearly-full:1 stalled:1",
        &["coordinator 1*has only 0 B free", "has not completed", HEALTHY],
    ),
    (
        "filled-data-disk",
        "60 filled:301 down:301 copies:2, 20 copies:2",
        &["other programs have filled*2 copies", HEALTHY],
    ),
    (
        "emptied-data-disk",
        "30 restarting:301 down:301 copies:2, 30 missing:301 down:301 copies:2, 30 copies:2",
        &[
            "block 301 on host3 keeps restarting",
            "host3: block server 301 waits for its disk*disk replace",
            HEALTHY,
        ],
    ),
    (
        "deleted-extents",
        "60 unverified:201",
        &["on host2) has lost files*may be unreadable", HEALTHY],
    ),
    (
        "emptied-leader-disk",
        "5 down:1, 60 missing:1 down:1, 20 lagging:1",
        &["host1: coordinator 1 waits for its disk", HEALTHY],
    ),
    (
        "two-hung-disks",
        "60 stalled:201 stalled:301 waiting",
        &["unavailable: *block server 201*(and 1 more)*block server 301", HEALTHY],
    ),
    ("server-link", "60 relayed:2 relayed:3", &["from host2*(and 1 more)", HEALTHY]),
    ("leader-link-one-way", "60 relayed:3", &["from host3*relays it", HEALTHY]),
    ("client-leader-link", "60 client-relayed", &["from the mount client1", HEALTHY]),
    ("client-link-one-way", "5 waiting, 60 client-relayed", &["from the mount client1", HEALTHY]),
    ("leader-mtu", "60 small-packets:1", &["loses large packets*MTU", HEALTHY]),
    ("client-mtu", "60 client-small-packets", &["loses large packets", HEALTHY]),
    (
        "slow-client-link",
        "20 client-relayed, 5, 20 client-relayed",
        &["from the mount client1", HEALTHY],
    ),
    (
        "slow-server-port",
        "15 unreachable:301, 150 excluded:301 copies:2, 20 copies:2",
        &["host3: block server 301*does not answer", HEALTHY],
    ),
    (
        "slow-leader-port",
        "150 excluded:101 copies:2, 20 copies:2",
        &["host1: block server 101*slow", HEALTHY],
    ),
    ("unplugged-client", "600 silent", &[]),
    (
        "reboot",
        REBOOT,
        &["degraded: host3 is down*remedy: switch the machine on*users notice*margin", HEALTHY],
    ),
    (
        "quick reboot",
        "60 dead:3 copies:2, 5 down:301 copies:2, 10 copies:2, 5 down:301 copies:2, 30 copies:2",
        &["host3 is down", HEALTHY],
    ),
    (
        "short fault during a repair",
        "60 dead:3 copies:2, 5 down:201 copies:2, 30 copies:2",
        &["host3 is down", HEALTHY],
    ),
    (
        "long repair",
        "60 dead:3 copies:2, 900 copies:2",
        &["host3 is down", "lack 3 copies*ended after*host3 is down", HEALTHY],
    ),
    (
        "disk that does not return",
        "60 dead:3 copies:2, 3600 down:301 copies:2",
        &["host3 is down", "host3: block server 301*is down"],
    ),
    (
        "mount that hangs for long",
        "3600 dead:3 copies:2 waiting",
        &["host3 is down", "client1:/mnt is waiting"],
    ),
    (
        "second machine",
        "60 dead:3 copies:2, 3600 dead:3 down:201 copies:1",
        &["host3 is down", "degraded: some data has only 1 copy; host2: "],
    ),
    (
        "writes fail",
        "60 filled:301 down:301 copies:2, 3600 filled:301 dead:2 copies:1 no-space",
        &[
            "have filled",
            "degraded: writes fail for lack of space; some data has only 1 copy; host2 is down",
        ],
    ),
    (
        "removed machine",
        "60 dead:3 copies:2, 3600 removed:3",
        &["host3 is down", "healthy again*because host3 was removed"],
    ),
    ("maintenance", "10 maintenance:3, 600 maintenance:3 dead:3 copies:2, 60 copies:2", &[]),
    ("short fault", "5 dead:3 copies:2", &[]),
    (
        "bit rot",
        "3600 rot:201",
        &["warning: host2: rot*plumeria acknowledge CLUSTER 'block server 201'"],
    ),
    ("rot and a reboot", "60 rot:301, 60 dead:3, 3600 rot:301", &["rot", "host3 is down", HEALTHY]),
    (
        "acknowledged rot",
        "60 rot:201 ack=block server 201, 600 rot:201, 3600 more-rot:201",
        &["rot", "because it was acknowledged", "more rot"],
    ),
    (
        "rot of a machine that stays down",
        "60 rot:301, 60 dead:3 ack=block server 301, 3600 dead:3",
        &["rot", "host3 is down", "because it was acknowledged"],
    ),
    ("replaced disk", "60 rot:201", &["rot", "because the disk was replaced"]),
    (
        "failed backup",
        "60 failed-backup",
        &["warning: failed backup", "ended after 55 s: failed backup"],
    ),
    ("power cut", "600 power-cut", &["warning: power cut"]),
    ("filling quota", "600 full-quota", &["warning: full quota", "ended*full quota"]),
    ("failed calls", "600 failed-calls", &["warning: failed calls"]),
    ("failing gateway", "600 failed-requests", &["warning: failed requests", "ended"]),
    ("changing leaders", "600 elections", &["warning: elections"]),
    (
        "warning beside the recovery",
        "60 dead:3 copies:2, 600 elections",
        &["host3 is down", "warning: elections*healthy again*ended after"],
    ),
    ("advice", "600 clean-stop no-backup old-release", &[]),
    ("renewed certificate", "60 overdue:90", &["not being renewed", HEALTHY]),
    (
        "expired certificate",
        "60 overdue:90, 600 silent, 3600 unmounted",
        &["not being renewed", "of client1 has expired"],
    ),
    (
        "certificate of a machine that is given up",
        "60 overdue:90, 600 unmounted ack=node 4, 3600 unmounted",
        &[
            "not being renewed",
            "has expired",
            "healthy again*because it was acknowledged*because it was acknowledged",
        ],
    ),
    (
        "mount that is gone",
        "60 waiting, 60 silent, 3600 unmounted",
        &["is waiting", "healthy again*was removed"],
    ),
];

fn matches(text: &str, pattern: &str) -> bool {
    pattern.split('*').try_fold(text, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

#[test]
fn each_fault_sends_exactly_its_messages() {
    let mut wrong = Vec::new();
    for (name, timeline, expected) in FAULTS {
        let sent = messages(timeline, None);
        let is_right =
            sent.len() == expected.len() && sent.iter().zip(*expected).all(|(a, b)| matches(a, b));
        wrong.extend((!is_right).then(|| format!("{name}: {sent:#?}")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Otherwise the reader's last message could say that the cluster is still degraded.
#[test]
fn recovery_is_announced_whenever_the_leader_changes() {
    let mut wrong = Vec::new();
    for (name, timeline, expected) in FAULTS {
        if !expected.last().is_some_and(|it| it.contains(HEALTHY)) {
            continue;
        }
        for election in 1..=timeline.split(", ").count() {
            let sent = messages(timeline, Some(election));
            let is_right = sent.last().is_some_and(|it| it.contains(HEALTHY));
            wrong.extend((!is_right).then(|| format!("{name}, phase {election}: {sent:#?}")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn table_has_each_half_failure() {
    let faults = include_str!("../../../../scripts/scenarios/half-failures/faults.py");
    let tables = faults.split_once("\nDISK_FAULTS").unwrap().1.split_once("\nFAULTS").unwrap().0;
    let names: Vec<_> =
        tables.lines().filter_map(|it| it.strip_prefix("    \"")?.split('"').next()).collect();
    assert!(names.len() >= 20);
    for name in names {
        assert!(FAULTS.iter().any(|(row, ..)| *row == name), "{name}");
    }
}

#[test]
fn status_has_one_incident_for_each_cause() {
    let assess = |words: &str| {
        let mut site = Site::new();
        words.split(' ').for_each(|word| site.apply(word));
        Assessment::of(&site.cluster, &site.conditions)
    };
    let dead = assess("dead:3 copies:2");
    let [only] = &dead.incidents[..] else { panic!("{dead:?}") };
    assert_eq!(
        (&*only.headline, only.consequences.len(), dead.health.problems.len()),
        ("host3 is down", 5, 5)
    );
    let worse = assess("dead:3 filled:201 copies:1 no-space");
    assert_eq!(worse.urgent, ["writes fail for lack of space", "some data has only 1 copy"]);
    assert_eq!(serde_json::json!(worse)["urgent"], serde_json::json!(worse.urgent));
    assert_eq!(worse.incidents.len(), 2);
}

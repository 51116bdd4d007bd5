//! The problems of a cluster with hand-written files, and their remedies.

use std::{fs, os::unix::fs::symlink, process::Command, thread, time::Duration};

use super::{journals, processes::Processes};
use crate::{
    harness::{Frozen, eventually},
    remedy_table::{
        self, Row, Site,
        Step::{Do, Run},
        await_healthy, problem, shell,
    },
    scrub,
    timers::DEADLINE,
};

const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];
const BLOCK_SERVERS: [&str; 3] = ["b11", "b12", "b13"];

impl Site for Processes {
    fn cluster(&self) -> String {
        self.cluster.text("client.toml")
    }
}

/// Runs a shell command in the scratch directory.
fn sh(site: &Processes, command: &str) {
    let command = format!("cd {} && {command}", site.cluster.text(""));
    let (code, output) = shell(&command, &Site::cluster(site));
    assert_eq!(code, Some(0), "{command}: {output}");
}

fn kill(site: &mut Processes, names: &[&str]) {
    names.iter().for_each(|name| site.kill(name));
}

fn start(site: &mut Processes, names: &[&str]) {
    names.iter().for_each(|name| site.run(name));
}

/// Runs `command` while `names` are stopped.
fn restart_after(site: &mut Processes, names: &[&str], command: &str) {
    kill(site, names);
    sh(site, command);
    start(site, names);
}

/// The servers reach the coordinators through the link `network`, and the client directly.
fn cluster() -> Processes {
    let mut site = Processes::new();
    let seeds = |site: &Processes, dir: &str| {
        (1..=3).map(|node| (node, site.socket(&format!("{dir}c{node}")))).collect()
    };
    site.seeds = seeds(&site, "");
    let client = site.client("client.toml");
    symlink(".", site.cluster.path("network")).unwrap();
    site.seeds = seeds(&site, "network/");
    for name in COORDINATORS.into_iter().chain(BLOCK_SERVERS) {
        let mut keys = format!("node = {}\nlisten = {:?}\n", &name[1..], site.socket(name));
        if COORDINATORS.contains(&name) {
            let advertise = site.socket(&format!("network/{name}"));
            keys += &format!("advertise = {advertise:?}\nreplicas = 3\nservers = [11, 12, 13]");
        }
        site.start(name, &keys);
    }
    await_healthy(&client);
    site
}

fn lose_the_volume_map(site: &mut Processes) {
    restart_after(site, &COORDINATORS, "mkdir kept && mv c1 c2 c3 kept");
}

fn restore_the_volume_map(site: &mut Processes) {
    restart_after(site, &COORDINATORS, "rm -r c1 c2 c3 && mv kept/* . && rmdir kept");
}

/// Lets the process run for a seventh of the time, and waits until its peers have reported it.
fn slow_down(site: &mut Processes) {
    let pid = site.cluster.launcher.process_id("b13").unwrap();
    let script = format!("while kill -STOP {pid}; do sleep 0.6; kill -CONT {pid}; sleep 0.1; done");
    site.cluster.launcher.start("slowdown", Command::new("sh").args(["-c", &script])).unwrap();
    eventually(|| {
        thread::sleep(Duration::from_secs(2));
        problem(&Site::cluster(site), "server_slow")
    });
}

fn restart_the_slow_server(site: &mut Processes) {
    kill(site, &["slowdown", "b13"]);
    site.run("b13");
}

/// Stops all block servers, and starts the first one on an image.
fn restore_a_block_server(site: &mut Processes) {
    let client = Site::cluster(site);
    let write = |site: &mut Processes| {
        site.mount(&client);
        sh(site, "date >> mnt/file");
        site.unmount();
    };
    let map_version = |site: &Processes| {
        site.cluster.json(&["status", &client])[0]["volume_map"]["version"].as_u64()
    };
    write(site);
    restart_after(site, &["b11"], "cp -a b11 image");
    await_healthy(&client);
    let before = map_version(site);
    write(site);
    // The version rises when the map records the progress of the disks.
    eventually(|| (map_version(site) > before).then_some(()).ok_or_else(String::new));
    kill(site, &["b12", "b13", "b11"]);
    sh(site, "rm -r b11 && mv image b11");
    start(site, &["b11"]);
}

const SERVERS: &[Row<Processes>] = &[
    Row {
        cause: |it| kill(it, &["c2", "c3"]),
        problems: &[(
            "no_majority",
            &[Do("start the other coordinators", |it| start(it, &["c2", "c3"]))],
        )],
    },
    Row {
        cause: |it| restart_after(it, &COORDINATORS, "rm network"),
        problems: &[("no_leader", &[Do("check the network", |it| sh(it, "ln -s . network"))])],
    },
    Row {
        cause: lose_the_volume_map,
        problems: &[
            ("map_refused", &[Do("start the coordinators on their current directories", |_| {})]),
            ("map_suspended", &[Do("on their current directories", restore_the_volume_map)]),
        ],
    },
    Row {
        cause: |it| kill(it, &BLOCK_SERVERS),
        problems: &[(
            "data_unavailable",
            &[Do("start the block servers", |it| start(it, &BLOCK_SERVERS))],
        )],
    },
    Row {
        cause: |it| sh(it, "mv b12.sock moved.sock"),
        problems: &[(
            "server_unreachable",
            &[Do("check its address", |it| sh(it, "mv moved.sock b12.sock"))],
        )],
    },
    Row {
        cause: slow_down,
        problems: &[("server_slow", &[Do("restart it", restart_the_slow_server)])],
    },
    Row {
        cause: restore_a_block_server,
        problems: &[
            ("server_rolled_back", &[Run("accept-rollback", 4)]),
            ("server_down", &[Do("start it", |it| start(it, &["b12", "b13"]))]),
        ],
    },
    Row {
        cause: |it| {
            sh(
                it,
                "for n in 11 12; do plumeria server set client.toml $n --domain rack || exit; done",
            );
        },
        problems: &[("too_few_domains", &[Run("volume replicas", 0)])],
    },
];

#[test]
fn real_time_remedies_restore_the_servers() {
    remedy_table::run(&mut cluster(), SERVERS);
}

/// Damages one page of the file `damaged` on all servers, and reads it.
fn damage_all_copies(site: &mut Processes) {
    let client = Site::cluster(site);
    site.mount(&client);
    scrub::write(&site.cluster, "mnt/damaged", 1);
    site.unmount();
    for name in BLOCK_SERVERS {
        site.cluster.launcher.terminate(name, DEADLINE).unwrap();
        assert!(scrub::flip_in(&site.cluster.path(name), &scrub::page(1, 7)));
    }
    start(site, &BLOCK_SERVERS);
    await_healthy(&client);
    site.mount(&client);
    assert!(fs::read(site.cluster.path("mnt/damaged")).is_err());
}

/// Waits until the file's blocks are freed, which an operator's next command would not outrun.
fn delete_the_damaged_file(site: &mut Processes) {
    sh(site, "rm mnt/damaged");
    site.unmount();
    // On a busy machine, `volume ls` may repeat an old figure for a minute.
    let client = Site::cluster(site);
    eventually(|| {
        let (code, output) = shell(&format!("plumeria server scrub {client}"), &client);
        (code == Some(0)).then_some(()).ok_or(output)
    });
}

fn delete_the_volume_of_a_silent_mount(site: &mut Processes) {
    let (client, mnt2) = (Site::cluster(site), site.cluster.text("mnt2"));
    site.cluster.run(&["volume", "create", &client, "other"]);
    let mounted = site.cluster.json(&["mount", &client, &mnt2, "--volume", "other", "--detach"]);
    let daemon = mounted[0]["pid"].as_u64().unwrap();
    sh(site, &format!("until pgrep -P {daemon}; do sleep 0.1; done"));
    let _frozen = Frozen::new(daemon as u32);
    // The watchdog would abort the connection.
    sh(site, &format!("kill -KILL $(pgrep -P {daemon})"));
    eventually(|| match shell(&format!("plumeria volume delete {client} other"), &client) {
        (Some(0), _) => Ok(()),
        (_, output) => Err(output),
    });
}

/// Gives a manual snapshot the name that the schedule needs, and lets a mount run into that.
fn block_the_schedule(site: &mut Processes) {
    let client = Site::cluster(site);
    let schedule = ["snapshot", "schedule", &client, "--weekly", "1", "--now"];
    let name = site.cluster.json(&schedule).remove(0)["taken"][0].as_str().unwrap().to_owned();
    fs::write(site.cluster.path("name"), &name).unwrap();
    sh(
        site,
        &format!(
            "for verb in delete create; do plumeria snapshot $verb client.toml {name} || exit; done"
        ),
    );
    site.mount(&client);
}

fn kill_a_mount_and_its_journal_replicas(site: &mut Processes) {
    site.unmount();
    let mount = journals::mount(site, &Site::cluster(site), "main");
    journals::sync_lines_and_kill(site, mount);
    kill(site, &["b12", "b13"]);
}

const DATA: &[Row<Processes>] = &[
    Row {
        cause: damage_all_copies,
        problems: &[
            ("damage_unrepaired", &[Run("server scrub", 4)]),
            (
                "blocks_lost",
                &[
                    Run("--status", 4),
                    Do("restore or delete them", delete_the_damaged_file),
                    Run("server scrub", 0),
                ],
            ),
        ],
    },
    Row {
        cause: |it| {
            sh(
                it,
                "plumeria backup init repo && plumeria backup create client.toml repo --max-age 1s",
            );
        },
        problems: &[("backup_overdue", &[Run("backup create", 0), Run("registry delete", 0)])],
    },
    Row {
        cause: |it| {
            let verify = "plumeria backup verify repo --report client.toml";
            sh(it, "plumeria backup prune repo --keep-last 1 && rm repo/packs/*/*");
            sh(it, &format!("! {verify}"));
        },
        problems: &[("backup_damaged", &[Run("backup create", 0), Run("backup verify", 0)])],
    },
    Row {
        cause: |it| sh(it, "! plumeria backup prune repo --remove x --report client.toml"),
        problems: &[("backup_upkeep_failed", &[Run("backup prune", 0)])],
    },
    Row {
        cause: |it| {
            sh(it, "plumeria backup restore repo client.toml --volume standby --max-age 1s");
        },
        problems: &[("standby_overdue", &[Run("backup restore", 0), Run("registry delete", 0)])],
    },
    Row {
        cause: delete_the_volume_of_a_silent_mount,
        problems: &[(
            "mount_failed",
            &[Do("mount it again", |it| {
                sh(it, "plumeria mount client.toml mnt2 --detach && plumeria umount mnt2");
            })],
        )],
    },
    Row {
        cause: |it| sh(it, "plumeria snapshot schedule client.toml --daily 1"),
        problems: &[("schedule_stopped", &[Run("--now", 0)])],
    },
    Row {
        cause: block_the_schedule,
        problems: &[(
            "schedule_stopped",
            &[
                Do("correct that", |it| sh(it, "plumeria snapshot delete client.toml $(cat name)")),
                Run("--now", 0),
            ],
        )],
    },
    Row {
        cause: kill_a_mount_and_its_journal_replicas,
        problems: &[
            ("session_expired", &[Do("the recovery is automatic", |_| {})]),
            ("recovery_blocked", &[Run("accept-loss", 4)]),
            ("syncs_lost", &[Run("acknowledge-loss", 0)]),
            ("server_down", &[Do("start it", |it| start(it, &["b12", "b13"]))]),
        ],
    },
];

#[test]
fn real_time_remedies_restore_the_data() {
    remedy_table::run(&mut journals::cluster().0, DATA);
}

pub(crate) fn codes() -> Vec<&'static str> {
    [SERVERS, DATA].map(remedy_table::codes).concat()
}

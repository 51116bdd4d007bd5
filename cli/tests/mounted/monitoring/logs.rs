//! The format and the size of logs.

use std::{fs, process::Command};

use serde_json::Value;

use crate::{
    harness::{Cluster, describe, program},
    shell::sh,
};

#[test]
fn json_log_is_rate_limited_and_rotated() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let mount = |option: &str, level: &str| {
        let mut command = Command::new(program());
        command.args([
            "mount",
            &cluster.text("data"),
            &cluster.text("mnt2"),
            "--detach",
            "-o",
            option,
        ]);
        let variables = [
            ("PLUMERIA_LOG", level),
            ("PLUMERIA_LOG_FORMAT", "json"),
            ("PLUMERIA_LOG_MAX_SIZE", "16KiB"),
        ];
        let output = command.envs(variables).output().unwrap();
        assert!(output.status.success(), "{}", describe(&output));
    };
    let messages = |name: &str| -> Vec<String> {
        let log = fs::read_to_string(cluster.path("data/run").join(name)).unwrap();
        assert!(log.len() < 20 << 10, "{name} has {} bytes", log.len());
        let parse = |line| serde_json::from_str::<Value>(line).unwrap_or_else(|_| panic!("{line}"));
        log.lines().map(|line| parse(line)["message"].as_str().unwrap().to_owned()).collect()
    };

    mount("log_slow=0s", "warn");
    (0..200)
        .for_each(|number| fs::write(cluster.path(&format!("mnt2/\"\n{number}")), "x").unwrap());
    cluster.run(&["umount", &cluster.text("mnt2")]);
    let limited = messages("mount-mnt2.log");
    assert_eq!(limited.iter().filter(|message| *message == "slow operation").count(), 30);
    assert!(limited.iter().any(|message| message.contains("dropping")), "{limited:?}");

    // Each revocation logs a debug message, to which no rate limit applies.
    mount("log_slow=off", "fs=debug");
    for mount in ["mnt", "mnt2"].repeat(200) {
        fs::write(cluster.path(&format!("{mount}/shared")), "x").unwrap();
    }
    cluster.run(&["umount", &cluster.text("mnt2")]);
    assert!(messages("mount-mnt2.log.1").len() + messages("mount-mnt2.log").len() > 40);
    assert!(!cluster.path("data/run/mount-mnt2.log.2").exists());
}

#[test]
fn only_the_journal_gets_priorities() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let script = r#"
        touch journal mnt2/hidden; export JOURNAL_STREAM=$(stat -c %d:%i journal)
        for log in journal file; do
            $P mount data mnt2 2>>$log & await mountpoint -q mnt2
            $P umount mnt2; wait $!
            if $P mount data missing 2>>$log; then false; fi
        done
        grep '^<4>.* WARN .*not empty' journal; grep '^<6>.* INFO .*mount stopped' journal
        grep '^<3>error: .*does not exist' journal
        if grep -v '^<' journal || grep '^<' file; then false; fi"#;
    sh(&cluster, script);
}

//! Clients of a secured cluster that have limited rights: users without the node's key, and nodes that
//! are limited to volumes.

use super::machines::Machines;
use crate::{
    harness::describe,
    shell::{Background, sh, shell, wait_until},
};

/// Defines `as UID ARGUMENT...`, which runs the program as that user. The descriptor gets past the
/// permissions of the build directory.
const AS_USER: &str = r#"as() {
    setpriv --reuid=$1 --regid=$1 --groups=77 /proc/self/fd/9 "${@:2}" 9<"$P"
}"#;

fn as_user(cluster: &Machines, script: &str) -> String {
    sh(cluster, &format!("{AS_USER}\n{script}"))
}

fn assert_fails(cluster: &Machines, script: &str, code: i32, message: &str) {
    let output = shell(cluster, &format!("{AS_USER}\n{script}"));
    let text = describe(&output);
    assert!(output.status.code() == Some(code) && text.contains(message), "{script}: {text}");
}

#[test]
fn users_run_jobs_and_read_quotas_without_the_key() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1"]);
    cluster.start("a");
    cluster.join("b", 2, &cluster.token("a", "mount,jobs", 1));
    sh(
        &cluster,
        "chmod 755 .; $P mount b mnt --detach; cd mnt; mkdir home; chown 1001 home
         echo one two one | tee home/text secret > of-group; chmod 600 secret
         chgrp 77 of-group; chmod 640 of-group; $P quota set home --inodes 100",
    );
    assert_fails(&cluster, "as 1001 status b", 2, "needs the node's key");
    assert!(as_user(&cluster, "as 1001 quota get mnt/home/text").contains("100"));
    assert!(as_user(&cluster, "as 1001 info mnt/home/text").contains("inode:"));

    as_user(&cluster, "as 1001 mr run wordcount mnt/of-group mnt/home/words --reduces 1");
    let output = sh(&cluster, "cd mnt/home/words; cat part*; stat -c %u:%g . part*");
    assert_eq!(output, "one\t2\ntwo\t1\n1001:1001\n1001:1001");
    assert!(as_user(&cluster, "as 1001 mr history mnt").contains("/home/words"));
    let listed = as_user(&cluster, "as 1002 mr history mnt");
    assert!(listed.contains(" done ") && !listed.contains("words"), "{listed}");
    let job = |user, input| format!("as {user} mr run wordcount mnt/{input} mnt/home/denied");
    assert_fails(&cluster, &job(1001, "secret"), 1, "does not have read permission");
    assert_fails(&cluster, &job(1002, "home/text"), 1, "permission denied");

    let job = "as 1001 mr streaming -input mnt/home/text -output mnt/home/slow -mapper 'sleep 600' \
               -reducer NONE -D mapreduce.job.name=slow 2>/dev/null";
    let mut submitter = Background::start(&cluster, &format!("{AS_USER}\n{job}"));
    wait_until("the job", || as_user(&cluster, "as 1001 mr ls mnt").contains("slow"));
    let id = as_user(&cluster, "as 1001 mr ls mnt | awk '/slow/ { print $1 }'");
    assert_fails(&cluster, &format!("as 1002 mr kill mnt {id}"), 1, "belongs to another user");
    as_user(&cluster, &format!("as 1001 mr kill mnt {id}"));
    assert!(!submitter.succeeds());
    wait_until("the job's end", || as_user(&cluster, "as 1001 mr history mnt").contains("slow"));
    let listed = as_user(&cluster, "as 1002 mr history mnt --json");
    let slow = &serde_json::from_str::<serde_json::Value>(&listed).unwrap()[0];
    assert_eq!((&slow["uid"], &slow["killed"]), (&1001.into(), &true.into()), "{slow}");
    as_user(&cluster, "as 1001 mr history mnt | grep -E 'slow +[^ -]+ +[-0-9]{10} .* killed'");
    assert_fails(&cluster, &format!("as 1002 mr logs mnt {id}"), 1, "belongs to another user");
    as_user(&cluster, &format!("as 1001 mr logs mnt {id}"));

    sh(&cluster, "$P umount mnt; $P mount b mnt --detach -o nojobs");
    assert_fails(&cluster, "as 1001 mr ls mnt", 2, "without the option nojobs");

    // The worker has no command of its own to stop it.
    sh(&cluster, "$P umount mnt; $P fsck a --repair; $P mount b mnt --detach");
    let job = "$P mr run wordcount mnt/secret mnt/after-repair";
    wait_until("a job after the repair", || shell(&cluster, job).status.success());
}

#[test]
fn node_with_volumes_gets_commands_that_work() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    sh(&cluster, "$P volume create a data; $P volume create a scratch");
    let misspelled = "$P token create a --roles mount --volume scrach 2>&1 >/dev/null";
    assert!(sh(&cluster, misspelled).contains("there is no volume scrach"));
    for (name, machine, volumes, is_writable) in
        [("b", 2, "data:ro,scratch", true), ("c", 3, "data:ro", false)]
    {
        let token = sh(&cluster, &format!("$P token create a --roles mount --volume {volumes}"));
        let joined = cluster.join(name, machine, &token);
        let next = joined["next"].as_str().unwrap();
        sh(&cluster, &next.replacen("plumeria", "$P", 1).replace("MOUNTPOINT", "mnt"));
        assert_eq!(shell(&cluster, "touch mnt/file").status.success(), is_writable, "{volumes}");
        sh(&cluster, "$P umount mnt");
    }
    assert_fails(&cluster, "$P mount c mnt --detach -o ro,volume=scratch", 1, "may not use");
    for command in ["snapshot create c first", "fsck c --repair", "volume clone c data copy"] {
        let output = shell(&cluster, &format!("$P {command}"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("may not") && error.lines().count() == 1, "{command}: {error}");
        assert_eq!(output.status.code(), Some(1), "{command}");
    }
}

#[test]
fn roots_commands_keep_the_owner_of_a_node() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    cluster.join("b", 2, &cluster.token("a", "block", 1));
    sh(
        &cluster,
        "chown -R 1001:1002 b; mkdir disk; $P cert renew b; $P disk add b disk; $P status b >/dev/null || true
         [ -z \"$(find b disk ! -uid 1001 -o ! -gid 1002 | tee /dev/stderr)\" ]",
    );
}

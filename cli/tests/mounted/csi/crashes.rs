//! Restarts of the driver, crashes of its daemons, and outages.

use std::{fs::File, io::Write as _};

use csi::proto::DeleteVolumeRequest;
use tonic::Code;

use super::driver::{Driver, MIB, assert_fails};
use crate::{
    harness::{Frozen, is_running, kill},
    shell::wait_until,
};

#[test]
fn open_file_outlives_restarts_of_the_driver() {
    let mut driver = Driver::new(&[]);
    let id = driver.claim("a");
    driver.publish(&id, "one", "").unwrap();
    let mut file = File::create(driver.target("one/log")).unwrap();
    file.lock().unwrap();
    for stop in [Driver::kill, Driver::terminate] {
        let old = driver.daemon();
        stop(&mut driver, "node");
        file.write_all(b"stopped ").unwrap();
        driver.start("node", &[]);
        assert_ne!(driver.daemon(), old);
        wait_until("the old daemon to exit", || !is_running(old));
        file.write_all(b"started ").unwrap();
    }
    file.sync_all().unwrap();
    assert_eq!(driver.read("mnt/kubernetes/a/log"), "stopped started stopped started ");
    driver.sh("if flock -n mnt/kubernetes/a/log true; then exit 1; fi");
    assert_eq!(driver.problem(&id, "one"), None);
    drop(file);
    driver.unpublish(&id, "one").unwrap();
    driver.assert_node_is_clean();
}

#[test]
fn crashed_daemon_is_replaced_and_reported() {
    let driver = Driver::new(&[]);
    let id = driver.claim("a");
    for (target, options) in [("writer", ""), ("one", ""), ("two", "ro")] {
        driver.publish(&id, target, options).unwrap();
    }
    // Only the write-back of the unpublishing saves this file.
    driver.sh("head -c 200K /dev/urandom | tee expected > pods/writer/file");
    driver.unpublish(&id, "writer").unwrap();
    kill(driver.daemon());

    for target in ["one", "two"] {
        let is_reported =
            || driver.problem(&id, target).is_some_and(|it| it.contains("recreate the pod"));
        wait_until("a new mount", || is_reported() && driver.target(target).read_dir().is_ok());
        assert!(is_reported());
    }
    driver.sh("cmp expected pods/one/file; echo more > pods/one/new; grep more pods/two/new
        fails_with Read-only touch pods/two/x; test $(grep -c \" $PWD/pods/\" /proc/mounts) = 2");
    driver.unpublish(&id, "one").unwrap();
    driver.publish(&id, "one", "").unwrap();
    assert_eq!(driver.problem(&id, "one"), None);

    kill(driver.daemon());
    for target in ["one", "two"] {
        driver.unpublish(&id, target).unwrap();
    }
    driver.assert_node_is_clean();
}

#[test]
fn calls_end_during_an_outage_and_succeed_after_a_crash() {
    let mut driver = Driver::new(&[]);
    let id = driver.claim("a");
    let (mut node, request) = (driver.node(), driver.publish_request(&id, "one", ""));
    let outage = Frozen::new(driver.cluster.pid("dev"));
    driver.spawn(async move { drop(node.node_publish_volume(request).await) });
    wait_until("a daemon to start", || driver.cluster.path("data/run/mount-main.pid").exists());
    assert_fails(driver.publish(&id, "one", ""), Code::Aborted);
    driver.kill("node");
    drop(outage);
    driver.start("node", &[]);
    driver.publish(&id, "one", "").unwrap();
    assert_eq!(driver.shared_mounts(), ["main"]);

    for name in ["controller", "node"] {
        driver.terminate(name);
        driver.start(name, &["--timeout=2s"]);
    }
    driver.await_take_over();
    driver.sh("echo unsaved > pods/one/file");
    let outage = Frozen::new(driver.cluster.pid("dev"));
    assert_fails(driver.unpublish(&id, "one"), Code::Unavailable);
    let code = driver.create("b", MIB, &[]).unwrap_err().code();
    assert!(matches!(code, Code::Unavailable | Code::Aborted), "{code}");
    driver.kill("node");
    drop(outage);
    // As if the driver had crashed after the next step.
    driver.sh("umount pods/one");
    driver.start("node", &[]);
    driver.unpublish(&id, "one").unwrap();
    driver.assert_node_is_clean();
    assert_eq!(driver.read("mnt/kubernetes/a/file"), "unsaved\n");
}

#[test]
fn controller_continues_after_a_crash() {
    let mut driver = Driver::new(&[]);
    let id = driver.claim("a");
    // What a crash leaves after each step of a creation.
    driver
        .sh("cd mnt/kubernetes; cp -P .a.claim .b.claim; cp -P .a.claim .c.claim; mkdir -m 700 c");
    for name in ["b", "c"] {
        let id = driver.claim(name);
        driver.sh(&format!(
            "cd mnt/kubernetes/{name}; test $(stat -c %a .) = 777; fails_with quota truncate -s 2M x"
        ));
        driver.delete(&id).unwrap();
    }

    // The deletion has to wait for a directory that a frozen mount has locked.
    driver.sh(
        "(cd mnt/kubernetes/a; mkdir -p locked $(printf 'd/%.0s' {1..100}); touch {1..300} d/kept
        chattr +i d/kept d)
        $P mount data mnt2 --detach -o subdir=/kubernetes/a/locked
        touch mnt2/file mnt/kubernetes/a mnt/kubernetes; $P sync mnt2",
    );
    let frozen = Frozen::new(driver.cluster.pid("mount-mnt2"));
    let (mut controller, request) =
        (driver.controller(), DeleteVolumeRequest { volume_id: id.clone() });
    driver.spawn(async move { drop(controller.delete_volume(request).await) });
    wait_until("the deletion to begin", || !driver.cluster.path("mnt/kubernetes/a").exists());
    driver.kill("controller");
    drop(frozen);
    driver.start("controller", &[]);
    driver.delete(&id).unwrap();
    assert_eq!(driver.sh("ls -A mnt/kubernetes"), "");
}

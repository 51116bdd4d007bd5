//! The life of provisioned and static claims.

use csi::proto::{Mode, PublishRequest};
use tonic::Code;

use super::driver::{Driver, MIB, assert_fails, capability};
use crate::shell::wait_until;

#[test]
fn claim_is_created_shared_expanded_and_deleted() {
    let driver = Driver::new(&[]);
    let parameters = [("mode", "2770"), ("uid", "7"), ("gid", "8"), ("inodes", "50")];
    let volume = driver.create("a", MIB, &parameters).unwrap();
    let id = volume.volume_id.as_str();
    assert_eq!((id, volume.capacity_bytes), ("main:/kubernetes/a", MIB));
    assert_eq!(driver.create("a", MIB, &parameters).unwrap(), volume);
    assert_fails(driver.create("a", 2 * MIB, &parameters), Code::AlreadyExists);
    assert_fails(driver.create("a", MIB, &[]), Code::AlreadyExists);

    for target in ["one", "one", "two"] {
        driver.publish(id, target, "").unwrap();
    }
    let read_only = PublishRequest { readonly: true, ..driver.publish_request(id, "ro", "noexec") };
    driver.send_publish(read_only).unwrap();
    let other = driver.claim("b");
    driver.publish(&other, "other", "atime,relatime").unwrap();
    driver.sh("for pod in one ro other; do findmnt -no OPTIONS pods/$pod | grep noatime; done");
    assert_fails(driver.publish(id, "one", "ro"), Code::AlreadyExists);
    assert_fails(driver.publish(&other, "one", ""), Code::AlreadyExists);
    assert_eq!(driver.shared_mounts(), ["main"]);
    driver.sh("test $(stat -c %a:%u:%g pods/one) = 2770:7:8
        head -c 512K /dev/urandom > pods/one/file; cmp pods/two/file pods/ro/file
        cmp pods/one/file mnt/kubernetes/a/file; is_empty pods/other
        fails_with 'Read-only' touch pods/ro/new; findmnt -no OPTIONS pods/ro | grep noexec
        fails_with 'quota exceeded' fallocate -l 1M pods/two/large
        mkdir container; mount --bind pods/one container; umount container");
    let usage = driver.stats(id, "one").unwrap().usage;
    let figures: Vec<_> = usage.iter().map(|it| (it.total, it.used, it.available)).collect();
    assert_eq!(figures, [(MIB, MIB / 2, MIB / 2), (50, 3, 47)]);
    assert_eq!(driver.problem(id, "one"), None);

    // The second size is beyond that of the volume, whose free space then limits that of the claim.
    for bytes in [2 * MIB, 1 << 60] {
        assert_eq!(driver.expand(id, bytes).unwrap(), bytes);
        assert_eq!(driver.expand(id, MIB).unwrap(), bytes);
        driver.sh("fallocate -l 1M pods/two/large");
        wait_until("the new usage", || {
            let usage = driver.stats(id, "two").unwrap().usage;
            (usage[0].total, usage[0].used, usage[1].total) == (bytes, 3 * MIB / 2, 50)
        });
    }

    for target in ["one", "one", "two", "ro"] {
        driver.unpublish(id, target).unwrap();
    }
    assert_fails(driver.stats(id, "one"), Code::NotFound);
    driver.delete(id).unwrap();
    driver.delete(id).unwrap();
    assert_fails(driver.publish(id, "one", ""), Code::NotFound);
    driver.delete(&other).unwrap();
    wait_until("the deletion to show", || driver.problem(&other, "other").is_some());
    driver.unpublish(&other, "other").unwrap();
    driver.assert_node_is_clean();
    assert_eq!(driver.sh("ls -A mnt/kubernetes"), "");
    assert_eq!(driver.sh("$P quota ls data --json"), r#"{"quotas":[]}"#);
    driver.sh("$P fsck data");
}

#[test]
fn access_modes_apply_in_another_volume() {
    let driver = Driver::new(&[]);
    let parameters = [("volume", "second"), ("directory", "/a/b")];
    assert_fails(driver.create("c", 0, &parameters), Code::InvalidArgument);
    driver.sh("$P volume create data second");
    let id = driver.create("c", 0, &parameters).unwrap().volume_id;
    let publish = |target: &str, mode: Mode| {
        let volume_capability = Some(capability(mode, ""));
        let request =
            PublishRequest { volume_capability, ..driver.publish_request(&id, target, "") };
        driver.send_publish(request)
    };
    publish("one", Mode::SingleNodeSingleWriter).unwrap();
    assert_fails(publish("two", Mode::SingleNodeSingleWriter), Code::FailedPrecondition);
    assert_eq!(driver.shared_mounts(), ["second"]);
    driver.sh("echo text > pods/one/file; test ! -e mnt/a");
    driver.unpublish(&id, "one").unwrap();
    publish("two", Mode::MultiNodeReaderOnly).unwrap();
    driver.sh("grep text pods/two/file; fails_with Read-only touch pods/two/new");
    driver.unpublish(&id, "two").unwrap();
    // An idle driver has no session that would prevent this.
    driver.sh("$P volume delete data second");
    driver.delete(&id).unwrap();
    driver.assert_node_is_clean();
}

#[test]
fn directory_snapshot_and_replica_are_static_volumes() {
    let driver = Driver::new(&[]);
    driver.sh("mkdir mnt/set; echo old > mnt/set/file; $P snapshot create data first");
    let targets = [("live", ""), ("snapshot", "snapshot=first"), ("replica", "follow=3s")];
    let id = |target: &str| format!("main:/set#{target}");
    for (target, options) in targets {
        driver.publish(&id(target), target, options).unwrap();
        assert_eq!(driver.problem(&id(target), target), None);
    }
    driver.sh("echo new > pods/live/file; fails_with Read-only touch pods/replica/x");
    wait_until("the replica to follow", || driver.read("pods/replica/file") == "new\n");
    assert_eq!(driver.read("pods/snapshot/file"), "old\n");
    assert!(driver.publish(&id("x"), "x", "snapshot=none").is_err());
    assert_fails(driver.publish(&id("x"), "x", "follow=1s"), Code::InvalidArgument);
    for (target, _) in targets {
        driver.unpublish(&id(target), target).unwrap();
    }
    driver.assert_node_is_clean();
}

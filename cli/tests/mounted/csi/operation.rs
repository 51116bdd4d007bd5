//! Claims beside each other, and what an operator sees of them.

use csi::proto::{CreateVolumeRequest, Mode, PublishRequest};
use tonic::Code;

use super::driver::{Driver, MIB, assert_fails, capability};
use crate::{
    harness::{Frozen, kill},
    remedy_table::{self, Row, Site, Step::Do},
    shell::wait_until,
};

/// The target of the volume `pv` in a pod, as the kubelet names it.
const TARGET: &str = "uid/volumes/kubernetes.io~csi/pv/mount";

#[test]
fn unsaved_claim_keeps_no_other_pod_from_ending() {
    let mut driver = Driver::new(&[]);
    let [a, b] = ["a", "b"].map(|name| driver.claim(name));
    for (id, target) in [(&a, "a"), (&b, "b")] {
        driver.publish(id, target, "").unwrap();
    }
    driver.terminate("node");
    driver.start("node", &["--timeout=2s"]);
    driver.await_take_over();
    // The other mount takes the directory of `b` out of this node's cache.
    driver.sh("df pods/a pods/b; echo saved > mnt/kubernetes/b/file; echo unsaved > pods/a/file");
    let outage = Frozen::new(driver.cluster.pid("dev"));
    assert_eq!(driver.unpublish(&a, "a").unwrap_err().code(), Code::Unavailable);
    driver.unpublish(&b, "b").unwrap();
    drop(outage);
    wait_until("the write-back", || driver.unpublish(&a, "a").is_ok());
    wait_until("the mount to end", || driver.shared_mounts().is_empty());
    assert_eq!(driver.read("mnt/kubernetes/a/file"), "unsaved\n");
}

#[test]
fn dead_sub_path_is_removed_after_a_crash() {
    let driver = Driver::new(&[]);
    let id = driver.claim("a");
    let sub_path = "pods/uid/volume-subpaths/pv/container/0";
    driver.sh(&format!("mkdir -p pods/{TARGET} {sub_path}"));
    driver.publish(&id, TARGET, "").unwrap();
    driver.sh(&format!(
        "mkdir pods/{TARGET}/sub; sync pods/{TARGET}; mount --bind pods/{TARGET}/sub {sub_path}"
    ));
    kill(driver.daemon());
    wait_until("a new mount", || driver.target(TARGET).join("sub").read_dir().is_ok());
    driver.sh(&format!("ls {sub_path}; ! mountpoint {sub_path}"));
    driver.unpublish(&id, TARGET).unwrap();
}

impl Site for Driver {
    fn cluster(&self) -> String {
        self.cluster.text("data")
    }
}

const CLAIM: &str = "main:/kubernetes/a";

const REPLACED: &[Row<Driver>] = &[Row {
    cause: |driver| {
        driver.sh("rm -r mnt/kubernetes/a; cp -a mnt/.snapshots/first/kubernetes/a mnt/kubernetes");
    },
    problems: &[("volume_abnormal", &[Do("the log of that driver", follow_the_log)])],
}];

fn follow_the_log(driver: &mut Driver) {
    assert!(driver.cluster.launcher.log("node").contains("volume is abnormal"));
    wait_until("the copy", || driver.problem(CLAIM, "one").unwrap().contains("expand the claim"));
    assert_eq!(driver.read("pods/one/file"), "old\n");
    driver.expand(CLAIM, 2 * MIB).unwrap();
    driver.sh("fails_with 'quota exceeded' fallocate -l 3M pods/one/large");
    assert!(driver.problem(CLAIM, "one").unwrap().contains("recreate the pod"));
    driver.unpublish(CLAIM, "one").unwrap();
    driver.publish(CLAIM, "one", "").unwrap();
}

pub(crate) fn codes() -> Vec<&'static str> {
    remedy_table::codes(REPLACED)
}

#[test]
fn restored_claim_works_or_is_reported() {
    let mut driver = Driver::new(&[]);
    driver.create("a", MIB, &[("inodes", "50")]).unwrap();
    driver.publish(CLAIM, "one", "").unwrap();
    driver.sh("echo old > pods/one/file; $P snapshot create data first; echo newer > pods/one/file
        find mnt/kubernetes/a -mindepth 1 -delete
        rsync -aHAXS -f '-x trusted.plumeria.*' mnt/.snapshots/first/kubernetes/a/ mnt/kubernetes/a/");
    assert_eq!(
        (driver.read("pods/one/file").as_str(), driver.problem(CLAIM, "one")),
        ("old\n", None)
    );

    remedy_table::run(&mut driver, REPLACED);
    assert_eq!(driver.stats(CLAIM, "one").unwrap().usage[1].total, 50);
    driver.unpublish(CLAIM, "one").unwrap();
}

#[test]
fn claim_has_the_names_and_the_group_from_kubernetes() {
    let driver = Driver::new(&[]);
    let names =
        [("csi.storage.k8s.io/pvc/namespace", "team"), ("csi.storage.k8s.io/pvc/name", "data")];
    let parameters =
        [names[0], names[1], ("directory", "/k8s/${pvc.metadata.namespace}"), ("mode", "700")];
    let id = driver.create("a", MIB, &parameters).unwrap().volume_id;
    assert_eq!(id, "main:/k8s/team/a");
    let mut origin = [0; 9];
    rustix::fs::getxattr(
        driver.cluster.path("mnt/k8s/team/a"),
        "trusted.plumeria.claim",
        &mut origin,
    )
    .unwrap();
    assert_eq!(&origin, b"team/data");

    driver.sh("mkdir -m 755 mnt/static");
    for (id, target, expected) in [(&*id, "one", "2770:50"), ("main:/static", "two", "755:0")] {
        let mut group = capability(Mode::MultiNodeMultiWriter, "allow_other,cache=64MiB");
        group.mount.as_mut().unwrap().volume_mount_group = "50".to_owned();
        let request = PublishRequest {
            volume_capability: Some(group),
            ..driver.publish_request(id, target, "")
        };
        driver.send_publish(request).unwrap();
        assert_eq!(driver.sh(&format!("stat -c %a:%g pods/{target}")), expected);
    }
    assert_eq!(driver.stats(&id, "one").unwrap().usage[1].used, 1);
    driver.sh(
        "cd pods/one; as() { setpriv --reuid $1 --regid $1 --groups 50 sh -ec \"umask 022; $2\"; }
        as 1001 'mkdir dir; echo one >dir/file'; as 1002 'echo two >>dir/file; touch dir/other'",
    );
    driver.unpublish(&id, "one").unwrap();
    driver.unpublish("main:/static", "two").unwrap();

    let volume_capabilities = vec![capability(Mode::MultiNodeMultiWriter, "outage_timeout=soon")];
    let request =
        CreateVolumeRequest { name: "b".to_owned(), volume_capabilities, ..Default::default() };
    assert_fails(driver.wait(driver.controller().create_volume(request)), Code::InvalidArgument);
}

#[test]
fn driver_has_a_session_and_ends_without_its_socket() {
    let driver = Driver::new(&[]);
    let has_session = |name| driver.sh("$P sessions data").contains(name);
    wait_until("both sessions", || has_session("csi controller") && has_session("csi driver"));
    driver.sh("rm registry/*");
    wait_until("the driver to end", || !has_session("csi driver"));
    wait_until("its message", || driver.cluster.launcher.log("node").contains("was removed"));
}

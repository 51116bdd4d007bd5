//! The conventions of `mount(8)`: options, helper flags, remounting, and unusual mount points and
//! paths.

use std::fs;

use crate::{
    harness::{Cluster, assert_rejected, describe, is_mounted},
    shell::{in_namespace, sh, shell, wait_until},
};

/// Starts a cluster and copies the program to `mount.plumeria` in its scratch directory.
fn cluster_with_helper() -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&[]);
    // Unlike a symbolic link, a hard link is the same as a copy for the running program.
    sh(&cluster, "ln -L $P mount.plumeria 2>/dev/null || cp $P mount.plumeria");
    cluster
}

const HELPER: &str = "./mount.plumeria data/run/client.toml mnt2";

/// Creates a file on `mnt2` with an old access time, reads it, and returns whether the read
/// updated that time.
fn read_updates_atime(cluster: &Cluster, name: &str) -> bool {
    let script = format!(
        "echo text > mnt2/{name}; touch -a -d @1000 mnt2/{name}; \
         dd if=mnt2/{name} of=/dev/null iflag=direct status=none; stat --cached=never -c %X mnt2/{name}"
    );
    sh(cluster, &script) != "1000"
}

fn fails_with(cluster: &Cluster, script: &str, message: &str) {
    let output = shell(cluster, script);
    assert!(
        !output.status.success() && describe(&output).contains(message),
        "{script}: {}",
        describe(&output)
    );
}

#[test]
fn copied_helper_applies_options() {
    let cluster = cluster_with_helper();
    let options = "noatime,nodiratime,lazytime,user,default_permissions,allow_other";
    assert_eq!(sh(&cluster, &format!("{HELPER} -n -o {options}")), "", "silent without -v");
    let shown = sh(&cluster, "findmnt -no OPTIONS mnt2");
    for option in "noatime nodiratime lazytime nosuid nodev noexec allow_other".split(' ') {
        assert!(shown.split(',').any(|found| found == option), "{option} is not in {shown}");
    }
    assert!(!read_updates_atime(&cluster, "a"));
    fails_with(&cluster, "cp /bin/true mnt2/; mnt2/true", "Permission denied");
    // The copy must also be able to start its watchdog.
    let watchdog = format!("pgrep -P {} -f watchdog", cluster.pid("mount-mnt2"));
    wait_until("the watchdog", || shell(&cluster, &watchdog).status.success());

    sh(&cluster, &format!("{HELPER} -o remount,rw; mnt2/true"));
}

/// The kernel shows `relatime` unless it is told otherwise, and FUSE cannot refuse a remount.
#[test]
fn mount_table_always_says_noatime() {
    let cluster = cluster_with_helper();
    let says_noatime = |path: &str| {
        let shown = sh(&cluster, &format!("findmnt -no OPTIONS {path}"));
        shown.split(',').any(|option| option == "noatime")
    };
    assert!(says_noatime("mnt"), "the mount of `plumeria dev`");
    for option in ["defaults", "atime", "relatime", "noatime,atime", "nofuseblk,relatime"] {
        sh(&cluster, &format!("{HELPER} -o {option}"));
        assert!(says_noatime("mnt2") && !read_updates_atime(&cluster, "a"), "{option}");
        sh(&cluster, &format!("{HELPER} -o remount,{option}"));
        assert!(says_noatime("mnt2"), "a remount with {option}");
        sh(&cluster, "$P umount mnt2");
    }
    sh(&cluster, &format!("{HELPER} -o noexec; mkdir bound; mount --bind mnt2 bound"));
    for before in ["true", "$P reload mnt2"] {
        sh(&cluster, before);
        for (path, option) in [("mnt2", "atime,relatime"), ("bound", "atime,strictatime")] {
            sh(&cluster, &format!("mount -i -o remount,bind,noexec,{option} {path}"));
            wait_until("noatime", || says_noatime(path));
            sh(&cluster, &format!("findmnt -no OPTIONS {path} | grep noexec"));
            assert!(!read_updates_atime(&cluster, "a"), "{path}, {option}");
        }
    }
    sh(&cluster, "umount bound");
}

#[test]
fn helper_obeys_sloppy_fake_and_verbose() {
    let cluster = cluster_with_helper();
    sh(&cluster, &format!("{HELPER} -f -o rw"));
    fails_with(&cluster, &format!("{HELPER} -f -o quota"), "quota");
    fails_with(&cluster, "./mount.plumeria data missing -f", "does not exist");
    assert!(!is_mounted(&cluster.path("mnt2")));
    assert!(sh(&cluster, &format!("{HELPER} -sv -o quota,ro")).contains("mounted on"));
    fails_with(&cluster, "touch mnt2/file", "Read-only");
}

#[test]
fn remount_switches_ro_and_rw() {
    let cluster = cluster_with_helper();
    // `mount -i` makes the system call itself, as `mount` does without a line in fstab.
    let variants = [("fuseblk", "mount -i mnt2"), ("nofuseblk", HELPER)];
    for (kind, remount) in variants {
        sh(&cluster, &format!("{HELPER} -o ro,{kind}"));
        fails_with(&cluster, "touch mnt2/refused", "Read-only");
        sh(&cluster, &format!("{remount} -o remount,rw; echo {kind} > mnt2/file"));
        fails_with(
            &cluster,
            &format!("exec 3>>mnt2/file; {HELPER} -o remount,ro"),
            "open for writing",
        );
        sh(&cluster, &format!("{remount} -o remount,ro"));
        fails_with(&cluster, "touch mnt2/refused", "Read-only");
        assert_eq!(sh(&cluster, "cat mnt/file"), kind);
        sh(&cluster, &format!("{remount} -o remount,rw; rm mnt2/file; $P umount mnt2"));
    }
    fails_with(&cluster, "./mount.plumeria data mnt -o remount,sync", "unmount and mount again");
    fails_with(&cluster, &format!("{HELPER} -o remount,ro"), "not a Plumeria mount point");
    cluster.run(&["fsck", &cluster.text("data")]);
}

#[test]
fn mount_8_works_through_mount_fuse() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let (source, mnt2) = (cluster.text("data/run/client.toml"), cluster.text("mnt2"));
    fs::write(cluster.path("fstab"), format!("{source} {mnt2} fuse.plumeria noatime 0 0\n"))
        .unwrap();
    // `mount` hides PATH from helpers, so the test calls `mount.fuse` as `mount` would.
    let helper = format!("PATH=$PWD/bin:$PATH /sbin/mount.fuse {source} {mnt2} -t fuse.plumeria");
    sh(&cluster, &format!("mkdir bin; ln -s $P bin/plumeria; {helper} -o rw,noatime"));
    assert!(sh(&cluster, "mount -av --fstab fstab").contains("already mounted"));
    sh(&cluster, &format!("{helper} -o remount,ro"));
    fails_with(&cluster, "touch mnt2/refused", "Read-only");
}

#[test]
fn mount_may_cover_all_but_its_cluster() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    for prepare in ["true", "mount -t tmpfs none mnt2"] {
        sh(&cluster, &format!("{prepare}; touch mnt2/.keep; $P mount data mnt2 --detach"));
        sh(&cluster, "test ! -e mnt2/.keep; touch mnt2/new; rm mnt/new");
        sh(&cluster, "$P umount mnt2; test -e mnt2/.keep");
    }
    assert_rejected(
        &["mount", &cluster.text("data"), &cluster.text(""), "--detach"],
        2,
        "would hide",
    );
    assert_rejected(
        &["dev", &cluster.text("other"), &cluster.text("data"), "--detach"],
        2,
        "swapped",
    );
}

/// An automounter lets only its own process group touch a mount point that it is waiting on.
#[test]
fn daemon_keeps_process_group_until_ready() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let script = format!(
        "group() {{ ps -o pgid= $1; }}; kill -STOP {dev}; trap 'kill -CONT {dev}' EXIT; \
         $P mount data mnt2 --detach & await [ -s data/run/mount-mnt2.pid ]; \
         daemon=$(cat data/run/mount-mnt2.pid); [ $(group $daemon) = $(group $$) ]; \
         kill -CONT {dev}; wait $!; [ $(group $daemon) = $daemon ]",
        dev = cluster.pid("dev")
    );
    sh(&cluster, &script);
}

#[test]
fn config_may_be_read_only_with_any_name() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, "mkdir etc; mount -t tmpfs none etc; cp data/run/client.toml etc/client.conf");
    let script =
        "mount -o remount,ro etc; XDG_STATE_HOME=$PWD/state $P mount etc/client.conf mnt2 --detach";
    assert!(sh(&cluster, script).contains(&cluster.text("state/plumeria/mount-mnt2.log")));
    sh(&cluster, "$P status mnt2; $P umount mnt2");
}

#[test]
fn paths_may_contain_unusual_bytes() {
    let cluster = Cluster::new();
    for name in ["'my data,1'", "$'bytes\\xff'"] {
        let script = format!(
            r#"data={name}; one="$data a" two="$data b"; mkdir "$one" "$two"
            trap '$P umount --force "$two" || true; $P stop --force "$data"' EXIT
            $P dev "$data" "$one" --detach --json; $P mount "$data" "$two" --detach --json
            $P status "$two"; echo word word > "$two/in"; $P sync --json "$two/in"
            $P mr run wordcount "$two/in" "$two/out"; grep -r $'word\t2' "$one/out"
            $P umount --json "$two"; $P stop --json "$data""#
        );
        sh(&cluster, &script);
    }
}

/// Runs in a mount namespace with its own `/dev/fuse` and `/etc/fuse.conf`, so that the result
/// does not depend on the machine's.
#[test]
fn namespace_ordinary_user_can_mount() {
    let cluster = Cluster::new();
    let script = r#"
        mkdir dev; mount -t tmpfs none dev; mknod -m 666 dev/fuse c 10 229
        mount --bind dev/fuse /dev/fuse; touch fuse.conf; mount --bind fuse.conf /etc/fuse.conf
        touch plumeria; mount --bind $P plumeria; chmod 644 fuse.conf; chown 65534 . mnt mnt2
        P="setpriv --reuid=65534 --regid=65534 --clear-groups $PWD/plumeria"
        $P dev data mnt --detach
        trap '$P umount mnt2 || true; $P stop --force data' EXIT
        if ls mnt; then exit 1; fi
        fails_with 'needs the line user_allow_other' $P mount data mnt2 --detach -o allow_other
        echo user_allow_other > fuse.conf
        $P mount data mnt2 --detach -o allow_other,noatime,nodiratime,lazytime,user
        echo shared > mnt2/file
        findmnt -no OPTIONS mnt2 | grep noatime
        $P sync mnt mnt2
        fails_with 'only root' $P mount data mnt2 -o remount,ro
        $P umount --json mnt2 | grep '"written_back":true'
        $P mount data mnt2 --detach
        ./plumeria umount --json mnt2 | grep '"confirmed":true'
    "#;
    sh(&cluster, in_namespace(&cluster, script));
}

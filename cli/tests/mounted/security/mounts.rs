//! Real mounts with the roles `mount` and `mount-ro`.

use std::{
    fs::{self, File},
    io::{ErrorKind, Read as _},
    path::Path,
    process::{Command, Stdio},
};

use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};
use wire::auth::Grant;

use super::cluster::SecuredCluster;
use crate::{
    harness::{describe, eventually, is_mounted, plumeria, program},
    timers::lease,
};

fn assert_fails(arguments: &[&str], message: &str) {
    let output = plumeria(arguments);
    let text = describe(&output);
    assert!(!output.status.success() && text.contains(message), "{arguments:?}: {text}");
}

#[test]
fn read_only_certificate_reads_and_never_writes() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _context = runtime.enter();
    let cluster = SecuredCluster::start(format!("{:?}", lease()));
    let files = &cluster.files;
    let (writer, reader) =
        (cluster.client(31, Grant::Mount), cluster.client(32, Grant::MountReadOnly));
    let (rw, ro) = (files.text("mnt"), files.text("mnt2"));
    let (rw_dir, ro_dir) = (Path::new(&rw), Path::new(&ro));
    let mut first = Command::new(program());
    first.args(["mount", &writer, &rw, "--timeout", "60s"]).stdout(Stdio::null());
    let mut first = first.spawn().unwrap();
    eventually(|| is_mounted(rw_dir).then_some(()).ok_or_else(|| "no mount".to_owned()));
    fs::write(rw_dir.join("file"), "one").unwrap();

    assert_fails(&["mount", &reader, &ro], "mount with `-o ro`");
    assert_fails(&["mount", &cluster.client(33, Grant::Jobs(None)), &ro], "node 33");
    assert_fails(&["server", "drain", &writer, "11"], "permission denied");
    files.run(&["status", &cluster.client(34, Grant::Monitor)]);
    files.run(&["mount", &reader, &ro, "-o", "ro", "--detach"]);
    assert_eq!(fs::read_to_string(ro_dir.join("file")).unwrap(), "one");
    fs::write(rw_dir.join("file"), "two").unwrap();
    let mut open = File::open(ro_dir.join("file")).unwrap();
    assert_eq!(flock(&open, FlockOperation::LockExclusive), Err(Errno::ROFS));
    flock(&open, FlockOperation::LockShared).unwrap();
    fs::remove_file(rw_dir.join("file")).unwrap();
    let mut text = String::new();
    open.read_to_string(&mut text).unwrap();
    assert_eq!(text, "two", "a deleted file stays readable while it is open");
    drop(open);

    // The kernel lets root remount, but the daemon still gets no write access.
    files.run(&["mount", &reader, &ro, "-o", "remount,rw"]);
    let error = fs::write(ro_dir.join("new"), "").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ReadOnlyFilesystem);
    assert_eq!(fs::read_dir(ro_dir).unwrap().count(), 0);

    // The reader's session is the oldest, yet another writer recovers the dead one.
    fs::write(rw_dir.join("synced"), "three").unwrap();
    File::open(rw_dir.join("synced")).unwrap().sync_all().unwrap();
    crate::sessions::crash(&writer, first.id(), &rw);
    first.wait().unwrap();
    let next = cluster.client(35, Grant::Mount);
    files.run(&["mount", &next, &rw, "--detach", "--timeout", "60s"]);
    assert_eq!(fs::read_to_string(ro_dir.join("synced")).unwrap(), "three");
    fs::write(rw_dir.join("later"), "four").unwrap();
    assert_eq!(fs::read_to_string(ro_dir.join("later")).unwrap(), "four");
    files.run(&["umount", &ro]);
    files.run(&["umount", &rw]);
    files.run(&["fsck", &next]);
}

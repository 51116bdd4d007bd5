//! Feature bits and the structures that need them.

use crate::harness::{Cluster, python};

const SET: &str = r#"
import fcntl, os, struct, sys
fd = os.open(sys.argv[1], os.O_CREAT | os.O_RDWR)
for i in range(3):
    os.setxattr(fd, f"user.{i}", bytes([i]) * 65536)
FS_IMMUTABLE_FL = 0x10
fcntl.ioctl(fd, FS_IOC_SETFLAGS, struct.pack("l", FS_IMMUTABLE_FL if os.getuid() == 0 else 0))
os.fsync(fd)
"#;

const CHECK: &str = r#"
import os, sys
path = sys.argv[1]
assert sorted(os.listxattr(path)) == ["user.0", "user.1", "user.2"]
for i in range(3):
    assert os.getxattr(path, f"user.{i}") == bytes([i]) * 65536
try:
    os.unlink(path)
    assert os.getuid() != 0, "an immutable file was removed"
except PermissionError:
    assert os.getuid() == 0
"#;

#[test]
fn features_enabled_by_a_killed_mount_work() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let second = cluster.mount_second();
    let opcode = rustix::ioctl::opcode::write::<std::ffi::c_long>(b'f', 2);
    python(&format!("FS_IOC_SETFLAGS = {opcode}{SET}"), &[cluster.path("mnt2/f")]);
    cluster.crash_second(second);
    python(CHECK, &[cluster.path("mnt/f")]);
    assert_eq!(cluster.json(&["fsck", &cluster.text("data")])[0]["clean"], true);
}

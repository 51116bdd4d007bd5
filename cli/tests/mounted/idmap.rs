//! ID-mapped bind mounts, which containers with a user namespace get.

use crate::{
    harness::{Cluster, program, python, require_kernel},
    shell::sh,
};

/// Works in a detached mount of the second path that maps ID 0 to 100000.
const SCRIPT: &str = r#"
import ctypes, errno, os, struct, subprocess, sys
plain, source, refusing, cluster, program = sys.argv[1:]
libc = ctypes.CDLL(None, use_errno=True)
OPEN_TREE, MOUNT_SETATTR, AT_FDCWD, AT_EMPTY_PATH, IDMAP = 428, 442, -100, 0x1000, 0x100000
with subprocess.Popen(["unshare", "--user", "sh", "-c", "echo; read _"], stdin=-1, stdout=-1) as pod:
    pod.stdout.readline()
    for name in "uid_map", "gid_map":
        with open(f"/proc/{pod.pid}/{name}", "w") as file:
            file.write("0 100000 65536")
    namespace = os.open(f"/proc/{pod.pid}/ns/user", os.O_RDONLY)

def mapped(path):
    tree = libc.syscall(OPEN_TREE, AT_FDCWD, path.encode(), 1)
    attributes = struct.pack("4Q", IDMAP, 0, 0, namespace)
    failed = libc.syscall(MOUNT_SETATTR, tree, b"", AT_EMPTY_PATH, attributes, ctypes.c_size_t(32))
    return -ctypes.get_errno() if failed else tree

assert mapped(refusing) == -errno.EINVAL
os.chmod(source, 0o777)
tree = mapped(source)
os.fchdir(tree)
os.setegid(100008)
os.seteuid(100007)
os.mkdir("directory")
os.mkfifo("fifo")
os.symlink("file", "link")
os.close(os.open("file", os.O_CREAT))
owner = lambda path: (os.lstat(path).st_uid, os.lstat(path).st_gid)
for name in "directory", "fifo", "link", "file":
    assert (owner(name), owner(f"{plain}/{name}")) == ((100007, 100008), (7, 8)), name

# The caller's own number is that of the new owner, but stands for another user here.
def give_away(uid):
    os.seteuid(0)
    os.chown(f"{plain}/file", uid, -1)
    os.seteuid(100007)

give_away(100007)
try:
    os.chmod("file", 0o777)
    sys.exit("the old owner has changed the mode")
except OSError as error:
    assert error.errno in (errno.EPERM, errno.EOVERFLOW), error

# Now its number is that of the old owner. An attached mount shows the daemon that it is mapped.
MOVE_MOUNT, FROM_DESCRIPTOR, DETACH = 429, 4, 2
os.seteuid(0)
assert libc.syscall(MOVE_MOUNT, tree, b"", AT_FDCWD, refusing.encode(), FROM_DESCRIPTOR) == 0
try:
    give_away(7)
    os.stat("file")
    os.chmod("file", 0o600)

    # In a snapshot, the caller's number is the owner's, or the caller is in a group that has lost its right.
    os.seteuid(0)
    for name, ids, mode in ("owner", (100007, 9), 0o600), ("group", (9, 8), 0o604), ("open", (9, 9), 0o644):
        with open(f"{plain}/{name}", "w"):
            os.chown(f"{plain}/{name}", *ids)
        subprocess.run([program, "snapshot", "create", cluster, name], check=True)
        os.chmod(f"{plain}/{name}", mode)
        os.seteuid(100007)
        try:
            open(f".snapshots/{name}/{name}").close()
            assert name == "open", name
        except PermissionError:
            assert name != "open"
        os.seteuid(0)
finally:
    os.seteuid(0)
    libc.umount2(refusing.encode(), DETACH)
"#;

#[test]
fn linux_6_12_owners_are_mapped_after_a_reload() {
    require_kernel(6, 12);
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    sh(&cluster, "chmod 755 .; $P reload mnt2; mkdir mnt3; $P mount data mnt3 --detach -o noidmap");
    let [plain, source, refusing, data] =
        ["mnt", "mnt2", "mnt3", "data"].map(|name| cluster.path(name));
    python(SCRIPT, &[plain, source, refusing, data, program()]);
}

"""Compares the first call after another mount's change of rights with a local directory."""

import contextlib
import fcntl
import glob
import itertools
import os
import struct
import subprocess
import tempfile

from support import (
    GETFLAGS,
    SETFLAGS,
    checked,
    equal,
    error_of,
    eventually,
    kill,
    libc,
    main,
    read,
    spawn,
    wait,
    write,
)

OLD, NEW, OTHER, TEAM, OUTSIDE = 1001, 1002, 1003, 5100, 5200
USERS = {0: [], OLD: [TEAM], NEW: [OUTSIDE], OTHER: [TEAM]}
ACL, DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"
IMMUTABLE, NO_DUMP = 0x10, 0x40
REFUSALS = ("EPERM", "EACCES")


def acl(bits):
    """Gives the user OTHER only `bits`."""
    entries = ((1, 7, -1), (2, bits, OTHER), (4, 7, -1), (16, 7, -1), (32, 5, -1))
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


@contextlib.contextmanager
def opened(path):
    descriptor = os.open(path, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def flags_of(descriptor):
    return struct.unpack_from("i", fcntl.ioctl(descriptor, GETFLAGS, bytes(8)))[0]


def toggle_flag(descriptor, flag):
    fcntl.ioctl(descriptor, SETFLAGS, struct.pack("ii", flags_of(descriptor) ^ flag, 0))


def toggle_immutable(path):
    with opened(path) as descriptor:
        toggle_flag(descriptor, IMMUTABLE)


def replace(path):
    write(f"{path}.new")
    try:
        os.rename(f"{path}.new", path)
    except OSError:
        os.unlink(f"{path}.new")
        raise


# Each has the mode and the owner of the parent, and what root does to the file.
CHANGES = {
    "owner": (0o1777, 0, lambda path: os.chown(path, NEW, -1)),
    "group": (0o1777, 0, lambda path: os.chown(path, -1, OUTSIDE)),
    "mode": (0o1777, 0, lambda path: os.chmod(path, 0o500)),
    "setuid and sticky": (0o1777, 0, lambda path: os.chmod(path, 0o5775)),
    "acl": (0o1777, 0, lambda path: os.setxattr(path, ACL, acl(0))),
    "flag": (0o1777, 0, toggle_immutable),
    "sticky parent": (0o777, 0, lambda path: os.chmod(os.path.dirname(path), 0o1777)),
    "parent's owner": (0o1777, OTHER, lambda path: os.chown(os.path.dirname(path), NEW, -1)),
}
EITHER = {
    "chmod": lambda it: os.chmod(it, 0o6777),
    "chown": lambda it: os.chown(it, OLD, -1),
    "chgrp": lambda it: os.chown(it, -1, TEAM),
    "times": lambda it: os.utime(it, (5, 5)),
    "touch": os.utime,
    "set acl": lambda it: os.setxattr(it, ACL, acl(7)),
    "set xattr": lambda it: os.setxattr(it, "user.new", b"x"),
    "remove xattr": lambda it: os.removexattr(it, "user.old"),
}
BY_PATH = {
    **EITHER,
    "unlink": os.unlink,
    "rename": lambda path: os.rename(path, f"{path}.moved"),
    "replace": replace,
    "link": lambda path: os.link(path, f"{path}.link"),
    "truncate": lambda path: os.truncate(path, 1),
    "open": lambda path: os.close(os.open(path, os.O_WRONLY)),
    "directory: rmdir": os.rmdir,
    "directory: mkdir": lambda path: os.mkdir(f"{path}/new"),
    "directory: set xattr": EITHER["set xattr"],
    "directory: remove acl": lambda path: os.removexattr(path, DEFAULT_ACL),
}
BY_DESCRIPTOR = {**EITHER, "chattr": lambda it: toggle_flag(it, NO_DUMP)}
CALLS = [(name, False) for name in BY_PATH] + [(name, True) for name in BY_DESCRIPTOR]


def error_as(user, call, *arguments):
    os.setgroups(USERS[user])
    os.setegid(user)
    os.seteuid(user)
    try:
        return error_of(call, *arguments)
    finally:
        os.seteuid(0)
        os.setegid(0)


def make(path, is_directory):
    if is_directory:
        os.mkdir(path)
        os.setxattr(path, DEFAULT_ACL, acl(7))
    else:
        write(path)
    os.setxattr(path, "user.old", b"x")
    os.chown(path, OLD, TEAM)
    os.chmod(path, 0o775)


def describe(parent):
    found = {}
    for name in os.listdir(parent):
        with opened(f"{parent}/{name}") as it:
            stat = os.stat(it)
            xattrs = {key: os.getxattr(it, key) for key in os.listxattr(it)}
            changed = stat.st_mtime == 5, stat.st_size == 1, flags_of(it) & NO_DUMP
            found[name] = oct(stat.st_mode), stat.st_uid, stat.st_gid, xattrs, changed
    return found


def run(a, b, case, is_changed=True, excuses=()):
    """The error and the effect of a call. After one of `excuses`, repeats it behind a `stat`."""
    change, (name, by_descriptor), user = case
    mode, owner, apply = CHANGES[change]
    parent = tempfile.mkdtemp(dir=a)
    os.chown(parent, owner, 0)
    os.chmod(parent, mode)
    make(f"{parent}/it", name.startswith("directory"))
    path = f"{b}/{os.path.basename(parent)}/it"
    with opened(path) as descriptor:
        call = (BY_DESCRIPTOR[name], descriptor) if by_descriptor else (BY_PATH[name], path)
        if is_changed:
            apply(f"{parent}/it")
        error = error_as(user, *call)
        if error in excuses:
            os.stat(descriptor)
            error = error_as(user, *call)
    if is_changed and change == "flag":
        apply(f"{parent}/it")
    # The kernel does not know the flags, so it may refuse for the mode first.
    return "EPERM" if change == "flag" and error in REFUSALS else error, describe(parent)


def first_calls_match_a_local_directory(a, b, container=None):
    wrong = []
    os.chmod(os.path.dirname(a), 0o755)
    with tempfile.TemporaryDirectory(dir="/var/tmp") as local:
        os.chmod(local, 0o755)
        for case in itertools.product(CHANGES, CALLS, USERS):
            expected = run(local, local, case)
            # The kernel may refuse by itself what the old rights forbid.
            excuses = REFUSALS if run(local, local, case, is_changed=False)[0] else ()
            if container and case[0] in ("owner", "group") and case[1][1]:
                excuses += ("ESTALE",)
            actual = run(a, b, case, excuses=excuses)
            if actual != expected:
                wrong.append(f"{case}: {actual}, expected {expected}")
    assert not wrong, "\n".join([*wrong, f"{len(wrong)} calls differ"])


def checks_by_name_follow_a_new_owner(a, b):
    os.chmod(os.path.dirname(a), 0o755)
    os.mkdir(f"{b}/quiet")
    make(f"{b}/quiet/file", False)
    os.link(f"{b}/quiet/file", f"{b}/quiet/link")
    os.stat(f"{b}/quiet/link")
    for name, owner in ("file", NEW), ("link", OTHER):
        os.chown(f"{a}/quiet/file", owner, -1)
        call = owner, os.chmod, f"{b}/quiet/{name}", 0o600
        eventually(lambda call=call: error_as(*call) is None, f"the new owner may change {name}")


def take_lease(descriptor):
    fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)


def stop_atime(descriptor):
    fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_NOATIME)
    fcntl.fcntl(descriptor, fcntl.F_SETFL, 0)


def checks_that_never_reach_the_daemon_follow_a_new_owner(a, b):
    """The first three are refused only if the machine has their `fs.protected_` settings."""

    def create(path):
        os.close(os.open(path, os.O_CREAT | os.O_NONBLOCK))

    def errors(root, call, target):
        return [error_as(user, call, target or f"{root}/sticky/it") for user in (OLD, NEW)]

    os.chmod(os.path.dirname(a), 0o755)
    for make_it, call in [
        (lambda path: os.symlink(".", path), os.stat),
        (os.mkfifo, create),
        (write, create),
        (write, take_lease),
        (write, stop_atime),
    ]:
        with tempfile.TemporaryDirectory(dir="/var/tmp") as local, contextlib.ExitStack() as stack:
            os.chmod(local, 0o755)
            targets = {}
            for here, there in (local, local), (b, a):
                os.mkdir(f"{here}/sticky")
                os.chmod(f"{here}/sticky", 0o1777)
                make_it(f"{here}/sticky/it")
                os.lchown(f"{here}/sticky/it", OLD, -1)
                os.lstat(f"{here}/sticky/it")
                if call in (take_lease, stop_atime):
                    targets[here] = stack.enter_context(opened(f"{here}/sticky/it"))
                os.lchown(f"{there}/sticky/it", NEW, -1)
            for descriptor in targets.values():
                os.stat(descriptor)
            expected = errors(local, call, targets.get(local))
            if targets:
                assert expected[0] in REFUSALS and not expected[1], expected
                equal(errors(b, call, targets[b]), expected, call.__name__)
            else:
                eventually(lambda c=call, e=expected: errors(b, c, None) == e, str(expected))
        os.unlink(f"{b}/sticky/it")
        os.rmdir(f"{b}/sticky")


def old_owner_wins_no_race(a, b, _):
    """Writes make the kernel discard the reply with the new owner, or a call overtakes it."""

    def keep_writing(descriptor):
        while True:
            os.pwrite(descriptor, b"x", 0)

    def keep_trying(call, descriptor, started):
        errors = set()
        for attempt in range(50):
            errors.add(error_as(OLD, call, descriptor))
            if attempt == 0:
                os.write(started, b"x")
        assert errors <= {"EPERM", "ESTALE"}, errors

    started, starting = os.pipe()
    for number, name in enumerate(["chmod", "chown", "times", "set acl"] * 10):
        is_directory = number % 5 == 0
        path = f"{b}/{number}"
        make(path, is_directory)
        descriptor = os.open(path, os.O_RDONLY if is_directory else os.O_RDWR)
        # This expires a directory's name, so the daemon's own call must look it up.
        os.chmod(descriptor, 0o775)
        os.chown(f"{a}/{number}", NEW, -1)
        writer = not is_directory and spawn(keep_writing, descriptor)
        try:
            caller = spawn(keep_trying, EITHER[name], descriptor, starting)
            os.read(started, 1)
            equal(os.stat(descriptor).st_uid, NEW)
            equal(wait(caller), 0, f"{name} of {number}")
        finally:
            if writer:
                kill(writer)
        os.stat(descriptor)
        equal(error_as(NEW, os.chmod, descriptor, 0o700), None, path)
        os.close(descriptor)


def watcher_of_the_root_survives_a_chown(a, b, _):
    """inotify(7) promises that each event fits into a buffer for the longest name."""
    all_events, longest_event = 0xFFF, 16 + 256
    os.mkdir(f"{b}/directory")
    write(f"{b}/directory/file")
    watcher = checked(libc.inotify_init1(os.O_NONBLOCK))
    checked(libc.inotify_add_watch(watcher, b.encode(), all_events))
    os.chown(f"{a}/directory/file", NEW, -1)
    equal(os.stat(f"{b}/directory/file").st_uid, NEW)
    os.mkdir(f"{b}/last")
    while b"last" not in os.read(watcher, longest_event):
        pass


def own_call_holds_no_descriptor_of_the_daemon(a, b, daemon):
    """A thread that waits for its killed daemon's reply would keep those open for ever."""

    def descriptors_of_own_calls():
        found = []
        for thread in glob.glob(f"/proc/{daemon}/task/*"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                links = [os.readlink(it) for it in glob.glob(f"{thread}/fd/*")]
                if f"{b}/file" in links and b"State:\tD" in read(f"{thread}/status"):
                    found += links
        return found

    def set_attributes():
        """Each call fetches the owner under the inode's lock, so the daemon's call waits."""
        for owner in itertools.count(NEW):
            os.chown(f"{a}/file", owner, -1)
            os.setxattr(descriptor, "user.new", b"x")

    write(f"{a}/file")
    with opened(f"{b}/file") as descriptor:
        caller = spawn(set_attributes)
        try:
            links = []
            eventually(lambda: links.extend(descriptors_of_own_calls()) or links, "an own call")
        finally:
            kill(caller)
    assert "/dev/fuse" not in links, links


def root_of_a_user_namespace_loses_a_file_that_leaves_it(a, b):
    name, value = "security.capability", struct.pack("<5I", 0x02000001, 1, 0, 0, 0)
    calls = f"setxattr(0, {name!r}, {value!r})", f"removexattr(0, {name!r})", "chmod(0, 0o777)"
    for number, (call, owner) in enumerate(itertools.product(calls, (0, NEW))):
        write(f"{a}/{number}")
        with opened(f"{b}/{number}") as descriptor:
            os.chown(f"{a}/{number}", owner, owner)
            os.setxattr(f"{a}/{number}", name, value)
            # Python would fetch the attributes of its standard input.
            script = f"import os; os.dup2({descriptor}, 0); os.{call}"
            command = "unshare", "--map-root-user", "python3", "-c", script
            done = subprocess.run(command, pass_fds=[descriptor], capture_output=True, check=False)
        outcome = done.returncode, b"PermissionError" in done.stderr
        equal(outcome, (1, True) if owner else (0, False), f"{call}: {done.stderr}")


def only_supported_namespaces_are_accepted(a, _):
    write(f"{a}/file")
    for name in "system.nfs4_acl", "system.plumeria.new", "other.name", "user":
        equal(error_of(os.setxattr, f"{a}/file", name, b"x"), "ENOTSUP", name)
        equal(error_of(os.removexattr, f"{a}/file", name), "ENOTSUP", name)
    supported = ["security.name", "trusted.name", "user.name"]
    for name in supported:
        os.setxattr(f"{a}/file", name, b"x")
    equal(sorted(os.listxattr(f"{a}/file")), supported)


main(globals())

"""Compares the first call after another mount's change of rights with a local directory."""

import contextlib
import fcntl
import itertools
import os
import struct
import subprocess
import tempfile

from support import GETFLAGS, SETFLAGS, equal, error_of, eventually, main, write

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


def first_calls_match_a_local_directory(a, b, callers="visible"):
    wrong = []
    os.chmod(os.path.dirname(a), 0o755)
    with tempfile.TemporaryDirectory(dir="/var/tmp") as local:
        os.chmod(local, 0o755)
        for case in itertools.product(CHANGES, CALLS, USERS):
            expected = run(local, local, case)
            # The kernel may refuse by itself what the old rights forbid.
            excuses = REFUSALS if run(local, local, case, is_changed=False)[0] else ()
            if callers == "hidden" and case[0] in ("owner", "group") and case[1][1]:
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

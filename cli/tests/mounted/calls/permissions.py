"""Compares the setuid and setgid bits that calls leave with those on a local file system."""

import ctypes
import os
import struct
import subprocess
import tempfile

from support import checked, equal, libc, main, spawn, wait, write

USER, GROUP = 1001, 5100
PR_SET_KEEPCAPS, CAP_FSETID, CAP_VERSION_3 = 8, 1 << 4, 0x20080522
# Owner rwx, user 1003 r-x, group rwx, mask rwx, others none.
ACL_ENTRIES = ((1, 7, -1), (2, 5, 1003), (4, 7, -1), (16, 7, -1), (32, 0, -1))
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in ACL_ENTRIES)


def become(groups, capabilities=0):
    checked(libc.prctl(PR_SET_KEEPCAPS, 1, 0, 0, 0))
    os.setgroups(groups)
    os.setgid(USER)
    os.setuid(USER)
    sets = struct.pack("6I", capabilities, capabilities, 0, 0, 0, 0)
    checked(libc.capset(struct.pack("Ii", CAP_VERSION_3, 0), sets))


CALLERS = {
    "root": lambda: None,
    "outsider": lambda: become([]),
    "member": lambda: become([GROUP]),
    "capable": lambda: become([], CAP_FSETID),
}


def compare(a, b, actions, modes, make=write):
    """Runs each action as each caller on each mode. Both mounts must show the local result."""

    def act(directory, name, caller, action):
        os.chdir(directory)
        CALLERS[caller]()
        action(name)

    with tempfile.TemporaryDirectory(dir="/var/tmp") as local:
        cases = [(x, y, z) for x in actions for y in CALLERS for z in modes]
        for directory in (local, a):
            os.chmod(directory, 0o777)
            for action, caller, mode in cases:
                name = f"{action}-{caller}-{mode:o}"
                make(f"{directory}/{name}")
                os.chown(f"{directory}/{name}", USER, GROUP)
                os.chmod(f"{directory}/{name}", mode)
                equal(wait(spawn(act, directory, name, caller, actions[action])), 0, name)
        for mount in (a, b):
            modes = {
                name: [f"{os.stat(f'{side}/{name}').st_mode:o}" for side in (mount, local)]
                for name in os.listdir(local)
            }
            equal({name: pair for name, pair in modes.items() if pair[0] != pair[1]}, {}, mount)


def fallocate_clears_set_id_bits(a, b):
    def fallocate(mode):
        offset, length = ctypes.c_int64(0), ctypes.c_int64(8192)
        return lambda name: checked(
            libc.fallocate(os.open(name, os.O_WRONLY), mode, offset, length)
        )

    modes = {"reserve": 0, "keep-size": 1, "punch": 3, "zero": 16}
    actions = {name: fallocate(mode) for name, mode in modes.items()}
    # On Linux 6.1, ext4 keeps the bits when a hole is punched beyond the end of the file.
    compare(a, b, actions, (0o6777, 0o6767), make=lambda path: write(path, b"x" * 4096))


def writes_truncation_and_chown_clear_set_id_bits(a, b):
    actions = {
        "write": lambda name: os.write(os.open(name, os.O_WRONLY), b"x"),
        "append": lambda name: os.write(os.open(name, os.O_WRONLY | os.O_APPEND), b"x"),
        "truncate": lambda name: os.truncate(name, 1),
        "open": lambda name: os.open(name, os.O_WRONLY | os.O_TRUNC),
        "chgrp": lambda name: os.chown(name, -1, USER),
    }
    compare(a, b, actions, (0o6777, 0o6767))


def an_acl_keeps_setgid_for_group_members(a, b):
    def copy(name):
        if GROUP in os.getgroups():
            subprocess.run(["cp", "-a", name, f"{name}-copy"], check=True)

    actions = {"acl": lambda name: os.setxattr(name, "system.posix_acl_access", ACL), "cp": copy}
    compare(a, b, actions, (0o2770,), os.mkdir)


def every_write_removes_capabilities_from_another_mount(a, b):
    """Root's first write makes its kernel note that the file has no privileges."""
    name, value = "security.capability", struct.pack("<5I", 0x02000001, 1, 0, 0, 0)
    write(f"{a}/source", b"source")
    source = os.open(f"{a}/source", os.O_RDONLY)
    changes = {
        "small write": lambda file: os.pwrite(file, b"x", 0),
        "large write": lambda file: os.pwrite(file, bytes(100_000), 0),
        "truncation": lambda file: os.ftruncate(file, 1),
        "fallocate": lambda file: os.posix_fallocate(file, 0, 200_000),
        "copy": lambda file: os.copy_file_range(source, file, 6, 0, 0),
    }
    write(f"{a}/program")
    for flags in os.O_RDWR, os.O_WRONLY, os.O_WRONLY | os.O_APPEND:
        file = os.open(f"{a}/program", flags)
        for call, change in changes.items():
            if call == "copy" and flags & os.O_APPEND:
                continue
            os.write(file, b"first")
            os.setxattr(f"{b}/program", name, value)
            change(file)
            equal(name in os.listxattr(f"{b}/program"), False, f"{call}, flags {flags:#o}")
        os.close(file)


main(globals())

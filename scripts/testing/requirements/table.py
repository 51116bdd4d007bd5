"""What each step needs beyond a Rust toolchain."""

from __future__ import annotations

from dataclasses import dataclass

from machine import (
    Check,
    conda_forge,
    crates_io,
    debian,
    fuse,
    git,
    linux,
    loop_devices,
    namespaces,
    node_26,
    pypi,
    python_3_11,
    root,
)


@dataclass(frozen=True)
class Tool:
    """A program that goes into the build cache."""

    install: str
    # A pattern below the build cache. If it matches, no registry is needed.
    installed: str
    registries: tuple[Check, ...] = ()


@dataclass(frozen=True)
class Needs:
    checks: tuple[Check, ...] = ()
    # Debian packages.
    packages: str = ""
    tool: Tool | None = None


@dataclass(frozen=True)
class Tests:
    """Rust tests that need more than the steps which contain them."""

    name: str
    filter: str
    steps: str
    needs: Needs
    # Nothing can install a kernel, so a run that requires everything still leaves these out.
    is_optional: bool = False


LINTERS = Tool("scripts/checks/lint --install", "tools/lint/installed", (pypi,))
MRJOB = Tool("scripts/testing/job-oracles", "oracles/jobs/bin/mrjob", (pypi,))
HELM = Tool(
    "scripts/kubernetes/manifests --install", "tools/kubernetes/helm/installed", (pypi, conda_forge)
)
S3_CLIENTS = Tool("scripts/scenarios/s3/run --install", "oracles/s3-clients/installed", (pypi,))
S3_SERVER = Tool("python3 scripts/scenarios/backups --install", "oracles/s3/installed", (pypi,))
SAMBA = Tool("scripts/scenarios/samba --install", "tools/samba-*", (debian,))
PROMETHEUS = Tool("python3 scripts/scenarios/monitoring --install", "tools/prometheus", (debian,))
FSX = Tool("scripts/scenarios/oracles --install", "oracles/bin/fsx", (crates_io,))
DENY = Tool("scripts/checks/deny --install", "tools/deny/bin/cargo-deny", (crates_io,))


def cluster(packages: str = "", tool: Tool | None = None, *checks: Check) -> Needs:
    return Needs((root, fuse, namespaces, *checks), f"fuse3 procps iproute2 {packages}", tool)


MOUNTED = cluster("acl attr curl e2fsprogs git libnbd-bin openssl qemu-utils rsync strace xz-utils")

# The first pattern that matches a step applies.
STEPS = {
    "lint": Needs((git, python_3_11, node_26), "shellcheck python3-venv", LINTERS),
    "tidy": Needs((git,)),
    "deny": Needs((), "", DENY),
    "manifests": Needs((), "python3-venv", HELM),
    "mounted": MOUNTED,
    "old-kernel": MOUNTED,
    "upgrade": cluster("e2fsprogs", None, git, loop_devices),
    "demo": Needs((fuse,), "fuse3"),
    "readme": Needs((fuse,), "acl borgbackup fuse3 libnbd-bin qemu-utils restic rsync xz-utils"),
    "package": cluster("dpkg-dev lintian man-db systemd"),
    "s3-guide": cluster("openssl python3-venv", S3_CLIENTS, python_3_11),
    "s3": cluster("chromium openssl python3-venv", S3_CLIENTS, python_3_11),
    "samba": cluster("libcups2 samba-vfs-modules smbclient", SAMBA),
    "deployment": cluster("e2fsprogs", None, loop_devices),
    "worst-day": cluster("e2fsprogs", None, loop_devices),
    "damaged-pages": cluster("curl"),
    "half-failures*": cluster("e2fsprogs nftables", None, loop_devices, python_3_11),
    "backups": cluster("python3-venv rsync", S3_SERVER, python_3_11),
    "programs": cluster("dbench git sqlite3", None, git),
    "monitoring": cluster("chromium openssl", PROMETHEUS, python_3_11),
    "oracles": cluster("", FSX),
    "browser": Needs((), "chromium"),
    "endurance": cluster("e2fsprogs fio git sqlite3", None, git, loop_devices),
    "crash": cluster("git postgresql sqlite3", FSX),
    "crash/reload": cluster("postgresql sqlite3", FSX),
    "crash/outage": cluster("postgresql sqlite3"),
    "crash/restore": cluster("git sqlite3"),
    "crash/snapshots": cluster("git sqlite3"),
    "crash/*": cluster(),
    "*": Needs(),
}

ANY_TESTS = "real-time races slow-tests repeat"
TESTS = [
    Tests("mounted tests of other steps", "binary(/mounted/)", ANY_TESTS, MOUNTED),
    Tests("tests as root", "test(as_root_)", f"tests random-seeds {ANY_TESTS}", Needs((root,))),
    Tests(
        "tests with loop devices",
        "test(with_loop_device)",
        "mounted repeat",
        Needs((loop_devices,)),
    ),
    Tests(
        "comparisons with mrjob and madoop",
        "package(plumeria-mapreduce) & test(oracle::) | test(hadoop::mrjob_)",
        "tests mounted repeat random-seeds",
        Needs((), "python3-venv", MRJOB),
    ),
    Tests(
        "tests of jobs on local files",
        "binary_id(plumeria-cli::jobs)",
        "tests repeat random-seeds",
        Needs((), "bzip2 lz4 procps python3-crc32c python3-lz4 python3-snappy xz-utils zip zstd"),
    ),
    *(
        Tests(
            f"tests for Linux 6.{minor}",
            f"test(linux_6_{minor}_)",
            f"mounted old-kernel {ANY_TESTS}",
            Needs((linux(6, minor),)),
            is_optional=True,
        )
        for minor in (2, 12, 16, 18)
    ),
]

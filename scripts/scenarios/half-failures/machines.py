"""The deployment guide's cluster, with a network namespace and loop disks for each machine."""

import contextlib
import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

SERVERS = ("host1", "host2", "host3")
CLIENTS = ("client1", "client2")
# This one has a mount, but no writers.
THIRD_CLIENT = "client3"
ALL_CLIENTS = (*CLIENTS, THIRD_CLIENT)
ADDRESSES = {name: f"192.0.2.{n}" for n, name in enumerate(SERVERS + ALL_CLIENTS, start=1)}
DEADLINE_SECONDS = 150

Problem = dict[str, str]


class CheckFailed(Exception):
    pass


def wait_until(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise CheckFailed(f"timed out waiting until {what}")
        time.sleep(0.5)


def start(command: str, machine: str = "") -> subprocess.Popen[str]:
    """Starts a shell command on a machine, or else on the switch."""
    enter = ["nsenter", f"--net=/run/netns/{machine}", f"--uts=/run/uts-{machine}"]
    return subprocess.Popen(
        [*(enter if machine else []), "bash", "-o", "pipefail", "-ec", command],
        env={**os.environ, "PLUMERIA_CLUSTER": str(Path(machine, "system/node").absolute())},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
    )


def run(command: str, machine: str = "") -> str:
    process = start(command, machine)
    output, _ = process.communicate(timeout=DEADLINE_SECONDS)
    if process.returncode != 0:
        raise CheckFailed(f"`{command}` on {machine or 'the switch'} has failed: {output}")
    return output


def mount_new_disk(path: str, size: str = "3G") -> None:
    run(f"mkdir -p {path}; truncate -s {size} {path}.img")
    run(f"mkfs.ext4 -q -m0 -E lazy_journal_init {path}.img")
    run(f"mount -o loop,noinit_itable {path}.img {path}; rm {path}.img")


def plug_in(machine: str) -> None:
    run(f"ip netns add {machine}; touch /run/uts-{machine}")
    run(f"unshare --uts=/run/uts-{machine} hostname {machine}")
    run(f"ip link add {machine} up master switch type veth peer eth0 netns {machine}")
    run(f"ip address add {ADDRESSES[machine]}/24 dev eth0; ip link set eth0 up", machine)
    run("ip link set lo up", machine)


def join_command(machine: str, roles: str) -> str:
    token = json.loads(run(f"plumeria token create --roles {roles} --json", "host1"))["token"]
    return f"plumeria join {machine}/system/node {token}"


class Cluster:
    """Three servers and three clients in the working directory, with default settings."""

    def __init__(self) -> None:
        self.services: dict[str, subprocess.Popen[str]] = {}

    def set_up(self) -> None:
        hosts = {"localhost": "127.0.0.1", **ADDRESSES}
        Path("hosts").write_text("".join(f"{ip} {name}\n" for name, ip in hosts.items()))
        run("mount -t tmpfs none /run; mount --bind hosts /etc/hosts")
        run("ip link add switch up type bridge")
        for machine in SERVERS:
            plug_in(machine)
            mount_new_disk(f"{machine}/system", "1G")
            mount_new_disk(f"{machine}/data")
            if machine == "host1":
                command = "plumeria init host1/system/node"
            else:
                command = join_command(machine, "coordinator,block,worker")
            run(f"{command} --disk {machine}/data 2>&1", machine)
            self.restart(machine)
        for machine in ALL_CLIENTS:
            plug_in(machine)
            run(f"mkdir -p {machine}/system {machine}/mnt")
            run(f"{join_command(machine, 'mount')} 2>&1", machine)
            mount = f"plumeria mount {machine}/system/node {machine}/mnt"
            run(f"{mount} --detach -o nofuseblk 2>&1", machine)

    def stop(self, machine: str) -> None:
        if old := self.services.pop(machine, None):
            old.terminate()
            old.wait(DEADLINE_SECONDS)

    def restart(self, machine: str) -> None:
        """Stands in for systemd. The log is on the system disk, and so shares its faults."""
        self.stop(machine)
        command = f'exec plumeria run "$PLUMERIA_CLUSTER" >>{machine}/system/log 2>&1'
        self.services[machine] = start(command, machine)

    def health(self) -> str:
        """Asks on the one machine that no fault touches."""
        return run("plumeria health --json --timeout 5s 2>/dev/null || true", "client2")

    def problems(self) -> list[Problem]:
        return list(json.loads(self.health())["problems"])

    def advice(self) -> list[Problem]:
        return list(json.loads(self.health())["advice"])

    def has_no_margin(self) -> bool:
        margin = json.loads(self.health())["margin"]
        return margin is not None and margin["tolerated_failures"] == 0

    def wait_until_healthy(self) -> None:
        try:
            wait_until("the cluster is healthy", lambda: not self.problems())
        except CheckFailed as error:
            raise CheckFailed(f"{error}: {self.problems()}") from None

    def logs(self) -> dict[str, str]:
        files = [*Path().glob("*/system/log"), *Path().glob("*/system/node/*.log")]
        return {str(file): file.read_text(errors="replace") for file in sorted(files)}

    def release(self) -> None:
        """Frees the processes that wait for a disk or a mount, so that the namespaces can end."""
        disks = [Path(machine, disk) for machine in SERVERS for disk in ("system", "data")]
        commands = [f"fsfreeze --unfreeze {disk}" for disk in disks if disk.is_mount()]
        commands += [f"umount -f -l -c -i {Path.cwd()}/{machine}/mnt" for machine in ALL_CLIENTS]
        for command in commands:
            with contextlib.suppress(CheckFailed):
                run(f"{command} 2>&1")

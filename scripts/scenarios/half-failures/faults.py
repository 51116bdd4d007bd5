"""The table of faults. When one begins, host1 leads all Raft groups."""

import dataclasses
import re
import time
from collections.abc import Callable
from pathlib import Path

from machines import ADDRESSES, THIRD_CLIENT, CheckFailed, Cluster, mount_new_disk, run, wait_until

# A thousandth of 2 Gbit/s.
SLOW_QUEUE = "tbf rate 2mbit burst 16kb latency 200ms"
REPLACE_COMMAND = re.compile("`(plumeria disk replace .*?)`")


@dataclasses.dataclass
class Fault:
    cause: Callable[[Cluster], object]
    # The problem that `health` must report, and a pattern for its summary.
    code: str
    summary: str
    # Words of the printed remedy, and a function that follows it.
    remedy: str
    repair: Callable[[Cluster, str], object]
    is_tolerated: bool = True
    # `health` gives it only as advice, and the cluster stays healthy.
    is_harmless: bool = False
    # In seconds.
    named_within: int = 30


def freeze(flag: str, *disks: str) -> None:
    for disk in disks:
        if not Path(disk).is_mount():
            raise CheckFailed(f"{disk} is not a disk of this test")
        run(f"fsfreeze {flag} {disk}")


def hung(machine: str, disk: str) -> Fault:
    return Fault(
        lambda _: freeze("--freeze", f"{machine}/{disk}"),
        code="disk_stalled",
        summary=f"{machine}/{disk}.* on {machine}",
        remedy="frozen",
        repair=lambda *_: freeze("--unfreeze", f"{machine}/{disk}"),
    )


def hung_during_restart() -> Fault:
    """The hung server is one of the two from which host2 must catch up."""

    def cause(cluster: Cluster) -> None:
        cluster.stop("host2")
        run(refused("raft remove $PLUMERIA_CLUSTER 3", "no majority"), "host1")
        freeze("--freeze", "host3/data")
        cluster.restart("host2")

    return dataclasses.replace(hung("host3", "data"), cause=cause)


def deleted_extents(machine: str) -> Fault:
    def cause(_: Cluster) -> None:
        # Otherwise the server's own scrub could end before `health` looks.
        run("plumeria server rates $PLUMERIA_CLUSTER --scrub 64kB/s", "host1")
        run(f"rm {machine}/data/extents/*")

    def repair(cluster: Cluster, _: str) -> None:
        run("plumeria server rates $PLUMERIA_CLUSTER --scrub 1GB/s", "host1")
        cluster.wait_until_healthy()
        report = run("plumeria server scrub $PLUMERIA_CLUSTER --json", "host1")
        if set(re.findall(r'"repaired_blocks": ?(\d+)', report)) != {"0"}:
            raise CheckFailed(f"the healthy cluster had damaged copies: {report}")

    return Fault(cause, code="damage_unrepaired", summary=machine, remedy="scrub", repair=repair)


def two_hung_disks() -> Fault:
    return Fault(
        lambda _: freeze("--freeze", "host2/data", "host3/data"),
        code="mount_waiting",
        summary="client.* is waiting for (?!a lock holder)",
        remedy="correct the other problems",
        repair=lambda *_: freeze("--unfreeze", "host2/data", "host3/data"),
        is_tolerated=False,
    )


def filled(machine: str, disk: str, code: str) -> Fault:
    filler = f"{machine}/{disk}/lost+found/filler"
    return Fault(
        lambda _: run(f"fallocate -l 9G {filler} 2>&1 || cat /dev/zero 2>&1 >{filler}2 || true"),
        code=code,
        summary=f"{machine}/{disk}",
        remedy="remove other programs' files",
        repair=lambda *_: run(f"rm {filler}*"),
    )


def emptied(machine: str) -> Fault:
    def replace(cluster: Cluster, remedy: str) -> None:
        run(f"umount --lazy {machine}/data")
        mount_new_disk(f"{machine}/data")
        wait_until("the new disk is seen", lambda: "disk_missing" in str(cluster.problems()))
        run(REPLACE_COMMAND.findall(remedy)[0], machine)

    return Fault(
        lambda _: run(f"find {machine}/data -ignore_readdir_race -type f -delete"),
        code="server_restarting",
        summary=f"on {machine} .*{machine}/data",
        remedy="mount an empty one",
        repair=replace,
    )


def emptied_first_coordinator() -> Fault:
    return Fault(
        lambda _: run("find host1/system/node/coordinator -ignore_readdir_race -type f -delete"),
        code="disk_missing",
        summary="coordinator 1",
        remedy="disk replace",
        repair=lambda _, remedy: run(REPLACE_COMMAND.findall(remedy)[0], "host1"),
    )


def filtered(rules: dict[str, str], summary: str, remedy: str) -> Fault:
    """Each machine in `rules` drops the arriving packets that match its rule."""

    def cause(_: Cluster) -> None:
        for machine, rule in rules.items():
            chain = f"chain input {{ type filter hook input priority 0; {rule} drop; }}"
            run(f"nft 'table ip fault {{ {chain}; }}'", machine)

    def repair(*_: object) -> None:
        for machine in rules:
            run("nft delete table ip fault", machine)

    return Fault(cause, code="path_broken", summary=summary, remedy=remedy, repair=repair)


def cut(one: str, other: str, both_ways: bool = True) -> Fault:
    rules = {one: f"ip saddr {ADDRESSES[other]}"}
    if both_ways:
        rules[other] = f"ip saddr {ADDRESSES[one]}"
    return filtered(rules, f"{one}.* to {other}|{other}.* to {one}", "firewalls")


def unplugged(client: str) -> Fault:
    """Nobody else needs the locks of this client's mount, so it must keep its unsaved data."""

    def cause(_: Cluster) -> None:
        run(f"mkdir -p {client}/mnt/own; ls client2/mnt; sync {client}/mnt/own client2/mnt")
        # The other mounts would need this one for their syncs while they use its loans.
        time.sleep(5)
        run(f"echo unsaved > {client}/mnt/own/file; ls {client}/mnt/work")
        run(f"ip link set {client} down")

    def repair(*_: object) -> None:
        run(f"ip link set {client} up; sync {client}/mnt/own/file")
        run("grep unsaved client2/mnt/own/file")

    # A mount counts as silent only after its lease of 30 s.
    return Fault(
        cause,
        code="mount_silent",
        summary=client,
        remedy="network",
        repair=repair,
        is_harmless=True,
        named_within=60,
    )


def loses_large_packets(machine: str) -> Fault:
    def limit_port(mtu: int, segments: int) -> None:
        # With segmentation offload, a packet of any size would pass the port.
        for each in ADDRESSES:
            run(f"ip link set eth0 gso_max_segs {segments}", each)
        run(f"ip link set {machine} mtu {mtu}")

    return Fault(
        lambda _: limit_port(1300, 1),
        code="path_broken",
        summary=f"{machine}.* loses large packets",
        remedy="the same MTU",
        repair=lambda *_: limit_port(1500, 65535),
    )


def slow_link(sender: str, receiver: str) -> Fault:
    def cause(_: Cluster) -> None:
        run("tc qdisc add dev eth0 root handle 1: htb", sender)
        run("tc class add dev eth0 parent 1: classid 1:1 htb rate 2mbit", sender)
        match = f"u32 match ip dst {ADDRESSES[receiver]}"
        run(f"tc filter add dev eth0 parent 1: protocol ip {match} flowid 1:1", sender)
        # Only a link that delays a call is noticed. Syncs of this size go to all servers.
        run(f"dd if=/dev/urandom of={sender}/mnt/work/dd bs=64k count=40 oflag=dsync status=none")

    return Fault(
        cause,
        code="path_broken",
        summary=f"{sender}.* to {receiver}",
        remedy="check the link",
        repair=lambda *_: run("tc qdisc del dev eth0 root", sender),
    )


def slow_port(machine: str) -> Fault:
    def cause(_: Cluster) -> None:
        run(f"tc qdisc add dev {machine} root {SLOW_QUEUE}")
        run(f"tc qdisc add dev eth0 root {SLOW_QUEUE}", machine)

    def repair(cluster: Cluster, _: str) -> None:
        run(f"tc qdisc del dev {machine} root")
        run("tc qdisc del dev eth0 root", machine)
        cluster.restart(machine)

    remedy = f"`systemctl restart plumeria` on {machine}"
    return Fault(cause, code="server_slow", summary=machine, remedy=remedy, repair=repair)


DISK_FAULTS = {
    "hung-data-disk": hung("host3", "data"),
    "hung-during-restart": hung_during_restart(),
    "hung-leader-disk": hung("host1", "system"),
    "hung-follower-disk": hung("host3", "system"),
    "full-leader-disk": filled("host1", "system", code="coordinator_disk_full"),
    "filled-data-disk": filled("host3", "data", code="disk_full"),
    "emptied-data-disk": emptied("host3"),
    "deleted-extents": deleted_extents("host2"),
    "emptied-leader-disk": emptied_first_coordinator(),
    "two-hung-disks": two_hung_disks(),
}
LINK_FAULTS = {
    "server-link": cut("host2", "host3"),
    "leader-link-one-way": cut("host1", "host3", both_ways=False),
    "client-leader-link": cut("client1", "host1"),
    "client-link-one-way": cut("client1", "host3", both_ways=False),
    "leader-mtu": loses_large_packets("host1"),
    "client-mtu": loses_large_packets("client1"),
    "slow-client-link": slow_link("client1", "host3"),
    "slow-server-port": slow_port("host3"),
    "slow-leader-port": slow_port("host1"),
    "unplugged-client": unplugged(THIRD_CLIENT),
}
FAULTS = DISK_FAULTS | LINK_FAULTS


def refused(command: str, reason: str = "has a fault") -> str:
    return f"! plumeria {command} >said 2>&1 && grep -E '{reason}' said || ! cat said"


def maintenance_refused(reason: str = "has a fault") -> str:
    return refused("node maintain host2", f"do not switch.*({reason})")


# Commands that must succeed on host1 during a fault.
SNAPSHOT = 'for verb in create delete; do plumeria snapshot $verb "$PLUMERIA_CLUSTER" s 2>&1; done'
COMMANDS = {
    "full-leader-disk": [maintenance_refused()],
    "hung-follower-disk": [
        maintenance_refused(),
        refused("node revoke host2"),
        refused('raft remove "$PLUMERIA_CLUSTER" 2'),
    ],
    # Until the command has found its own detour, host3 seems down to it.
    "leader-link-one-way": [SNAPSHOT, maintenance_refused("has a fault|no majority")],
}

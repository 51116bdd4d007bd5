"""Measures transfers on links that work, but are slow."""

import collections
import contextlib
import dataclasses
import fcntl
import os
import select
import struct
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from machines import SERVERS, CheckFailed, run, start

MIB = 1 << 20
SLOW_CLIENT, FAST_CLIENT = "client1", "client2"
MIN_SHARE = 0.7
MIN_SHARE_WITH_DELAY = 0.5
MAX_BYTES_PER_USEFUL_BYTE = 1.25
# The processors limit a faster link, so only its bytes are judged.
MAX_JUDGED_MBIT = 200
MAX_BYTES = 512 * MIB
CROWD, SERVER_MBIT = 12, 100
TUNSETIFF, IFF_TAP_NO_PI = 0x400454CA, 0x1002


@dataclasses.dataclass
class Row:
    mbit: int
    streams: int
    is_write: bool
    round_trip_ms: int = 0

    @property
    def name(self) -> str:
        delay = f"-{self.round_trip_ms}ms" if self.round_trip_ms else ""
        return f"{'write' if self.is_write else 'read'}-{self.streams}x-{self.mbit}mbit{delay}"


LINKS = [(4, 0), (10, 0), (50, 0), (200, 0), (1000, 0), (50, 40)]
ROWS = [
    Row(mbit, streams, is_write, round_trip)
    for mbit, round_trip in LINKS
    for is_write in (False, True)
    for streams in (1, 8)
]
NAMES = [*(row.name for row in ROWS), "crowd", "shared-file", "slowing-link"]


def queue_for(mbit: int) -> str:
    return f"tbf rate {mbit}mbit burst {max(32, mbit // 4)}k latency 100ms"


@contextlib.contextmanager
def limited(machines: list[str], mbit: int) -> Iterator[None]:
    """Limits both directions, each with a queue of 0.1 s."""
    ends = [end for machine in machines for end in ((machine, ""), ("eth0", machine))]
    for device, place in ends:
        run(f"tc qdisc add dev {device} root {queue_for(mbit)}", place)
    try:
        yield
    finally:
        for device, place in ends:
            run(f"tc qdisc del dev {device} root", place)


def forward(source: int, target: int, seconds: float, stop: threading.Event) -> None:
    frames: collections.deque[tuple[float, bytes]] = collections.deque()
    while not stop.is_set():
        wait = frames[0][0] - time.monotonic() if frames else 0.1
        if wait <= 0:
            os.write(target, frames.popleft()[1])
        elif select.select([source], [], [], wait)[0]:
            frames.append((time.monotonic() + seconds, os.read(source, 1 << 16)))


@contextlib.contextmanager
def delayed(machine: str, round_trip_ms: int) -> Iterator[None]:
    """Leads a machine's frames through this process, because not every kernel has netem."""
    if not round_trip_ms:
        yield
        return
    taps = [os.open("/dev/net/tun", os.O_RDWR) for _ in range(2)]
    for tap, name in zip(taps, (b"near", b"far"), strict=True):
        fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH", name, IFF_TAP_NO_PI))
    run("ip link add line up type bridge; ip link set near up master line")
    run(f"ip link set far up master switch; ip link set {machine} master line")
    stop, seconds = threading.Event(), round_trip_ms / 2000
    threads = [
        threading.Thread(target=forward, args=(*ends, seconds, stop)) for ends in (taps, taps[::-1])
    ]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()
        for tap in taps:
            os.close(tap)
        run(f"ip link set {machine} master switch; ip link delete line")


@contextlib.contextmanager
def new_mounts(machine: str, count: int) -> Iterator[list[str]]:
    """Mounts that have measured and cached nothing. None may lose its session."""
    paths = [f"{machine}/mnt{number}" for number in range(count)]
    for path in paths:
        options = "--detach -o nofuseblk"
        run(f"mkdir -p {path}; plumeria mount {machine}/system/node {path} {options} 2>&1", machine)
    before = expirations()
    try:
        yield paths
        if expirations() != before:
            raise CheckFailed("a session was lost")
    finally:
        for path in paths:
            run(f"plumeria umount {path} 2>&1", machine)


def expirations() -> int:
    logs = [Path(machine, "system/log").read_text(errors="replace") for machine in SERVERS]
    return sum(log.count("ending the session") for log in logs)


def link_bytes(machine: str, is_sent: bool) -> int:
    """Counts the headers of each segment, which the kernel's queue does and its devices do not."""
    device, place = ("eth0", machine) if is_sent else (machine, "")
    return int(run(f"tc -s qdisc show dev {device} root", place).split("Sent ")[1].split()[0])


def run_together(commands: list[str]) -> list[float]:
    """Returns the seconds that each command took."""
    began, took = time.monotonic(), [0.0] * len(commands)
    running = dict(enumerate(map(start, commands)))
    while running:
        time.sleep(0.02)
        for number, process in list(running.items()):
            if process.poll() is None:
                continue
            if process.returncode:
                raise CheckFailed(f"`{commands[number]}` has failed")
            took[number] = time.monotonic() - began
            del running[number]
    return took


def prepare(total: float, streams: int, is_stored: bool) -> int:
    """Makes the local file `data`, and perhaps a stored copy for each stream. Returns its size."""
    size = max(MIB, int(min(total, MAX_BYTES) / streams) // MIB * MIB)
    run(f"head -c {size} /dev/urandom >data; cd {FAST_CLIENT}/mnt; rm -rf slow; mkdir slow")
    for stream in range(streams * is_stored):
        run(f"cp data {FAST_CLIENT}/mnt/slow/{stream}")
    run(f"plumeria sync {FAST_CLIENT}/mnt 2>&1")
    return size


def transfer(row: Row, seconds: int) -> bool:
    size = prepare(row.mbit * 125_000 * seconds, row.streams, not row.is_write)
    write = "dd if=data of={} bs=1M conv=fsync status=none"
    command = write if row.is_write else "cat {} | cmp - data"
    with (
        new_mounts(SLOW_CLIENT, 1) as (mount,),
        delayed(SLOW_CLIENT, row.round_trip_ms),
        limited([SLOW_CLIENT], row.mbit),
    ):
        files = [f"{mount}/slow/{stream}" for stream in range(row.streams)]
        took = max(run_together([command.format(file) for file in files]))
        ratio = link_bytes(SLOW_CLIENT, row.is_write) / (size * row.streams)
    for stream in range(row.streams * row.is_write):
        run(f"cmp data {FAST_CLIENT}/mnt/slow/{stream}")
    share = size * row.streams / (row.mbit * 125_000 * took)
    print(f"{row.name:22} {share:6.0%} {ratio:6.2f} {took:6.1f} s")
    least = MIN_SHARE_WITH_DELAY if row.round_trip_ms else MIN_SHARE
    return (share >= least or row.mbit > MAX_JUDGED_MBIT) and ratio <= MAX_BYTES_PER_USEFUL_BYTE


def crowd(seconds: int) -> bool:
    """Many mounts read from servers whose links are slow."""
    rate = len(SERVERS) * SERVER_MBIT * 125_000
    size = prepare(rate * seconds, CROWD, is_stored=True)
    with new_mounts(SLOW_CLIENT, CROWD) as mounts, limited(list(SERVERS), SERVER_MBIT):
        took = run_together([f"cat {it}/slow/{n} | cmp - data" for n, it in enumerate(mounts)])
        ratio = sum(link_bytes(server, is_sent=True) for server in SERVERS) / (size * CROWD)
    share = size * CROWD / (rate * max(took))
    print(f"{'crowd':22} {share:6.0%} {ratio:6.2f} {max(took):6.1f} s; first {min(took):.1f} s")
    return share >= MIN_SHARE


def shared_file(seconds: int) -> bool:
    """Another mount reads a file while a slow one writes it."""
    prepare(500_000 * seconds, 1, is_stored=False)
    with new_mounts(SLOW_CLIENT, 1) as (mount,), limited([SLOW_CLIENT], 4):
        writer = start(f"dd if=data of={mount}/slow/0 bs=1M conv=fsync status=none")
        time.sleep(seconds / 4)
        read = f"head -c {MIB} {FAST_CLIENT}/mnt/slow/0 | cmp -n {MIB} - data"
        (took,) = run_together([read])
        has_failed = writer.wait()
    run(f"cmp data {FAST_CLIENT}/mnt/slow/0")
    print(f"{'shared-file':22} {'':13} {took:6.1f} s")
    return not has_failed


def slowing_link(seconds: int) -> bool:
    """A link becomes ten times slower under a mapped writer, and another mount reads the file."""
    prepare(MIB, 1, is_stored=False)
    script = Path(__file__).with_name("mapped_writer.py")
    with new_mounts(SLOW_CLIENT, 1) as (mount,):
        with limited([SLOW_CLIENT], 40):
            writer = start(f"exec {sys.executable} {script} {mount}/slow/0")
            time.sleep(seconds)
            run(f"tc qdisc change dev eth0 root {queue_for(4)}", SLOW_CLIENT)
            (took,) = run_together([f"head -c 1 {FAST_CLIENT}/mnt/slow/0 | grep -qx x"])
            is_writing = writer.poll() is None
            writer.kill()
        writer.wait()
    print(f"{'slowing-link':22} {'':13} {took:6.1f} s")
    return is_writing


def measure(names: list[str], seconds: int) -> None:
    print(f"{'transfer':22} {'share':>6} {'bytes':>6} {'time':>8}")
    rows = {row.name: row for row in ROWS}
    others = {"crowd": crowd, "shared-file": shared_file, "slowing-link": slowing_link}
    missed = [
        name
        for name in names or NAMES
        if not (transfer(rows[name], seconds) if name in rows else others[name](seconds))
    ]
    if missed:
        raise CheckFailed(f"too slow, or too many bytes: {', '.join(missed)}")

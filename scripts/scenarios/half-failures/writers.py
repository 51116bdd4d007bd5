"""Programs that write and sync on each mount, in one shared directory."""

import itertools
import os
import random
import shutil
import threading
import time
from pathlib import Path

from machines import CLIENTS, CheckFailed, wait_until

PAUSE_SECONDS = 0.3
LARGE_BYTES = 1 << 20
SMALL_BYTES = 100


class Writer(threading.Thread):
    """Syncs large records, each in a new file, or small ones in one file."""

    def __init__(self, client: str, size: int, stop: threading.Event) -> None:
        super().__init__(name=f"{client}-{size}", daemon=True)
        self.client, self.size, self.stop = client, size, stop
        self.synced_at: list[float] = []
        self.error: OSError | None = None

    def record(self, number: int) -> bytes:
        return random.Random(f"{self.name} {number}").randbytes(self.size)

    def path(self, client: str, number: int) -> Path:
        return Path(client, "mnt/work", f"{self.name}-{number if self.size == LARGE_BYTES else 0}")

    def run(self) -> None:
        try:
            while not self.stop.is_set():
                with self.path(self.client, len(self.synced_at)).open("ab") as file:
                    while True:
                        file.write(self.record(len(self.synced_at)))
                        file.flush()
                        os.fsync(file.fileno())
                        self.synced_at.append(time.monotonic())
                        if self.stop.wait(PAUSE_SECONDS) or self.size == LARGE_BYTES:
                            break
        except OSError as error:
            self.error = error

    def longest_pause(self, start: float, end: float) -> float:
        times = [start, *(at for at in self.synced_at if start < at < end), end]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def verify(self) -> None:
        """Reads every synced byte through the other mount."""
        (other,) = set(CLIENTS) - {self.client}
        numbers = range(len(self.synced_at))
        for path, records in itertools.groupby(numbers, lambda number: self.path(other, number)):
            if path.read_bytes() != b"".join(map(self.record, records)):
                raise CheckFailed(f"{path} differs from what was synced")


class Writers:
    def __init__(self) -> None:
        Path(CLIENTS[0], "mnt/work").mkdir()
        self.stop = threading.Event()
        sizes = (LARGE_BYTES, SMALL_BYTES)
        self.all = [Writer(client, size, self.stop) for client in CLIENTS for size in sizes]
        for writer in self.all:
            writer.start()

    def check_errors(self) -> None:
        for writer in self.all:
            if writer.error:
                raise CheckFailed(f"a call on {writer.client} has failed: {writer.error}")

    def wait_for_progress(self, records: int) -> None:
        goals = [(writer, len(writer.synced_at) + records) for writer in self.all]
        wait_until(
            "all mounts write",
            lambda: all(writer.error or len(writer.synced_at) >= goal for writer, goal in goals),
        )
        self.check_errors()

    def longest_pause(self, size: int, start: float) -> float:
        now = time.monotonic()
        return max(writer.longest_pause(start, now) for writer in self.all if writer.size == size)

    def finish(self) -> None:
        self.stop.set()
        wait_until("the writers end", lambda: not any(each.is_alive() for each in self.all))
        self.check_errors()
        for writer in self.all:
            writer.verify()
        shutil.rmtree(Path(CLIENTS[0], "mnt/work"))

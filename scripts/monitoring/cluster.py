"""A secured cluster whose servers nothing restarts, with two mounts and a dashboard."""

import contextlib
import json
import os
import random
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or CACHE / "plumeria/target")
PROGRAM = Path(os.environ.get("PLUMERIA_BIN") or TARGET / "release") / "plumeria"
LAUNCHER = Path(__file__).resolve().parents[2] / "cluster"
PASSWORD = "correct horse battery"
TIMEOUT_SECONDS = 120
T = TypeVar("T")


def require(condition: object, message: str) -> None:
    if not condition:
        raise SystemExit(f"monitoring: FAILED: {message}")


def wait_for(what: str, attempt: Callable[[], T | None]) -> T:
    """Returns the first true result of `attempt`."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (result := attempt()):
        require(time.monotonic() < deadline, f"timed out waiting for {what}")
        time.sleep(0.25)
    return result


def run(*command: object, stdin: str = "") -> str:
    words = [str(word) for word in command]
    done = subprocess.run(
        words, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
    )
    require(done.returncode == 0, f"{' '.join(words)}: {done.stdout}{done.stderr}")
    return done.stdout


def launcher(*arguments: object) -> str:
    return run("env", f"CLUSTER_PROGRAM={PROGRAM}", LAUNCHER, *arguments).strip()


class Cluster:
    def __init__(self, root: Path, stack: contextlib.ExitStack) -> None:
        self.root, self.stack, self.node = root, stack, root / "data"
        # An address of its own keeps the fixed ports free.
        self.host = f"127.{random.randint(1, 254)}.{random.randint(1, 254)}.1"
        self.address = f"{self.host}:9470"
        self.certificate = root / "dashboard.pem"
        self.mounts = [root / "a", root / "b"]
        stack.callback(launcher, "abort", root)
        launcher("start-node", root, self.host)
        health = [str(PROGRAM), "health", str(self.node)]
        wait_for("good health", lambda: not subprocess.call(health, stdout=subprocess.DEVNULL))
        for mount in self.mounts:
            mount.mkdir()
            launcher("mount", root, mount)
        self._start_dashboard()

    def _start_dashboard(self) -> None:
        key, password = self.root / "dashboard.key", self.root / "password"
        password.write_text(PASSWORD + "\n")
        subject = ["-subj", "/CN=dashboard", "-addext", f"subjectAltName=IP:{self.host}"]
        files = ["-keyout", key, "-out", self.certificate]
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, *files)
        secrets = ["--tls-cert", self.certificate, "--tls-key", key, "--password-file", password]
        self.spawn("dashboard", PROGRAM, "dashboard", self.node, "--listen", self.address, *secrets)
        log = self.node / "run/dashboard.log"
        wait_for("the dashboard", lambda: f"https://{self.address}/" in log.read_text())

    def plumeria(self, *arguments: object) -> Any:
        return json.loads(run(PROGRAM, "--json", "--timeout=2m", *arguments))

    def spawn(self, name: str, *command: object) -> None:
        launcher("spawn", self.root, name, *command)

    def kill(self, name: str) -> None:
        os.kill(int((self.node / f"run/{name}.pid").read_text()), signal.SIGKILL)

    def share(self, name: str, rounds: int) -> None:
        """Rewrites one file on both mounts in turn, which moves its lock."""
        for mount in self.mounts * rounds:
            with open(mount / name, "w") as file:
                file.write("a line of text\n")

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """Runs a job, and then reads, writes and shares files until the context ends."""
        first, second = self.mounts
        (first / "logs").mkdir()
        self.plumeria("quota", "set", first / "logs", "--bytes", "1GiB", "--inodes", "10")
        self.plumeria("snapshot", "create", self.node, "first")
        self.share("logs/build.log", 10)
        self.share("Cargo.lock", 3)
        self.plumeria("mr", "run", "wordcount", first / "logs/build.log", first / "counts")
        stop = threading.Event()

        def work() -> None:
            while not stop.wait(0.25):
                (first / "data.bin").write_bytes(os.urandom(random.randint(1, 2 << 20)))
                (second / "data.bin").read_bytes()
                self.share("logs/build.log", 2)

        thread = threading.Thread(target=work, daemon=True)
        thread.start()
        try:
            yield
            require(thread.is_alive(), "the load has failed")
        finally:
            stop.set()
            thread.join(TIMEOUT_SECONDS)

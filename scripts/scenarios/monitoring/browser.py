"""Drives headless Chromium through the DevTools protocol, over a pair of pipes."""

import contextlib
import json
import os
import select
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

from cluster import TIMEOUT_SECONDS, require

FLAGS = [
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--no-proxy-server",
    "--hide-scrollbars",
]


class Browser:
    """One tab."""

    def __init__(self, profile: Path, stack: contextlib.ExitStack) -> None:
        program = shutil.which("chromium") or shutil.which("chromium-browser")
        require(program, "no Chromium: apt-get install chromium")
        flags = [*FLAGS, f"--user-data-dir={profile}", *["--no-sandbox"] * (os.geteuid() == 0)]
        # Chromium reads commands from descriptor 3, and writes to descriptor 4.
        shell = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "-"]
        self.process = subprocess.Popen(
            [*shell, str(program), *flags],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            process_group=0,
        )
        stack.callback(self._stop)
        self.events: list[dict[str, Any]] = []
        self._received, self._last_id, self._session = b"", 0, {}
        target = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", flatten=True, **target)

    def _stop(self) -> None:
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def call(self, method: str, **params: Any) -> dict[str, Any]:
        assert self.process.stdin
        self._last_id += 1
        command = {"id": self._last_id, "method": method, "params": params, **self._session}
        self.process.stdin.write(json.dumps(command).encode() + b"\0")
        while (message := self._receive()).get("id") != self._last_id:
            self.events.append(message)
        require("result" in message, f"{method}: {message}")
        return dict(message["result"])

    def _receive(self) -> dict[str, Any]:
        pipe = self.process.stdout
        assert pipe
        while b"\0" not in self._received:
            data = pipe.read(1 << 20) if select.select([pipe], [], [], TIMEOUT_SECONDS)[0] else b""
            require(data, "Chromium does not answer")
            self._received += data
        message, _, self._received = self._received.partition(b"\0")
        return dict(json.loads(message))

    def evaluate(self, expression: str) -> Any:
        reply = self.call("Runtime.evaluate", expression=expression, returnByValue=True)
        require("exceptionDetails" not in reply, f"{expression}: {reply}")
        return reply["result"].get("value")

    def events_of(self, method: str) -> list[Any]:
        return [event["params"] for event in self.events if event.get("method") == method]

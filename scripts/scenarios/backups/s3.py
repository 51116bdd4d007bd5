"""An S3 server on loopback: rclone from conda-forge, or else moto from PyPI."""

import contextlib
import os
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or CACHE / "plumeria/target")
RCLONE = TARGET / "oracles/s3/bin/rclone"
MOTO = TARGET / "oracles/moto/bin/moto_server"
BUCKET, KEY_ID, SECRET = "backups", "test-key", "test-secret"
START_TIMEOUT_SECONDS = 120


def install(server: str | None) -> str:
    """Installs `server`, or whichever is available, and returns its name."""
    if server is None and (RCLONE.exists() or MOTO.exists()):
        return "rclone" if RCLONE.exists() else "moto"
    if server != "moto" and not RCLONE.exists():
        installer = Path(__file__).resolve().parents[2] / "build/conda-install"
        subprocess.run([installer, RCLONE.parents[1], "rclone==1.73.3"], check=False)
    if server != "moto" and RCLONE.exists():
        return "rclone"
    if server == "rclone":
        raise SystemExit("backups: cannot install rclone from conda-forge")
    if not MOTO.exists():
        subprocess.run(["python3", "-m", "venv", "--clear", MOTO.parents[1]], check=True)
        packages = ["moto[s3]==5.2.7", "flask==3.1.3", "flask-cors==6.1.0"]
        pip = [str(MOTO.with_name("pip")), "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "--no-compile", *packages], check=True)
    return "moto"


@contextlib.contextmanager
def closed_port() -> Iterator[int]:
    """A port that refuses connections, and that no other program can take meanwhile."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def variables(port: int) -> dict[str, str]:
    """The settings of a client."""
    return {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": KEY_ID,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "NO_PROXY": "127.0.0.1",
    }


@contextlib.contextmanager
def serve(server: str, directory: Path) -> Iterator[int]:
    """Runs a server with an empty bucket, and yields its port."""
    with closed_port() as port:
        pass
    (directory / BUCKET).mkdir(parents=True)
    if server == "rclone":
        command = [str(RCLONE), "serve", "s3", str(directory), "--config=", "--etag-hash="]
        command += [f"--addr=127.0.0.1:{port}", f"--auth-key={KEY_ID},{SECRET}"]
    else:
        command = [str(MOTO), "--host=127.0.0.1", f"--port={port}"]
    environment = {"HOME": str(directory), "AWS_EC2_METADATA_DISABLED": "true", **variables(port)}
    with open(directory.with_suffix(".log"), "wb") as log:
        process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
    try:
        wait_for_port(port, process)
        if server == "moto":
            request = urllib.request.Request(f"http://127.0.0.1:{port}/{BUCKET}", method="PUT")
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            opener.open(request, timeout=START_TIMEOUT_SECONDS).close()
        yield port
    finally:
        process.kill()
        process.wait()


def wait_for_port(port: int, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + START_TIMEOUT_SECONDS
    while process.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.05)
    raise SystemExit("backups: the S3 server did not start")

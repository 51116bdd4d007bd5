"""Runs the examples of the guide, and backs their cluster up into another cluster's gateway."""

import os
import re
import subprocess

import boto3
import pytest
from harness import HOST, ROOT, free_port, plumeria, scratch


@pytest.fixture(scope="module")
def examples():
    """The directory in which the examples have run, and their output."""
    guide = (ROOT / "docs/guide/s3.md").read_text().replace(":9000", f":{free_port()}")
    blocks = re.findall(r"^```(bash|python)\n(.*?)^```", guide, re.S | re.M)
    assert len(blocks) == 4
    commands = [code if kind == "bash" else f"python <<'END'\n{code}END\n" for kind, code in blocks]
    with scratch() as directory:
        env = os.environ | {"RCLONE_CONFIG": str(directory / "rclone.conf")}
        script = ["bash", "-euo", "pipefail", "-c", "".join(commands)]
        with open(directory / "output", "w") as output:
            subprocess.run(script, cwd=directory, env=env, stdout=output, timeout=300, check=True)
        yield directory, (directory / "output").read_text()


def test_dev_prints_a_working_key(examples):
    directory, output = examples
    command = r"AWS_ACCESS_KEY_ID=(\w+) AWS_SECRET_ACCESS_KEY=(\w+) aws s3 ls --endpoint-url (\S+)"
    key, secret, url = re.search(command, output).groups()
    assert url.startswith(f"http://{HOST}:")
    s3 = boto3.client("s3", endpoint_url=url, aws_access_key_id=key, aws_secret_access_key=secret)
    assert [it["Name"] for it in s3.list_buckets()["Buckets"]] == ["archive", "reports"]
    assert (directory / "data/run/s3.json").stat().st_mode & 0o077 == 0
    assert secret not in (directory / "data/run/dev.log").read_text()


def test_backup_into_another_cluster(examples, cluster, gateway, bucket):
    directory, _ = examples
    (directory / "mnt/large").write_bytes(os.urandom(20 << 20))
    key = cluster.create_key("--user=root", f"--bucket={bucket}")
    env = os.environ | {
        "AWS_ENDPOINT_URL": gateway.url,
        "AWS_ACCESS_KEY_ID": key["access_key_id"],
        "AWS_SECRET_ACCESS_KEY": key["secret_access_key"],
        "PLUMERIA_BACKUP_KEY_FILE": str(directory / "backup.key"),
        "XDG_STATE_HOME": str(directory / "state"),
    }
    repository, restored = f"s3://{bucket}/site", directory / "restored"
    plumeria("backup", "init", repository, env=env)
    plumeria("backup", "create", directory / "data", repository, env=env)
    (directory / "mnt/later").write_text("after the first backup")
    assert plumeria("backup", "create", directory / "data", repository, env=env)["incremental"]
    plumeria("backup", "prune", repository, "--keep-last=1", env=env)
    plumeria("backup", "verify", repository, "--data", env=env)
    restored.mkdir()
    # The other cluster's mount shows the same repository as a directory.
    for source in (repository, cluster.mount / bucket / "site"):
        plumeria("backup", "mount", source, restored, "--detach", env=env)
        subprocess.run(["diff", "-r", directory / "mnt", restored], check=True)
        plumeria("umount", restored)

"""One cluster with two gateways, which most tests share."""

import itertools
import os
import signal

import pytest
from harness import Cluster, Gateway, scratch

# The clients get only the keys and endpoints of these tests, and look for no others.
for name in list(os.environ):
    if name.startswith(("AWS_", "RCLONE_")) or name.lower().endswith("_proxy"):
        del os.environ[name]
os.environ.update(
    AWS_EC2_METADATA_DISABLED="true",
    AWS_CONFIG_FILE=os.devnull,
    AWS_SHARED_CREDENTIALS_FILE=os.devnull,
    AWS_DEFAULT_REGION="us-east-1",
)

# The fixtures then remove their clusters, as after Ctrl-C.
signal.signal(signal.SIGTERM, signal.default_int_handler)

BUCKET_NUMBERS = itertools.count()


@pytest.fixture(scope="session")
def cluster():
    with scratch() as directory:
        yield Cluster(directory)


@pytest.fixture(scope="session")
def gateway(cluster):
    with Gateway(cluster, "--domain=s3.test") as started:
        yield started


@pytest.fixture(scope="session")
def second_gateway(cluster):
    """Runs on the admin's node, which reads the keys itself."""
    with Gateway(cluster, node=cluster.data) as started:
        yield started


@pytest.fixture
def bucket(cluster):
    name = f"bucket-{next(BUCKET_NUMBERS)}"
    (cluster.mount / name).mkdir()
    return name

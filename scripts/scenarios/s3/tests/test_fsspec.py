"""fsspec's tests of a file system, through s3fs."""

import pytest
import s3fs
from fsspec.tests import abstract


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, cluster, gateway):
        key, secret = cluster.key["access_key_id"], cluster.key["secret_access_key"]
        return s3fs.S3FileSystem(key=key, secret=secret, endpoint_url=gateway.url)

    @pytest.fixture
    def fs_path(self, bucket):
        return bucket

    @pytest.fixture
    def supports_empty_directories(self):
        return False


class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    def test_open_exclusive(self, fs, fs_target):
        """fsspec expects the error from `open`, but s3fs sends no request before `close`."""
        fs.pipe_file(fs_target, b"data")
        with pytest.raises(FileExistsError), fs.open(fs_target, "xb") as file:
            file.write(b"other")
        assert fs.cat_file(fs_target) == b"data"

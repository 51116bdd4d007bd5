"""Every operation that botocore knows either works, or is refused and changes nothing."""

import os

import botocore.session
import pytest
from botocore.utils import ArgumentGenerator
from harness import error_code

MODEL = botocore.session.get_session().get_service_model("s3")
IMPLEMENTED = {
    *("CreateBucket", "DeleteBucket", "GetBucketLocation", "GetBucketVersioning", "HeadBucket"),
    *("ListBuckets", "ListObjects", "ListObjectsV2", "ListObjectVersions"),
    *("CopyObject", "DeleteObject", "DeleteObjects", "PutObject", "RenameObject"),
    *("GetObject", "GetObjectAttributes", "GetObjectTagging", "HeadObject"),
    *("AbortMultipartUpload", "CompleteMultipartUpload", "CreateMultipartUpload"),
    *("ListMultipartUploads", "ListParts", "UploadPart", "UploadPartCopy"),
}


def state(*directories):
    """Any change of a file or of a directory's entries gives a new ctime."""
    paths = [path for top in directories for path in (top, *top.rglob("*"))]
    return {path: (path.stat().st_ino, path.stat().st_ctime_ns) for path in paths}


@pytest.fixture(scope="module")
def s3(gateway):
    return gateway.client(parameter_validation=False, inject_host_prefix=False)


@pytest.mark.parametrize("name", sorted(set(MODEL.operation_names) - IMPLEMENTED))
def test_missing_operation_changes_nothing(cluster, s3, bucket, name):
    full, empty = cluster.mount / bucket, cluster.mount / f"{bucket}-empty"
    (full / "Key").write_text("precious")
    empty.mkdir()
    before, shape = state(full, empty), MODEL.operation_model(name).input_shape
    sample = ArgumentGenerator(use_member_names=True).generate_skeleton(shape)
    # The sample of a body is `None`.
    parameters = {it: b"x" if sample[it] is None else sample[it] for it in shape.required_members}
    for target in (full, empty):
        parameters |= {"Bucket": target.name} if "Bucket" in parameters else {}
        call = getattr(s3, botocore.xform_name(name))
        assert error_code(call, **parameters) == "NotImplemented"
    assert state(full, empty) == before


def test_rename_and_attributes(cluster, s3, bucket):
    etag = s3.put_object(Bucket=bucket, Key="a/ b", Body=b"42")["ETag"]
    s3.rename_object(Bucket=bucket, Key="c", RenameSource="a/%20b", DestinationIfNoneMatch="*")
    assert os.listdir(cluster.mount / bucket) == ["c"]
    wanted = ["ETag", "ObjectSize", "Checksum"]
    got = s3.get_object_attributes(Bucket=bucket, Key="c", ObjectAttributes=wanted)
    assert (got["ETag"], got["ObjectSize"]) == (etag.strip('"'), 2)
    assert got["Checksum"]["ChecksumCRC32"] == "MiSwiA=="

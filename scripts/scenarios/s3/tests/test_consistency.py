"""Several gateways and a mount on one tree, with kills and outages."""

import os
from concurrent.futures import ThreadPoolExecutor

from harness import Gateway, error_code, eventually, plumeria, stopped

WRITERS = 6
LOST_RACE = {"PreconditionFailed", "ConditionalRequestConflict"}


def race(gateways, work):
    """Runs `work(client, number)` in several threads, on alternating gateways."""
    clients = [gateways[number % 2].client() for number in range(WRITERS)]
    with ThreadPoolExecutor(WRITERS) as threads:
        return list(threads.map(work, clients, range(WRITERS)))


def test_one_creator_wins(cluster, gateway, second_gateway, bucket):
    def create(s3, number):
        put = {"Bucket": bucket, "Body": str(number), "IfNoneMatch": "*"}
        return [error_code(s3.put_object, Key=f"{name}/lock", **put) for name in range(15)]

    for name, codes in enumerate(zip(*race([gateway, second_gateway], create), strict=True)):
        assert codes.count(None) == 1 and set(codes) - {None} <= LOST_RACE, codes
        assert (cluster.mount / bucket / f"{name}/lock").read_text() == str(codes.index(None))


def test_no_increment_is_lost(cluster, gateway, second_gateway, bucket):
    counter = {"Bucket": bucket, "Key": "counter"}
    (cluster.mount / bucket / "counter").write_text("0")

    def increment(s3, _):
        done = 0
        while done < 5:
            old = s3.get_object(**counter)
            new = str(int(old["Body"].read()) + 1)
            code = error_code(s3.put_object, Body=new, IfMatch=old["ETag"], **counter)
            assert code is None or code in LOST_RACE, code
            done += code is None

    race([gateway, second_gateway], increment)
    assert (cluster.mount / bucket / "counter").read_text() == str(5 * WRITERS)


def test_write_of_a_mount_is_served_at_once(cluster, gateway, bucket):
    s3 = gateway.client()
    etags = {s3.put_object(Bucket=bucket, Key="a", Body=b"x")["ETag"]}
    with open(cluster.mount / bucket / "a", "r+b", buffering=0) as file:
        for number in range(10):
            os.pwrite(file.fileno(), b"%d" % number, 0)
            served = s3.get_object(Bucket=bucket, Key="a")
            assert served["Body"].read() == b"%d" % number
            etags.add(served["ETag"])
    assert len(etags) == 11


def test_killed_gateway_leaves_no_partial_object(cluster, gateway, bucket):
    directory, part = cluster.mount / bucket, os.urandom(5 << 20)
    with Gateway(cluster) as victim:
        s3, parts = victim.client(), {"Bucket": bucket, "Key": "parts"}
        parts["UploadId"] = s3.create_multipart_upload(**parts)["UploadId"]
        first = s3.upload_part(PartNumber=1, Body=part, **parts)["ETag"]
        uploads = [victim.start_upload(bucket, name, 64 << 20) for name in ("old", "sub/new")]
        for upload in uploads:
            upload.sendall(bytes(16 << 20))
        # This commits the journal, with whatever the unfinished uploads have put into it.
        s3.put_object(Bucket=bucket, Key="old", Body=b"acknowledged")
        victim.kill()
        victim.start()
        assert (directory / "old").read_bytes() == b"acknowledged"
        listed = victim.client().list_objects_v2(Bucket=bucket)["Contents"]
        assert [it["Key"] for it in listed] == ["old"]
        assert [name for name in os.listdir(directory) if not name.startswith(".")] == ["old"]
        for upload in uploads:
            upload.close()

    s3 = gateway.client()
    second = s3.upload_part(PartNumber=2, Body=b"end", **parts)["ETag"]
    etags = [{"PartNumber": 1, "ETag": first}, {"PartNumber": 2, "ETag": second}]
    s3.complete_multipart_upload(MultipartUpload={"Parts": etags}, **parts)
    assert (directory / "parts").read_bytes() == part + b"end"
    assert plumeria("fsck", cluster.data)["clean"]


def test_stop_finishes_an_upload(cluster, bucket):
    with Gateway(cluster) as gateway, gateway.start_upload(bucket, "a", 2) as upload:
        upload.sendall(b"1")
        gateway.process.terminate()
        eventually(lambda: not gateway.is_ready())
        upload.sendall(b"2")
        assert upload.recv(1000).startswith(b"HTTP/1.1 200")
    assert (cluster.mount / bucket / "a").read_text() == "12"
    assert gateway.url not in str(plumeria("status", cluster.data))


def test_requests_wait_through_an_outage(cluster, gateway, bucket):
    s3 = gateway.client()
    with ThreadPoolExecutor() as threads, gateway.start_upload(bucket, "before", 1) as upload:
        with stopped(cluster.pid("coordinator-1")):
            eventually(lambda: not gateway.is_ready())
            during = threads.submit(s3.put_object, Bucket=bucket, Key="during", Body=b"2")
            # The mount's lease ends at about the same time as the gateway's.
            eventually(lambda: b"waiting" in os.getxattr(cluster.mount, "system.plumeria.state"))
            upload.sendall(b"1")
            assert not during.done()
        during.result()
        assert upload.recv(1000).startswith(b"HTTP/1.1 200")
    assert sorted(os.listdir(cluster.mount / bucket)) == ["before", "during"]
    eventually(gateway.is_ready)


def test_gateway_continues_after_a_lost_session(cluster, gateway, bucket):
    s3 = gateway.client(retries={"total_max_attempts": 10, "mode": "standard"})
    s3.put_object(Bucket=bucket, Key="a", Body=b"old")
    with stopped(gateway.process.pid):
        (cluster.mount / bucket / "a").write_text("new")
    assert s3.get_object(Bucket=bucket, Key="a")["Body"].read() == b"new"
    s3.put_object(Bucket=bucket, Key="b", Body=b"1")
    assert (cluster.mount / bucket / "b").read_text() == "1"

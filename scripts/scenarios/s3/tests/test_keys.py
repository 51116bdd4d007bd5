"""Access keys, and the role s3."""

import os
import time

from harness import Gateway, error_code, eventually, fetch, plumeria

# What the guide promises.
REVOCATION_SECONDS = 2


def test_key_acts_as_its_user_and_groups(cluster, gateway, bucket):
    directory = cluster.mount / bucket
    os.chown(directory, 0, 27)
    directory.chmod(0o770)
    member = gateway.client(cluster.create_key("--user=1000:100:27"))
    member.put_object(Bucket=bucket, Key="a", Body=b"1")
    created = (directory / "a").stat()
    assert (created.st_uid, created.st_gid, created.st_mode & 0o777) == (1000, 100, 0o644)
    other = gateway.client(cluster.create_key("--user=1000:100"))
    assert error_code(other.get_object, Bucket=bucket, Key="a") == "AccessDenied"


def test_key_is_limited_to_buckets_and_to_reading(cluster, gateway, bucket):
    (cluster.mount / bucket / "a").write_text("1")
    (cluster.mount / "elsewhere").mkdir()
    s3 = gateway.client(cluster.create_key("--user=root", f"--bucket={bucket}", "--read-only"))
    assert s3.get_object(Bucket=bucket, Key="a")["Body"].read() == b"1"
    assert error_code(s3.delete_object, Bucket=bucket, Key="a") == "AccessDenied"
    assert error_code(s3.list_objects_v2, Bucket="elsewhere") == "AccessDenied"
    assert [it["Name"] for it in s3.list_buckets()["Buckets"]] == [bucket]


def test_revocation_reaches_every_gateway(cluster, gateway, second_gateway, bucket):
    key = cluster.create_key("--user=root", "--name=leaked")
    clients = [it.client(key) for it in (gateway, second_gateway)]
    url = clients[0].generate_presigned_url("list_objects_v2", {"Bucket": bucket})
    assert [error_code(it.list_buckets) for it in clients] == [None, None]
    assert fetch(url)[0] == 200
    listed = plumeria("s3", "key", "ls", cluster.data)
    assert "leaked" in str(listed) and key["secret_access_key"] not in str(listed)

    plumeria("s3", "key", "revoke", cluster.data, key["access_key_id"])
    time.sleep(REVOCATION_SECONDS)
    assert [error_code(it.list_buckets) for it in clients] == ["InvalidAccessKeyId"] * 2
    assert fetch(url)[0] == 403
    plumeria("s3", "key", "revoke", cluster.data, key["access_key_id"], exit_code=1)


def test_key_belongs_to_one_volume(cluster, gateway):
    plumeria("volume", "create", cluster.data, "tenant")
    old = cluster.create_key("--user=root", "--volume=tenant")
    assert error_code(gateway.client(old).list_buckets) == "InvalidAccessKeyId"
    plumeria("volume", "delete", cluster.data, "tenant")
    plumeria("volume", "clone", cluster.data, "main", "tenant")
    with Gateway(cluster, "--volume=tenant", node=cluster.data) as clone:
        for key in (old, cluster.key):
            assert error_code(clone.client(key).list_buckets) == "InvalidAccessKeyId"
        clone.client(cluster.create_key("--user=root", "--volume=tenant")).list_buckets()
    plumeria("volume", "delete", cluster.data, "tenant", "--with-snapshots")


def test_other_roles_get_no_secret(cluster):
    node, path = cluster.join("mount"), f"/cluster/s3-keys/main/{cluster.key['access_key_id']}"
    refused = plumeria("s3", "serve", node, "--listen=127.0.0.1:0", exit_code=1)
    assert "role s3" in refused["error"]
    for other in (node, cluster.node):
        assert "may not read" in plumeria("registry", "get", other, path, exit_code=1)["error"]
        plumeria("s3", "key", "create", other, "--user=root", exit_code=1)


def test_health_reports_a_withdrawn_role(cluster, gateway):
    nodes = plumeria("node", "ls", cluster.data)["nodes"]
    path = next(f"/cluster/s3-nodes/{it['node']}" for it in nodes if "s3" in it["grants"])

    def health():
        return plumeria("status", cluster.data)["health"]["summary"]

    plumeria("registry", "delete", cluster.data, path)
    try:
        eventually(lambda: f"{gateway.url} cannot serve" in health())
        assert not gateway.is_ready()
        eventually(lambda: error_code(gateway.client().list_buckets) == "ServiceUnavailable")
    finally:
        plumeria("registry", "create", cluster.data, path, "true")
    eventually(gateway.is_ready)
    status = plumeria("status", cluster.data)
    assert any(it["place"].endswith(gateway.url) for it in status["s3_gateways"])
    assert len(status["mounts"]) == 1

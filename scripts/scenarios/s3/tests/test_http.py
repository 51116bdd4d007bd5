"""Signatures, addresses, TLS and the limits on connections."""

import os
import socket
import ssl
import subprocess

import pytest
from botocore.exceptions import ClientError
from harness import HOST, TIMEOUT_SECONDS, Gateway, error_code, eventually, fetch, plumeria


def connect(gateway):
    return socket.create_connection((HOST, gateway.port), TIMEOUT_SECONDS)


def read_to_end(connection):
    with connection, connection.makefile("rb") as stream:
        return stream.read()


def test_only_signature_version_4_is_accepted(cluster, gateway, bucket):
    assert fetch(f"{gateway.url}/{bucket}")[0] == 403
    old = gateway.client(signature_version="s3")
    assert error_code(old.list_buckets) == "InvalidRequest"
    assert fetch(old.generate_presigned_url("list_objects", {"Bucket": bucket}))[0] == 400
    wrong = gateway.client(cluster.key | {"secret_access_key": "wrong"})
    assert error_code(wrong.list_buckets) == "SignatureDoesNotMatch"


def test_presigned_url_allows_only_what_was_signed(cluster, gateway, bucket):
    (cluster.mount / bucket / "secret").write_text("secret")
    sign, target = gateway.client().generate_presigned_url, {"Bucket": bucket, "Key": "upload"}
    url = sign("put_object", target, ExpiresIn=7 * 86400)
    copy = {"x-amz-copy-source": f"{bucket}/secret"}
    assert fetch(url, method="PUT", headers=copy)[0] == 403
    assert fetch(url, method="PUT", data=b"mine")[0] == 200
    assert (cluster.mount / bucket / "upload").read_text() == "mine"
    assert fetch(sign("get_object", target, ExpiresIn=7 * 86400 + 1))[0] == 400


def test_refusal_reaches_a_client_that_is_still_sending(gateway, bucket):
    assert fetch(f"{gateway.url}/{bucket}/a", method="PUT", data=bytes(16 << 20))[0] == 403


def test_host_style_address(cluster, gateway, bucket, monkeypatch):
    (cluster.mount / bucket / "a").write_text("1")
    monkeypatch.setattr(gateway, "url", f"http://s3.test:{gateway.port}")
    s3 = gateway.client(s3={"addressing_style": "virtual"})
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "a"})
    host = f"{bucket}.s3.test:{gateway.port}"
    assert url.startswith(f"http://{host}/a?")
    assert fetch(url.replace(host, f"{HOST}:{gateway.port}"), headers={"Host": host}) == (200, b"1")


def test_large_headers_are_refused(gateway):
    assert fetch(gateway.url, headers={"Large": "a" * (33 << 10)})[0] == 431


def test_idle_and_slow_clients_are_closed(cluster, bucket):
    (cluster.mount / bucket / "large").write_bytes(bytes(24 << 20))
    with Gateway(cluster, "--client-timeout=2s") as gateway:
        target = {"Bucket": bucket, "Key": "large"}
        path = gateway.client().generate_presigned_url("get_object", target)[len(gateway.url) :]
        request = f"GET {path} HTTP/1.1\r\nHost: {HOST}:{gateway.port}\r\n\r\n"
        download = connect(gateway)
        download.sendall(request.encode())
        stalled, idle = (gateway.start_upload(bucket, name, 2) for name in ("stalled", "idle"))
        stalled.sendall(b"1")
        idle.sendall(b"12")
        assert read_to_end(stalled).startswith(b"HTTP/1.1 400")
        assert read_to_end(idle).startswith(b"HTTP/1.1 200")
        eventually(lambda: gateway.metric("plumeria_s3_connections") == 0)
        assert 0 < len(read_to_end(download)) < 24 << 20
    assert sorted(os.listdir(cluster.mount / bucket)) == ["idle", "large"]


def test_connections_without_a_key_displace_no_upload(cluster, bucket):
    with Gateway(cluster, "--max-connections=2") as gateway:
        uploads = [gateway.start_upload(bucket, name, 1) for name in "ab"]
        silent = [connect(gateway) for _ in range(6)]
        assert error_code(gateway.client().list_buckets) == "SlowDown"
        assert read_to_end(silent[0]) == b""
        for upload in uploads:
            upload.sendall(b"1")
            assert upload.recv(1000).startswith(b"HTTP/1.1 200")
        for connection in uploads + silent:
            connection.close()
        eventually(lambda: error_code(gateway.client().list_buckets) is None)


def test_idle_connections_shut_out_nobody(cluster):
    with Gateway(cluster, "--max-connections=2") as gateway:
        # Each client keeps its connection.
        clients = [gateway.client() for _ in range(4)]
        assert [error_code(client.list_buckets) for client in clients] == [None] * 4
        eventually(lambda: gateway.metric("plumeria_s3_connections") == 2)


def test_refusal_explains_a_wrong_secret(cluster, gateway):
    wrong = gateway.client(cluster.key | {"secret_access_key": "wrong"})
    with pytest.raises(ClientError, match="Check the secret key") as refusal:
        wrong.list_buckets()
    assert refusal.value.response["ResponseMetadata"]["RequestId"]


def make_certificate(directory, name):
    chain, key = directory / f"{name}.pem", directory / f"{name}.key"
    command = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-subj", f"/CN={name}"]
    command += ["-pkeyopt", "ec_paramgen_curve:P-256", "-addext", f"subjectAltName=IP:{HOST}"]
    subprocess.run([*command, "-out", chain, "-keyout", key], capture_output=True, check=True)
    return chain, key


def test_other_machines_need_tls(cluster):
    serve = ("s3", "serve", cluster.node, "--listen=0.0.0.0:0", "--exposure=insecure")
    assert "--tls-cert" in plumeria(*serve, exit_code=2)["error"]


def test_tls_with_a_renewed_certificate(cluster, bucket, tmp_path):
    (chain, key), (new_chain, new_key) = (make_certificate(tmp_path, it) for it in ("old", "new"))
    with Gateway(cluster, f"--tls-cert={chain}", f"--tls-key={key}") as gateway:
        # Over TLS, boto3 sends unsigned chunks, and the checksum in a trailer.
        s3, data = gateway.client(verify=str(chain)), os.urandom(3 << 20)
        s3.put_object(Bucket=bucket, Key="a", Body=data, ChecksumAlgorithm="CRC32")
        assert s3.get_object(Bucket=bucket, Key="a")["Body"].read() == data
        assert gateway.metric('plumeria_s3_responses_total{class="2xx"}') == 2

        old, log = chain.read_text(), cluster.data / f"run/s3-{gateway.port}.log"
        key.write_bytes(new_key.read_bytes())
        eventually(lambda: "keeps its previous certificate" in log.read_text())
        assert ssl.get_server_certificate((HOST, gateway.port)) == old
        chain.write_bytes(new_chain.read_bytes())
        eventually(lambda: ssl.get_server_certificate((HOST, gateway.port)) != old)
        gateway.client(verify=str(new_chain)).list_buckets()

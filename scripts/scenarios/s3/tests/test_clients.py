"""Other clients than Amazon's, with their default settings."""

import http.server
import os
import queue
import signal
import subprocess
import threading

import minio
import minio.deleteobjects
import pyarrow as pa
import pyarrow.dataset
import pyarrow.fs
from harness import HOST, TIMEOUT_SECONDS, Gateway

PAGE = """<script>
(async () => {
    const put = await fetch("%s", {method: "PUT", body: "from a browser"});
    const got = await fetch("%s");
    return `${await got.text()} ${put.headers.get("etag") === got.headers.get("etag")}`;
})().catch(String).then(body => fetch("/", {method: "POST", body}));
</script>"""


def test_s3cmd_and_rclone_notice_a_rewrite_of_the_same_size(cluster, gateway, bucket, tmp_path):
    key, secret = cluster.key["access_key_id"], cluster.key["secret_access_key"]
    host = f"{HOST}:{gateway.port}"
    s3cmd = ["s3cmd", f"--config={os.devnull}", "--no-ssl", f"--host={host}"]
    s3cmd += [f"--host-bucket={host}", f"--access_key={key}", f"--secret_key={secret}"]
    remote = f":s3,provider=Other,endpoint='{gateway.url}',access_key_id={key}"
    rclone = ["rclone", "sync", "--checksum", f"{remote},secret_access_key={secret}:{bucket}"]
    assert bucket in subprocess.check_output([*s3cmd, "ls"], text=True)
    for total in "42", "43":
        (cluster.mount / bucket / "total").write_text(total)
        (cluster.mount / bucket / "Icon\r").write_text(total)
        subprocess.check_call([*s3cmd, "sync", f"s3://{bucket}/", f"{tmp_path}/s3cmd/"])
        subprocess.check_call([*rclone, tmp_path / "rclone"])
        assert [path.read_text() for path in tmp_path.glob("*/*")] == [total] * 4


def test_minio_deletes_an_emoji(cluster, gateway, bucket):
    key, secret = cluster.key["access_key_id"], cluster.key["secret_access_key"]
    client = minio.Minio(f"{HOST}:{gateway.port}", access_key=key, secret_key=secret, secure=False)
    (cluster.mount / bucket / "\U0001f600").touch()
    names = [it.object_name for it in client.list_objects(bucket)]
    assert not list(client.remove_objects(bucket, map(minio.deleteobjects.DeleteObject, names)))
    assert not os.listdir(cluster.mount / bucket)


def test_pyarrow_writes_below_a_directory_of_root(cluster, gateway, bucket):
    home, key = cluster.mount / bucket / "home/user", cluster.create_key("--user=1000:1000")
    home.mkdir(parents=True)
    os.chown(home, 1000, 1000)
    files = pa.fs.S3FileSystem(
        endpoint_override=gateway.url,
        access_key=key["access_key_id"],
        secret_key=key["secret_access_key"],
        region="us-east-1",
    )
    table = pa.table({"n": [1]})
    pa.dataset.write_dataset(table, f"{bucket}/home/user/table", format="parquet", filesystem=files)
    assert pa.dataset.dataset(home / "table").to_table() == table


class Site(http.server.BaseHTTPRequestHandler):
    """Serves `server.page`, and puts what that posts into `server.results`."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(self.server.page.encode())

    def do_POST(self):
        self.server.results.put(self.rfile.read(int(self.headers["Content-Length"])).decode())


def browse(site, gateway, bucket, profile):
    sign, target = gateway.client().generate_presigned_url, {"Bucket": bucket, "Key": "a"}
    site.page = PAGE % (sign("put_object", target), sign("get_object", target))
    site.results = queue.Queue()
    command = ["chromium", "--headless", "--disable-gpu", "--disable-quic", "--no-first-run"]
    command += ["--disable-background-networking", "--disable-component-update", "--disable-sync"]
    command += [f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {HOST}"]
    command += [f"--user-data-dir={profile}"]
    command += ["--no-sandbox"] if os.geteuid() == 0 else []
    command += [f"http://{HOST}:{site.server_port}/"]
    with subprocess.Popen(command, start_new_session=True) as browser:
        try:
            return site.results.get(timeout=TIMEOUT_SECONDS)
        finally:
            os.killpg(browser.pid, signal.SIGKILL)


def test_browser_needs_an_allowed_origin(cluster, gateway, bucket, tmp_path):
    with http.server.ThreadingHTTPServer((HOST, 0), Site) as site:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        assert "Failed to fetch" in browse(site, gateway, bucket, tmp_path / "refused")
        assert not os.listdir(cluster.mount / bucket)
        with Gateway(cluster, f"--allow-origin=http://{HOST}:{site.server_port}") as allowing:
            assert browse(site, allowing, bucket, tmp_path / "allowed") == "from a browser true"
        site.shutdown()

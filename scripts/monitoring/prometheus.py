"""Runs Debian's Prometheus against the cluster, with the configuration from the guide."""

import base64
import json
import re
import shutil
import ssl
import subprocess
import tempfile
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

from cluster import PASSWORD, TARGET, Cluster, require, run, wait_for

HERE = Path(__file__).resolve().parent
RULES = HERE.parents[2] / "packaging/prometheus/alerts.yml"
GUIDE = HERE.parents[2] / "docs/guide/monitoring.md"
UNPACKED = TARGET / "tools/prometheus"
PROMTOOL = UNPACKED / "usr/bin/promtool"


def install() -> None:
    """Unpacks the package, because installing it would start a service."""
    if PROMTOOL.exists():
        return
    with tempfile.TemporaryDirectory() as scratch:
        # Debian 13 has promtool in a package of its own.
        pattern = ["apt-get", "download", "-qq", "?name(^prometheus$)", "?name(^promtool$)"]
        if subprocess.call(pattern, cwd=scratch) or not any(Path(scratch).iterdir()):
            subprocess.check_call(["apt-get", "update", "-qq"])
            subprocess.check_call(pattern, cwd=scratch)
        for package in Path(scratch).glob("*.deb"):
            run("dpkg-deb", "--extract", package, f"{scratch}/root")
        shutil.copytree(f"{scratch}/root/usr/bin", UNPACKED / "usr/bin", dirs_exist_ok=True)


def check_rules() -> None:
    tests = HERE / "alerts-test.yml"
    run(PROMTOOL, "check", "rules", RULES)
    run(PROMTOOL, "test", "rules", tests)
    rules, reference = RULES.read_text(), (GUIDE.parents[1] / "reference/metrics.md").read_text()
    for alert in re.findall(r"alert: (\w+)", rules):
        require(alert in tests.read_text(), f"{alert} has no test")
    for metric in re.findall(r"plumeria_\w+", rules):
        require(f"`{metric.removesuffix('_bucket')}`" in reference, f"{metric} does not exist")


def fetch(url: str, context: ssl.SSLContext | None = None) -> str:
    credentials = base64.b64encode(f"test:{PASSWORD}".encode()).decode()
    headers = {"Authorization": f"Basic {credentials}"} if context else {}
    direct = urllib.request.ProxyHandler({})
    opener = urllib.request.build_opener(direct, urllib.request.HTTPSHandler(context=context))
    with opener.open(urllib.request.Request(url, headers=headers), timeout=30) as response:
        return str(response.read().decode())


class Prometheus:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.address = cluster, f"{cluster.host}:9090"
        config = re.findall(r"```yaml\n(.*?)```", GUIDE.read_text(), re.S)[-1]
        for example, actual in [
            ("monitor.example:9470", cluster.address),
            ("/usr/share/plumeria/alerts.yml", RULES),
            ("/etc/prometheus/plumeria-password", cluster.root / "password"),
            ("/etc/prometheus/plumeria-ca.pem", cluster.certificate),
        ]:
            require(example in config, f"the guide's configuration lacks {example}")
            config = config.replace(example, str(actual))
        file = cluster.root / "prometheus.yml"
        intervals = "{scrape_interval: 5s, scrape_timeout: 5s, evaluation_interval: 2s}"
        file.write_text(f"global: {intervals}\n{config}")
        run(PROMTOOL, "check", "config", file)
        cluster.spawn(
            "prometheus",
            UNPACKED / "usr/bin/prometheus",
            f"--config.file={file}",
            f"--storage.tsdb.path={cluster.root}/tsdb",
            f"--web.listen-address={self.address}",
        )

    def query(self, expression: str) -> list[Any]:
        url = f"http://{self.address}/api/v1/query?query={urllib.parse.quote(expression)}"
        try:
            return list(json.loads(fetch(url))["data"]["result"])
        except OSError:
            return []

    def check_targets(self) -> None:
        """Prometheus finds and scrapes every role, and promtool accepts what they export."""
        expected = ["block"] * 3 + ["cluster", "coordinator", "mount", "mount", "worker"]

        def roles(expression: str) -> list[str]:
            return sorted(series["metric"]["role"] for series in self.query(expression))

        wait_for(f"the targets {expected}", lambda: roles("up == 1") == expected)
        valid = "plumeria_certificate_expiry_timestamp_seconds > time()"
        wait_for("seven certificates", lambda: len(roles(valid)) == 7)
        base = f"https://{self.cluster.address}"
        context = ssl.create_default_context(cafile=self.cluster.certificate)
        for target in json.loads(fetch(f"{base}/targets", context)):
            metrics = fetch(base + target["labels"]["__metrics_path__"], context)
            run(PROMTOOL, "check", "metrics", stdin=metrics)
        quiet = 'absent(ALERTS{alertname="PlumeriaBlockServerDown", alertstate="firing"})'
        require(self.query(quiet), "an alert fires although all servers run")

    def await_alert(self, name: str, node: str) -> None:
        firing = f'ALERTS{{alertname="{name}", alertstate="firing", node="{node}"}}'
        wait_for(firing, lambda: self.query(firing))

"""Checks the monitoring of a secured cluster with Debian's Prometheus and headless Chromium.

Runs a cluster with two mounts under load, scrapes it through the dashboard over HTTPS, looks at
the dashboard as a laptop and a phone do, kills a block server, and waits for the alert.
"""

import argparse
import contextlib
import os
from pathlib import Path

import dashboard
import prometheus
from cluster import TARGET, Cluster, launcher


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/scenarios/monitoring", description=__doc__)
    parser.add_argument("--install", action="store_true", help="only unpack Prometheus")
    parser.add_argument("--dir", type=Path, help="an empty directory for the cluster and mounts")
    parser.add_argument("--screenshots", type=Path, default=TARGET / "screenshots")
    parser.add_argument("--samples", type=int, default=4, help="samples in the screenshots' charts")
    options = parser.parse_args()
    prometheus.install()
    if options.install:
        return
    prometheus.check_rules()
    options.screenshots.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        temporary = Path(launcher("new", "monitoring"))
        stack.callback(launcher, "remove", temporary)
        # The worker's tasks run as another user.
        os.chmod(temporary, 0o755)
        cluster = Cluster((options.dir or temporary).resolve(), stack)
        server = prometheus.Prometheus(cluster)
        page = dashboard.Page(cluster, options.screenshots)
        with cluster.load():
            page.check_live_charts(options.samples)
            page.check_layouts()
        page.check_hostile_names()
        page.check_job_page()
        server.check_targets()
        cluster.kill("block-103")
        page.check_degraded()
        server.await_alert("PlumeriaBlockServerDown", node="103")
        page.check_offline()
    print(f"monitoring: passed; screenshots are in {options.screenshots}")


main()

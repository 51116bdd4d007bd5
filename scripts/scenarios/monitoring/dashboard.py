"""Checks the dashboard in a browser."""

import base64
from pathlib import Path

from browser import Browser
from cluster import PASSWORD, Cluster, require, wait_for

HOSTILE_NAME = "<img src=x onerror=document.title='owned'>&amp;"
SCREENS = {"laptop": 1280, "phone": 375}


class Page:
    def __init__(self, cluster: Cluster, screenshots: Path) -> None:
        self.cluster, self.screenshots = cluster, screenshots
        self.url = f"https://{cluster.address}/"
        self.browser = Browser(cluster.root / "browser", cluster.stack)
        for domain in ("Page", "Network", "Runtime", "Log"):
            self.browser.call(f"{domain}.enable")
        self.browser.call("Security.setIgnoreCertificateErrors", ignore=True)
        credentials = base64.b64encode(f"anyone:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {credentials}"}
        self.browser.call("Network.setExtraHTTPHeaders", headers=headers)
        self.open()

    def open(self) -> None:
        self.browser.call("Page.navigate", url=self.url)
        self.await_text("#servers", "rack-3")

    def await_text(self, selector: str, text: str) -> None:
        script = f"document.querySelector('{selector}')?.textContent ?? ''"
        wait_for(f"{text!r} in {selector}", lambda: text in self.browser.evaluate(script))

    def check_live_charts(self, samples: int) -> None:
        """The charts grow without a reload, and show the load."""

        def is_drawn(chart: int) -> bool:
            figure = f"document.querySelectorAll('.chart')[{chart}]"
            lines = f"{figure}.querySelectorAll('[class^=line]')"
            paths = self.browser.evaluate(f"[...{lines}].map(it => it.getAttribute('d'))")
            # The top of a chart is its peak, unless all of its values are zero.
            return any(" 0.0" in path and path.count(" ") >= samples for path in paths)

        wait_for("three charts", lambda: all(map(is_drawn, range(3))))
        self.await_text("#health", "healthy")
        self.await_text("#capacity", "with 3 copies")
        self.await_text("#mounts", str(self.cluster.mounts[1]))
        self.await_text("#contended", "/logs/build.log")
        self.await_text("#jobs", "wordcount")
        self.await_text("#volumes", "MiB")
        self.await_text("#quotas", "/logs")

    def resize(self, screen: str, scheme: str, height: int = 700) -> None:
        size = {"width": SCREENS[screen], "height": height, "mobile": screen == "phone"}
        self.browser.call("Emulation.setDeviceMetricsOverride", deviceScaleFactor=1, **size)
        feature = {"name": "prefers-color-scheme", "value": scheme}
        self.browser.call("Emulation.setEmulatedMedia", features=[feature])

    def photograph(self, screen: str, scheme: str, name: str = "") -> None:
        self.resize(screen, scheme)
        width, height = self.browser.evaluate(
            "[document.documentElement.scrollWidth, document.body.scrollHeight]"
        )
        require(width <= SCREENS[screen], f"the page is {width} pixels wide on a {screen}")
        self.resize(screen, scheme, height)
        picture = base64.b64decode(self.browser.call("Page.captureScreenshot")["data"])
        (self.screenshots / f"{screen}-{scheme}{name}.png").write_bytes(picture)

    def check_layouts(self) -> None:
        red = "+getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0]"
        for screen in SCREENS:
            for scheme in ("light", "dark"):
                self.photograph(screen, scheme)
                is_dark = self.browser.evaluate(red) < 128
                require(is_dark == (scheme == "dark"), f"the page is not {scheme}")

    def check_hostile_names(self) -> None:
        """A file name stays text, and the page has loaded nothing from elsewhere."""
        self.cluster.share(HOSTILE_NAME, 5)
        self.await_text("#contended", HOSTILE_NAME)
        require(self.browser.evaluate("document.title") == "Plumeria", "a file name has run")
        requests = self.browser.events_of("Network.requestWillBeSent")
        urls = {request["request"]["url"] for request in requests}
        require(urls and all(url.startswith(self.url) for url in urls), f"requests for {urls}")
        logged = [event["entry"] for event in self.browser.events_of("Log.entryAdded")]
        errors = [entry for entry in logged if entry["level"] == "error"]
        errors += self.browser.events_of("Runtime.exceptionThrown")
        require(not errors, f"the browser reports {errors}")

    def check_job_page(self) -> None:
        self.browser.evaluate("document.querySelector('#jobs a').click()")
        self.await_text("body", "Counters")
        self.photograph("phone", "dark", "-job")
        self.open()

    def check_degraded(self) -> None:
        self.await_text("#health", "block server 103")
        self.await_text("#health", "placement groups lack 3 copies")
        self.await_text("#servers .unavailable", "down")
        self.photograph("laptop", "dark", "-degraded")
        self.photograph("phone", "light", "-degraded")

    def check_offline(self) -> None:
        self.cluster.kill("dashboard")
        is_shown = "!document.getElementById('offline').hidden"
        wait_for("the notice that the page is stale", lambda: self.browser.evaluate(is_shown))

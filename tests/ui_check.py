"""Tests the web page in headless Chromium, on a development cluster, and saves screenshots.

Usage: ui_check.py REDOUBT SCREENSHOT_DIR [PORT_BASE]

The list has 300 journals. REAL_JOURNALS says how many of them the test creates, from 10 to 299.
"""

import base64
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

REDOUBT, SHOTS, BASE = sys.argv[1], Path(sys.argv[2]), int((sys.argv[3:] or [28000])[0])
NODES = "--endpoints=" + ",".join(f"127.0.0.1:{BASE + port}" for port in (101, 102, 103))
REAL_JOURNALS = int(os.environ.get("REAL_JOURNALS", 10))
SERVING = "document.querySelector('#cells .active b')?.textContent"


def start(stack, *command, **options):
    process = stack.enter_context(subprocess.Popen(command, **options))
    stack.callback(process.terminate)
    return process


def redoubt(*args):
    return subprocess.run([REDOUBT, *args], check=True, stdout=subprocess.PIPE, text=True).stdout


class Browser:
    """Drives one tab with the DevTools protocol. Chromium reads commands from descriptor 3, and answers on descriptor 4."""

    def __init__(self, stack, profile):
        flags = "--headless --hide-scrollbars --no-sandbox --disable-gpu --disable-background-networking --no-proxy-server --remote-debugging-pipe"
        command = f'exec chromium {flags} --user-data-dir="$0" 3<&0 4>&1 >/dev/null 2>&1'
        self.process = start(stack, "sh", "-c", command, profile, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.received, self.session, self.errors = b"", {}, []
        stack.callback(self.close)
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)
        self.call("Runtime.enable")
        self.call("Log.enable")

    def close(self):
        self.session = {}
        self.call("Browser.close")
        self.process.wait()

    def call(self, method, **params):
        self.process.stdin.write(json.dumps({"id": 1, "method": method, "params": params, **self.session}).encode() + b"\0")
        while True:
            while b"\0" not in self.received:
                chunk = self.process.stdout.read(1 << 20)
                assert chunk, "Chromium has ended"
                self.received += chunk
            text, self.received = self.received.split(b"\0", 1)
            message = json.loads(text)
            if "id" in message:
                assert "result" in message, message
                return message["result"]
            if message["method"] == "Runtime.exceptionThrown" or b'"source":"security"' in text:
                self.errors.append(message)

    def value(self, script):
        return self.call("Runtime.evaluate", expression=script, returnByValue=True)["result"].get("value")

    def wait(self, script):
        started = time.monotonic()
        while not self.value(script):
            assert time.monotonic() - started < 60, (script, self.errors, self.value("document.body.innerText"))
            time.sleep(0.02)
        return time.monotonic() - started

    def wait_for_text(self, selector, text):
        self.wait(f"document.querySelector('{selector}')?.innerText.includes('{text}')")

    def press(self, key, **more):
        self.call("Input.dispatchKeyEvent", type="keyDown", key=key, **more)

    def shoot(self, name, width=1280, height=905, scheme="light"):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        (SHOTS / f"{name}.png").write_bytes(base64.b64decode(self.call("Page.captureScreenshot")["data"]))
        assert self.value("document.documentElement.scrollWidth <= innerWidth"), f"{name}: the page is too wide"


def check_failover(stack, page, cluster):
    page.wait_for_text(".badge", "well")
    load = start(stack, "redis-cli", "-p", str(BASE), "-r", "-1", "-i", "0.005", "incr", "n", stdout=subprocess.DEVNULL)
    page.wait("document.querySelector('#plots polyline')?.points.length > 8")
    redoubt("compact", NODES)
    page.wait_for_text("#events", "a new base")
    page.wait("document.querySelector('#plots polyline')?.points.length > 20")
    page.wait("document.querySelector('[aria-label^=Commit] polyline')?.points.length > 10")
    page.shoot("wide")
    page.shoot("narrow", 375, 1700)
    load.terminate()
    # The leader falls silent, and the serving cell dies at the same moment.
    pids = {part["name"]: part["pid"] for part in json.loads((cluster / "cluster.json").read_text())["components"]}
    old, leader = page.value(SERVING), page.value("document.querySelector('#nodes .active b').textContent")
    new = "proxy-2" if old == "proxy-1" else "proxy-1"
    os.kill(pids[leader], signal.SIGSTOP)
    try:
        os.kill(pids[old], signal.SIGKILL)
        write = ["redis-cli", "-p", str(BASE + 10 * (new == "proxy-2")), "set", "k", "v"]
        assert any(subprocess.run(write, capture_output=True, timeout=60).stdout == b"OK\n" or time.sleep(0.02) for _ in range(1000))
        delay = page.wait(f"{SERVING} == '{new}'")
        print(f"The page showed the failover {delay:.2f} s after the first write of the new master.")
        assert delay < 1
        page.wait_for_text("#verdict", f"member replace {leader}")
        page.wait_for_text("#verdict", "No standby")
        page.wait_for_text("#events", f"{new} takes over")
        page.shoot("failover-dark", height=1100, scheme="dark")
    finally:
        os.kill(pids[leader], signal.SIGCONT)


def check_many_journals(page):
    # Creating 300 journals takes minutes. So by default most are only added to the list in the browser.
    for number in range(300 - REAL_JOURNALS, 300):
        redoubt("journal", "create", f"shop-{number}", NODES)
    page.value("""{
        const real = fetch, more = Array.from({ length: %d }, (_, n) => ({ name: `shop-${n + 1}`, level: "well", serving: "cell-a" }));
        fetch = async (url, options) => {
            const response = await real(url, options);
            return url == "api/journals" ? Response.json((await response.json())?.concat(more) ?? null) : response;
        };
    }""" % (299 - REAL_JOURNALS))
    page.wait("document.querySelectorAll('nav a').length == 300")
    page.press("/")
    page.call("Input.insertText", text="shop-29")
    page.wait("document.querySelectorAll('nav a').length == 11")
    down = 10 + (REAL_JOURNALS >= 300 - 29)
    page.wait(f"document.querySelectorAll('nav .down').length == {down}")
    page.press("ArrowDown")
    page.press("ArrowDown")
    page.wait_for_text("h1", "shop-291" if down == 10 else "shop-290")
    page.wait_for_text("#verdict", "No cell has ever served")
    page.press("/")
    page.value("document.activeElement.select()")
    page.call("Input.insertText", text="shop")
    page.shoot("many")


def check_token(stack, page, token):
    token.write_text("0123456789abcdef\n")
    server = start(stack, REDOUBT, "ui", NODES, f"--listen=127.0.0.1:{BASE + 9}", f"--token-file={token}", stdout=subprocess.PIPE)
    page.call("Page.navigate", url=server.stdout.readline().split()[-1].decode() + "#default")
    page.wait("document.activeElement.id == 'token'")
    page.call("Input.insertText", text=token.read_text().strip())
    page.press("Enter", text="\r")
    page.wait_for_text("#nodes", "leader")
    server.terminate()
    page.wait_for_text("#connection", "does not answer")
    page.shoot("stale")


def main():
    SHOTS.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as work, contextlib.ExitStack() as stack:
        cluster = Path(work, "cluster")
        flags = ["--cells=2", "--restart=never", "--arg=journal=--editlog-bytes=1MiB", "--arg=journal=--reserve-bytes=4MiB"]
        up = start(stack, REDOUBT, "dev", "up", f"--dir={cluster}", f"--port-base={BASE}", *flags, stdout=subprocess.PIPE, text=True)
        url = next(line for line in up.stdout if line.startswith("Watch")).split()[-1]
        page = Browser(stack, f"{work}/profile")
        page.call("Page.navigate", url=url)
        check_failover(stack, page, cluster)
        check_many_journals(page)
        check_token(stack, page, Path(work, "token"))
        page.call("Page.navigate", url=url + "#a&amp;b")
        page.wait_for_text("h1", "a&amp;b")
        assert not page.errors, page.errors
    print(f"The page works. The screenshots are in {SHOTS}.")


main()

"""The whiteboard of examples/, over HTTP and in headless Chromium."""

import base64
import contextlib
import json
import math
import os
import signal
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support import TIMEOUT, expel_node, kill_node, until

import scifs

SERVER = Path(__file__).parents[3] / "examples/whiteboard/server.py"
OPTIONS = {"memory": "128M", "replicas": 2}
# Ignores any proxy in the environment.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

pytestmark = pytest.mark.usefixtures("failpoints")


class Server:
    def __init__(self, stack, mount, port=0):
        command = [sys.executable, SERVER, mount / "board", f"--port={port}"]
        self.process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(self.process.kill)
        self.url = self.process.stdout.readline().strip()
        self.port = int(self.url.split(":")[2].strip("/"))

    def request(self, path, body=None, **headers):
        data = None if body is None else json.dumps(body).encode()
        return HTTP.open(urllib.request.Request(self.url + path, data, headers), timeout=TIMEOUT)


def scifs_command(*arguments):
    return subprocess.run(
        [scifs._command.find(), *arguments], check=True, capture_output=True, text=True
    ).stdout


def replace(stack, server, mounts, spare):
    """Kill the second node and its server, and return a server on the same port of a new node."""

    def status():
        return json.loads(scifs_command("status", "--json", mounts[0]))

    until(lambda: status()["failures_tolerated"] == 1)
    kill_node(mounts[1])
    server.process.kill()
    server.process.wait()
    expel_node(mounts[1])
    until(lambda: len(status()["members"]) == 2)
    spare.mkdir()
    options = [f"{name}={value}" for name, value in OPTIONS.items()]
    options += [
        f"join={status()['members'][0]['address']}",
        "listen=127.0.0.1:0",
        f"name=spare-{os.getpid()}",
    ]
    command = [scifs._command.find(), spare, "-f", "-o", ",".join(options)]
    daemon = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
    stack.callback(daemon.terminate)
    assert b"is member" in daemon.stdout.readline()
    return Server(stack, spare, server.port)


class Viewer:
    """Follows the events of a server as a browser does."""

    def __init__(self, stack, server):
        self.events, self.lines = stack.enter_context(server.request("events")), []

    def read_until(self, condition):
        while not condition(self.lines):
            line = self.events.readline()
            assert line, "the stream has ended"
            if line.startswith(b"data:"):
                event = json.loads(line[5:])
                self.lines[event["first"] :] = event["lines"]
        return self.lines


def test_viewers_on_two_nodes_get_the_same_lines_also_after_a_node_is_replaced(tmp_path):
    def draw(server, colour):
        for x in range(10):
            server.request("draw", [[x, 0, x, 1, colour]]).close()

    def check(colours):
        with ThreadPoolExecutor() as pool:
            list(pool.map(draw, servers, colours[-2:]))
        expected = {(x, 0, x, 1, colour) for x in range(10) for colour in colours}
        first = viewers[0].read_until(lambda lines: set(map(tuple, lines)) == expected)
        assert viewers[1].read_until(lambda lines: len(lines) >= len(first)) == first

    with scifs.local_cluster(3, **OPTIONS) as mounts, contextlib.ExitStack() as stack:
        servers = [Server(stack, mount) for mount in mounts[:2]]
        viewers = [Viewer(stack, server) for server in servers]
        check([1, 2])
        servers[1] = replace(stack, servers[1], mounts, tmp_path / "spare")
        viewers[1] = Viewer(stack, servers[1])
        check([1, 2, 3, 4])
        servers[1].request("clear", []).close()
        viewers[0].read_until(lambda lines: not lines)


def test_other_sites_and_invalid_requests_are_refused(dirs):
    with contextlib.ExitStack() as stack:
        server = Server(stack, dirs[0])
        with server.request("") as page:
            assert b"<canvas" in page.read()
        for path, body, headers, status in [
            ("", None, {"Host": "evil.example"}, 403),
            ("clear", [], {"Origin": "http://evil.example"}, 403),
            ("server.py", None, {}, 404),
            ("draw", [[1, 2]], {}, 400),
            ("draw", {"a": 1}, {}, 400),
        ]:
            with pytest.raises(urllib.error.HTTPError, match=str(status)):
                server.request(path, body, **headers)


class Browser:
    """Headless Chromium with one page, controlled through the DevTools protocol."""

    def __init__(self, stack, profile, url):
        self.pipe, theirs = socket.socketpair()
        stack.enter_context(self.pipe).settimeout(TIMEOUT)
        profile.mkdir()
        flags = "--headless --remote-debugging-pipe --disable-gpu --no-first-run --log-level=3"
        flags += " --disable-background-networking --disable-component-update --window-size=860,720"
        flags += " --no-sandbox" if os.geteuid() == 0 else ""
        command = [
            "sh",
            "-c",
            f'exec chromium {flags} "$0" 3<&0 4>&0 </dev/null',
            f"--user-data-dir={profile}",
        ]
        with theirs:
            environment = {**os.environ, "HOME": str(profile)}
            process = subprocess.Popen(command, stdin=theirs, env=environment, start_new_session=True)
        stack.enter_context(process)
        stack.callback(os.killpg, process.pid, signal.SIGKILL)
        self.unread, self.session, self.requests = b"", "", set()
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        self.call("Network.enable")
        self.call("Page.navigate", url=url)
        until(lambda: self.status() == "0 lines")

    def call(self, method, **parameters):
        request = {"id": 1, "sessionId": self.session, "method": method, "params": parameters}
        self.pipe.sendall(json.dumps(request).encode() + b"\0")
        while True:
            while b"\0" not in self.unread:
                received = self.pipe.recv(1 << 16)
                assert received, "chromium is missing or has exited; run cargo xtask setup monitoring"
                self.unread += received
            text, self.unread = self.unread.split(b"\0", 1)
            message = json.loads(text)
            if "id" in message:
                return message["result"]
            if message["method"] == "Network.requestWillBeSent":
                self.requests.add(message["params"]["request"]["url"])

    def evaluate(self, expression):
        return self.call("Runtime.evaluate", expression=expression)["result"].get("value")

    def status(self):
        return self.evaluate("document.getElementById('status')?.textContent")

    def picture(self):
        return self.evaluate("board.toDataURL()")

    def has_drawn(self, colour, point):
        pixel = self.evaluate(f"pen.getImageData({point[0]}, {point[1]}, 1, 1).data.join()")
        return pixel == ",".join(map(str, bytes.fromhex(colour[1:] + "ff")))

    def draw(self, colour, points):
        self.evaluate(f"document.getElementById('colour').value = '{colour}'")
        left, top = self.evaluate("board.offsetLeft"), self.evaluate("board.offsetTop")
        kinds = ["mousePressed", *["mouseMoved"] * (len(points) - 1), "mouseReleased"]
        for kind, (x, y) in zip(kinds, [*points, points[-1]], strict=True):
            self.call("Input.dispatchMouseEvent", type=kind, x=left + x, y=top + y, button="left")


@pytest.mark.browser
def test_two_browsers_draw_at_once_and_show_the_same_picture_also_after_a_node_is_replaced(tmp_path):
    screenshots = Path(os.environ.get("SCIFS_SCREENSHOTS", tmp_path))
    screenshots.mkdir(exist_ok=True)
    waves = [
        [(40 + 12 * i, round(250 + sign * 150 * math.sin(i / 6))) for i in range(61)] for sign in (1, -1)
    ]
    angles = [i / 7 for i in range(45)]
    rings = [
        [(round(x + 120 * math.cos(a)), round(250 + 120 * math.sin(a))) for a in angles] for x in (330, 470)
    ]
    drawn = []

    def check(stage, colours, strokes):
        with ThreadPoolExecutor() as pool:
            list(pool.map(Browser.draw, browsers, colours, strokes))
        drawn.extend(zip(colours, (stroke[-1] for stroke in strokes), strict=True))
        until(lambda: all(browser.has_drawn(*end) for browser in browsers for end in drawn))
        until(lambda: browsers[0].picture() == browsers[1].picture())
        for number, browser in enumerate(browsers, 1):
            image = base64.b64decode(browser.call("Page.captureScreenshot")["data"])
            (screenshots / f"{stage}-{number}.png").write_bytes(image)

    with scifs.local_cluster(3, **OPTIONS) as mounts, contextlib.ExitStack() as stack:
        servers = [Server(stack, mount) for mount in mounts[:2]]
        browsers = [Browser(stack, tmp_path / str(server.port), server.url) for server in servers]
        check("before", ["#1f5fbf", "#d9382b"], waves)
        replace(stack, servers[1], mounts, tmp_path / "spare")
        check("after", ["#1d8a45", "#e69500"], rings)
        for browser, server in zip(browsers, servers, strict=True):
            assert all(url.startswith((server.url, "data:")) for url in browser.requests)

"""A whiteboard that browsers on any nodes draw on together. Run one server on each node:

    python3 server.py /dsm/whiteboard --port 8001

The drawing is in a shared heap, and the servers know nothing of each other. A stroke is a transaction that
also sends a message, upon which every server passes the new lines on to its browsers. On a mount with
replicas=2, the drawing survives the crash of a node.

The server listens on loopback only, where every user of the machine can reach it.
"""

import argparse
import contextlib
import errno
import json
import os
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

import scifs

LINES_MAX = 100_000
# A line consists of x0, y0, x1, y1 and a colour.
LINE_FIELDS = 5
REQUEST_BYTES_MAX = 1 << 20
REOPENS_MAX = 300
# Writing to a browser is the only way to learn that it has gone.
HEARTBEAT_SECONDS = 15
FILES = {"/": ("index.html", "text/html"), "/board.js": ("board.js", "text/javascript")}


@dataclass(frozen=True)
class Position:
    """How much of the drawing a browser has."""

    sheet: int = -1
    count: int = 0


class Drawing:
    """The named roots in the heap, and the transactions on them."""

    def __init__(self, path: Path) -> None:
        self.heap = scifs.Heap(path, 64 << 20)
        # The number of times that the board has been cleared, and the number of lines since.
        self.position = self.heap.array("position", 2, np.int64)
        self.lines = self.heap.array("lines", (LINES_MAX, LINE_FIELDS), np.int32)
        self.has_replicas = int(os.getxattr(path, "user.scifs.replicas")) > 1

    def append(self, lines: NDArray[np.int32]) -> None:
        def body(tx: scifs.Transaction) -> None:
            count = tx.read(self.position, 1)
            if count + len(lines) > LINES_MAX:
                raise ValueError("the board is full; clear it")
            tx.write(self.lines, slice(count, count + len(lines)), lines)
            tx.write(self.position, 1, count + len(lines))
            tx.send(self.position)

        self.heap.atomically(body, durable=self.has_replicas)

    def clear(self) -> None:
        def body(tx: scifs.Transaction) -> None:
            tx.write(self.position, ..., [tx.read(self.position, 0) + 1, 0])
            tx.send(self.position)

        self.heap.atomically(body, durable=self.has_replicas)

    def since(self, known: Position) -> tuple[Position, NDArray[np.int32]]:
        """Return the present position, and the lines that lead to it."""

        def body(tx: scifs.Transaction) -> tuple[Position, NDArray[np.int32]]:
            now = Position(*tx.read(self.position).tolist())
            first = known.count if known.sheet == now.sheet and known.count <= now.count else 0
            return now, tx.read(self.lines, slice(first, now.count))

        return self.heap.atomically(body)

    def subscribe(self) -> scifs.Subscription:
        return scifs.subscribe(self.position)


class Server(ThreadingHTTPServer):
    def __init__(self, path: Path, port: int) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._drawing: Drawing | None = Drawing(path)
        super().__init__(("127.0.0.1", port), Handler)

    def use[T](self, action: Callable[[Drawing], T]) -> T:
        """Run an action. The crash of a node rolls the heap back, and it then runs again.

        It may have taken effect already, but a line that is drawn twice looks the same.
        """
        with self._lock:
            for _ in range(REOPENS_MAX):
                try:
                    self._drawing = self._drawing or Drawing(self._path)
                    return action(self._drawing)
                except OSError as error:
                    if error.errno != errno.EIO:
                        raise
                self._drawing = None
                time.sleep(0.1)
        raise OSError(errno.EIO, "the drawing is unavailable; check scifs status", str(self._path))


class Handler(BaseHTTPRequestHandler):
    server: Server

    def is_local(self) -> bool:
        """Refuse the requests that other web sites can make a browser send."""
        host = self.headers.get("Host", "")
        is_own_page = self.headers.get("Origin", f"http://{host}") == f"http://{host}"
        if is_own_page and host.partition(":")[0] in ("127.0.0.1", "localhost"):
            return True
        self.send_error(HTTPStatus.FORBIDDEN)
        return False

    def begin(self, content_type: str) -> None:
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", f"{content_type}; charset=utf-8")
        self.send_header("Content-Security-Policy", "default-src 'self' data:; style-src 'unsafe-inline'")
        self.end_headers()

    def do_GET(self) -> None:
        if not self.is_local():
            return
        if self.path == "/events":
            # The browser connects again by itself if this ends.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                self.stream()
        elif self.path in FILES:
            name, content_type = FILES[self.path]
            self.begin(content_type)
            self.wfile.write(Path(__file__).with_name(name).read_bytes())
        else:
            self.send_error(HTTPStatus.NOT_FOUND)

    def stream(self) -> None:
        """Send the drawing, and then its changes, as server-sent events."""
        # Reading after subscribing leaves no moment in which a change could go unnoticed.
        with self.server.use(Drawing.subscribe) as subscription:
            self.begin("text/event-stream")
            known = Position()
            while True:
                known = self.send_lines(known)
                with contextlib.suppress(TimeoutError):
                    # A gap may mean that a node has crashed, and that lines were undone.
                    if subscription.receive(HEARTBEAT_SECONDS).is_gap:
                        known = Position()

    def send_lines(self, known: Position) -> Position:
        now, lines = self.server.use(lambda drawing: drawing.since(known))
        event = {"first": now.count - len(lines), "lines": lines.tolist()}
        self.wfile.write(f"retry: 500\ndata: {json.dumps(event)}\n\n".encode())
        return now

    def read_lines(self) -> NDArray[np.int32]:
        length = int(self.headers.get("Content-Length", 0))
        if not 0 < length <= REQUEST_BYTES_MAX:
            raise ValueError("the request is empty or too long")
        return np.array(json.loads(self.rfile.read(length)), np.int32).reshape(-1, LINE_FIELDS)

    def do_POST(self) -> None:
        if not self.is_local():
            return
        try:
            if self.path == "/draw":
                lines = self.read_lines()
                self.server.use(lambda drawing: drawing.append(lines))
            elif self.path == "/clear":
                self.server.use(Drawing.clear)
            else:
                return self.send_error(HTTPStatus.NOT_FOUND)
        except (ValueError, TypeError, OverflowError) as error:
            return self.send_error(HTTPStatus.BAD_REQUEST, ascii(str(error)))
        self.begin("text/plain")

    def log_request(self, *_: Any, **__: Any) -> None:
        """Log only errors."""


def main() -> None:
    parser = argparse.ArgumentParser(description="Serve a whiteboard that all nodes share.")
    parser.add_argument("heap", type=Path, help="a file on a SciFS mount, which is created if it is missing")
    parser.add_argument("--port", type=int, default=0, help="the port on 127.0.0.1 (default: any free one)")
    arguments = parser.parse_args()
    try:
        server = Server(arguments.heap, arguments.port)
    except OSError as error:
        parser.exit(1, f"{parser.prog}: {error}\n")
    print(f"http://127.0.0.1:{server.server_port}/", flush=True)
    with server, contextlib.suppress(KeyboardInterrupt):
        server.serve_forever()


if __name__ == "__main__":
    main()

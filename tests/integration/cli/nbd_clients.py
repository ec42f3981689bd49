"""NBD clients for nbd.rs. Usage: nbd_clients.py SCENARIO ARGUMENT..."""

import os
import socket
import struct
import sys
from collections.abc import Callable
from errno import ENOSPC
from urllib.parse import urlparse

import nbd

PAGE = 4096
MIB = 1 << 20


def connect(uri: str) -> nbd.NBD:
    handle = nbd.NBD()
    handle.set_strict_mode(0)
    handle.add_meta_context("base:allocation")
    handle.connect_uri(uri)
    return handle


def fails(errno: str, call: Callable[..., object], *arguments: object) -> None:
    try:
        call(*arguments)
    except nbd.Error as error:
        assert error.errno == errno, error
    else:
        raise AssertionError(f"{call.__name__} succeeded")


def pause() -> None:
    """Lets the test act while the connections stay open."""
    print("paused", flush=True)
    sys.stdin.readline()


def coherent(*uris: str) -> None:
    """Each client sees what another wrote, zeroed or trimmed, although it has the page mapped."""
    clients = [connect(uri) for uri in uris for _ in range(2)]
    model = bytearray(6 * MIB)
    ranges = [(0, 512), (PAGE - 1, 2), (MIB + 7, 4 * MIB), (2 * MIB, 2 * MIB)]
    ranges += [(MIB, 2 * MIB + 1), (5, 6 * MIB - 5), (0, 6 * MIB)]
    for turn, (offset, count) in enumerate(ranges * (4 if os.environ.get("SCIFS_FULL") == "1" else 1)):
        writer = clients[turn % len(clients)]
        data = os.urandom(count)
        writer.pwrite(data, offset)
        model[offset : offset + count] = data
        assert clients[(turn + 2) % len(clients)].pread(len(model), 0) == model, turn
        offset, count = offset + count // 8, count - count // 8
        if turn % 4 < 2:
            writer.zero(count, offset, nbd.CMD_FLAG_NO_HOLE if turn % 4 else 0)
            model[offset : offset + count] = bytes(count)
        elif turn % 4 == 2:
            writer.trim(count, offset)
            model[offset : offset + count] = writer.pread(count, offset)
        assert all(client.pread(len(model), 0) == model for client in clients), turn


def durable(uri: str, how: str) -> None:
    """Stays connected, because closing the file might flush it."""
    client = connect(uri)
    client.pwrite(b"d" * 4 * MIB, 0, nbd.CMD_FLAG_FUA if how == "fua" else 0)
    if how == "flush":
        connect(uri).flush()
    pause()
    # The node is dead. The server must neither crash nor return zeros.
    for request in [lambda: client.pread(PAGE, 0), lambda: client.pwrite(b"x", 0), client.flush]:
        try:
            request()
        except nbd.Error:
            assert client.aio_is_ready()
        else:
            raise AssertionError("a request succeeded without the node")


def trims(uri: str) -> None:
    client = connect(uri)
    client.pwrite(b"t" * 32 * MIB, 0)
    pause()
    client.trim(32 * MIB - 2, 1)
    assert client.pread(1, 0) == client.pread(1, 32 * MIB - 1) == b"t"
    # More scattered trims than a layout has pieces, over more untouched space than the node has memory.
    for index in range(20_000):
        client.trim(2 * PAGE, 64 * MIB + index * 4 * PAGE)
    pause()


def fill_namespace(directory: str) -> None:
    for index in range(1000):
        ballast = f"{directory}/.ballast{index}"
        try:
            os.mkdir(ballast)
            os.setxattr(ballast, "user.ballast", bytes(20_000))
        except OSError as error:
            assert error.errno == ENOSPC, error
            return
    raise AssertionError("the namespace did not fill up")


def full_layout(uri: str, path: str) -> None:
    """Trims until the layout cannot grow. Zeroing must then work without allocating the holes."""
    client = connect(uri)
    fill_namespace(os.path.dirname(path))
    for index in range(8200):
        client.trim(2 * MIB, (1 << 30) + index * 4 * MIB)
    for offset in [0, 3 * MIB, 500 * MIB]:
        client.pwrite(b"f" * MIB, offset)
    client.trim(2 * MIB, 500 * MIB)
    assert client.pread(MIB, 500 * MIB) == b"f" * MIB, "the layout is not full"
    client.zero(512 * MIB, 1)
    with open(path, "rb") as file:
        assert os.pread(file.fileno(), 4 * MIB, 0) == b"f" + bytes(4 * MIB - 1)
        assert os.pread(file.fileno(), MIB, 500 * MIB) == bytes(MIB)


def errors(uri: str, path: str) -> None:
    """A request that fails leaves the connection usable."""
    client = connect(uri)
    client.pwrite(b"e" * MIB, 0)
    fails("ENOSPC", lambda: [client.pwrite(b"e" * MIB, index * MIB) for index in range(256)])
    assert client.pread(MIB, 0) == b"e" * MIB
    client.trim(254 * MIB, 2 * MIB)
    client.pwrite(b"e" * MIB, 200 * MIB)
    assert client.pread(PAGE, 200 * MIB) == b"e" * PAGE
    os.truncate(path, MIB)
    fails("EIO", client.pread, PAGE, 200 * MIB)
    fails("EIO", client.pread, 2 * PAGE, MIB - PAGE)
    fails("EIO", client.block_status, MIB, 200 * MIB, lambda *_: 0)
    assert client.pread(MIB, 0) == b"e" * MIB


def malformed(uri: str) -> None:
    client = connect(uri)
    size = client.get_size()
    client.pwrite(b"m" * PAGE, 0)
    fails("EINVAL", client.pread, PAGE, size - 1)
    fails("ENOSPC", client.pwrite, b"xx", size - 1)
    fails("EINVAL", client.trim, PAGE, 2**64 - 1)
    fails("EINVAL", client.zero, PAGE, 0, 1 << 9)
    # Some versions of nbdkit abort if a plugin answers this with a longer extent (CVE-2025-47711).
    client.block_status(2**32 - 1, 4 * MIB, lambda *_: 0, nbd.CMD_FLAG_REQ_ONE)

    def option(kind: int, length: int) -> bytes:
        return struct.pack(">I8sII", 3, b"IHAVEOPT", kind, length)

    def request(kind: int, length: int, magic: int = 0x25609513) -> bytes:
        return option(1, 4) + b"disk" + struct.pack(">IHHQQI", magic, 0, kind, 1, 0, length)

    address = urlparse(uri).query.removeprefix("socket=")
    for attack in [
        b"GET / HTTP/1.1\r\n\r\n",
        option(7, 2**32 - 1),
        option(7, 6) + b"\xff" * 6,
        option(1, 2) + b"\xff\xfe",
        request(1, PAGE, magic=0) + b"x" * PAGE,
        request(1, PAGE) + b"truncated",
        request(1, 2**32 - 1) + b"x" * PAGE,
        request(0, 2**32 - 1),
        request(99, PAGE),
    ]:
        with socket.socket(socket.AF_UNIX) as raw:
            raw.connect(address)
            try:
                raw.sendall(attack)
                raw.shutdown(socket.SHUT_WR)
                while raw.recv(MIB):
                    pass
            except ConnectionError:
                pass
        assert client.pread(PAGE, 0) == connect(uri).pread(PAGE, 0) == b"m" * PAGE, attack[:60]


globals()[sys.argv[1]](*sys.argv[2:])

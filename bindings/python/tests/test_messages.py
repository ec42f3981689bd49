"""Messages on shared arrays, and finding the nodes that hold them."""

import asyncio
import errno
import fcntl
import os
import pickle
import select
import signal
import struct

import numpy as np
import pytest
from support import TIMEOUT

import scifs


def pair(dirs, shape, **options):
    return [scifs.array(directory / "a.npy", shape, "int64", **options) for directory in dirs]


def test_a_message_follows_lazy_stores_and_names_the_rows(dirs):
    here, there = pair(dirs, (100, 3), consistency="lazy")
    with scifs.subscribe(there[10:20]) as subscription:
        for value in range(1, 20):
            assert there[12, 0] == value - 1
            here[8:13] = value
            assert scifs.send(here[8:13], b"changed") == 1
            assert subscription.receive(TIMEOUT) == scifs.Message(False, b"changed", 1, slice(0, 3))
            assert there[12, 0] == value
        assert scifs.send(here[20:]) == scifs.send(here[9::-1]) == 0
        assert scifs.send(here[19, 2:], one=True) == 1
        assert next(subscription) == scifs.Message(False, b"", 1, slice(9, 10))
        with pytest.raises(TimeoutError):
            subscription.receive(0.01)
    with pytest.raises(ValueError, match="closed"):
        subscription.receive()


def test_select_and_asyncio_wait_for_a_message(dirs):
    here, there = pair(dirs, 4)
    subscription = scifs.subscribe(there)
    assert select.select([subscription], [], [], 0)[0] == []
    scifs.send(here, b"0")
    assert select.select([subscription], [], [], TIMEOUT)[0] == [subscription]

    async def collect():
        received = []
        async for message in subscription:
            received.append(message.data)
            if len(received) == 3:
                return received
            asyncio.get_running_loop().call_later(0.01, scifs.send, here, b"%d" % len(received))

    assert asyncio.run(asyncio.wait_for(collect(), TIMEOUT)) == [b"0", b"1", b"2"]


def test_ctrl_c_ends_a_wait(dirs, start):
    child = start(lambda: scifs.subscribe(scifs.array(dirs[0] / "a.npy", 4)).receive())
    child.wait_until_in("ioctl")
    child.interrupt()
    with pytest.raises(KeyboardInterrupt):
        child.result()


def test_a_transaction_sends_only_if_it_commits_and_leaves_a_gap_if_it_dies(dirs, start):
    def write(data):
        heap = scifs.Heap(dirs[0] / "heap", 8 << 20)
        a = heap.array("a", 4, "int64")

        def body(tx):
            tx.write(a, 0, len(data))
            tx.send(a[:1], data)
            if data == b"abort":
                raise KeyError
            if data == b"die":
                os.kill(os.getpid(), signal.SIGKILL)

        heap.atomically(body)

    a = scifs.Heap(dirs[1] / "heap", 8 << 20).array("a", 4, "int64")
    subscription = scifs.subscribe(a)
    with pytest.raises(KeyError):
        start(write, b"abort").result()
    start(write, b"commit").result()
    assert (subscription.receive(0).data, a[0]) == (b"commit", 6)
    start(write, b"die")
    assert subscription.receive(TIMEOUT) == scifs.Message(True, b"", 0, slice(0, 4))


def test_misuse_gets_clear_errors(dirs):
    here, _ = pair(dirs, 4)
    for array, data, code in [
        (here, bytes(1025), errno.EMSGSIZE),
        (scifs.array(here.path, readonly=True), b"", errno.EACCES),
    ]:
        with pytest.raises(OSError) as caught:
            scifs.send(array, data)
        assert caught.value.errno == code
    for call in scifs.send, scifs.subscribe, scifs.where:
        for private in np.zeros(4), here.copy(), here[0]:
            with pytest.raises(TypeError, match="shared array"):
                call(private)
        with pytest.raises(ValueError, match="empty"):
            call(here[:0])
    with pytest.raises(TypeError):
        scifs.send(here, 5)
    with pytest.raises(TypeError, match="subscribe there"):
        pickle.dumps(scifs.subscribe(here))


def test_the_daemon_checks_keys_and_lengths_itself(dirs):
    def call(descriptor, direction, number, argument):
        buffer = bytearray(argument)
        try:
            fcntl.ioctl(descriptor, direction << 30 | len(buffer) << 16 | 0xF5 << 8 | number, buffer)
        except OSError as error:
            return error.errno
        return bytes(buffer)

    def send(write_secret, size):
        return call(control, 1, 43, span + write_secret + struct.pack("IIQ1024x", 0, 0, size))

    here, _ = pair(dirs, 4)
    with here.path.open("r+b") as file, (dirs[0] / ".scifs-control").open("rb") as control:
        key, write_key = (call(file, 2, number, bytes(16)) for number in (7, 17))
        span = key + struct.pack("QQ", 0, 1)
        forged = key[:8] + bytes(8) + span[16:]
        assert call(control, 1, 38, forged) == call(control, 3, 44, forged + bytes(520)) == errno.EACCES
        assert call(control, 1, 38, key + struct.pack("QQ", 2**64 - 1, 2)) == errno.EINVAL
        assert send(key[8:], 0) == call(control, 1, 41, span + key[8:]) == errno.EACCES
        assert send(write_key[8:], 1025) == send(write_key[8:], 2**64 - 1) == errno.EMSGSIZE
        assert isinstance(send(write_key[8:], 1024), bytes)


def test_a_transaction_with_too_many_messages_fails_and_withdraws_them(dirs):
    heap = scifs.Heap(dirs[0] / "heap", 8 << 20)
    a = heap.array("a", 4)
    with pytest.raises(OSError, match="1024 messages"):
        heap.atomically(lambda tx: [tx.send(a) for _ in range(1025)])
    with scifs.subscribe(a) as subscription:
        heap.atomically(lambda tx: tx.send(a, b"next"))
        assert subscription.receive(0).data == b"next"


def test_where_finds_the_node_that_wrote_the_rows(dirs):
    here, there = pair(dirs, (40, 8192))
    assert scifs.where(here[20:]) is None
    here[:10] = 1
    there[10:] = 2
    first, second = scifs.node_id(here), scifs.node_id(there)
    assert first != second
    for array in here, there:
        views = array, array[:8], array[30:], array[:, 0], array[7::-1, :5]
        assert [scifs.where(view) for view in views] == [second, first, second, second, first]

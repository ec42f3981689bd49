"""Transactions over the arrays of a heap."""

import asyncio
import errno
import os
import pickle
import random
import threading

import numpy as np
import pytest
from support import until

import scifs

SIZE = 64 << 20


@pytest.fixture
def heap(dirs):
    return scifs.Heap(dirs[0] / "heap", SIZE)


def transfer(tx, accounts, count):
    rows = random.sample(range(len(accounts)), 2)
    amounts = np.arange(accounts.shape[1])
    tx.write(accounts, rows[0], tx.read(accounts, rows[0]) - amounts)
    tx.write(accounts, rows[1], tx.read(accounts, rows[1]) + amounts)
    tx.write(count, 0, tx.read(count, 0) + 1)


def work(path, rounds):
    heap = scifs.Heap(path)
    for _ in range(rounds):
        heap.atomically(transfer, heap.array("accounts"), heap.array("count"))


def test_processes_on_two_nodes_keep_the_total_even_if_they_are_killed(dirs, heap, start):
    accounts, count = heap.array("accounts", (4, 600), "int64"), heap.array("count", 1, "int64")
    workers = [start(work, directory / "heap", 100, method="spawn") for directory in dirs]
    for worker in workers:
        worker.result()
    assert count[0] == 200
    for _ in range(10):
        before = heap.atomically(lambda tx: tx.read(count, 0))
        victim = start(work, heap.path, 10**9)
        until(lambda before=before: count[0] > before)
        victim.kill()
        assert not heap.atomically(lambda tx: tx.read(accounts)).sum(axis=0).any()


@pytest.mark.parametrize("dtype", ["int8", "float64", "complex64", "U3"])
def test_slices_behave_like_those_of_numpy(heap, dtype):
    shared, model = heap.array("a", (5, 7, 3), dtype), np.zeros((5, 7, 3), dtype)
    indexes = [2, (1, 2, -1), np.s_[::-2, 1:4], np.s_[..., 1], np.s_[3:3], np.s_[None, 4, ::3], ...]

    def body(tx):
        for number, index in enumerate(indexes):
            values = (np.arange(model[index].size).reshape(model[index].shape) + number).astype(dtype)
            model[index] = values
            tx.write(shared, index, values)
            assert np.array_equal(tx.read(shared, index), model[index])
            assert np.array_equal(tx.read(shared.T), model.T)
        assert np.array_equal(shared, np.zeros_like(model))

    heap.atomically(body)
    assert np.array_equal(shared, model)


def test_writing_some_fields_keeps_the_others(heap):
    records = heap.array("records", 2, [("a", "i1"), ("b", "i4"), ("c", "f8")])
    records["b"] = 7
    heap.atomically(lambda tx: tx.write(records[["a", "c"]], ..., (1, 2.5)))
    heap.atomically(lambda tx: tx.write(records["a"], 1, 3))
    assert records.tolist() == [(1, 7, 2.5), (3, 7, 2.5)]


def test_only_committed_attempts_have_effects(heap):
    a, events, attempts = heap.array("a", 3, "int64"), [], []

    def failing(tx):
        tx.write(a, 1, 9)
        tx.on_commit(events.append, "aborted")
        raise KeyError

    def body(tx):
        attempts.append(tx)
        tx.on_commit(events.append, len(attempts))
        value = tx.read(a, 0)
        if len(attempts) == 1:
            rival = threading.Thread(target=heap.atomically, args=(lambda tx: tx.write(a, 0, 5),))
            rival.start()
            rival.join()
        with pytest.raises(KeyError):
            heap.atomically(failing)
        heap.atomically(lambda tx: tx.on_commit(events.append, "nested"))
        tx.write(a, 2, tx.read(a, 2) + value)
        return value

    assert heap.atomically(body) == 5
    with pytest.raises(KeyError):
        heap.atomically(failing)
    assert (a.tolist(), events) == ([5, 0, 5], [2, "nested"])
    with pytest.raises(RuntimeError, match="has ended"):
        attempts[0].read(a)


def take(heap, a):
    return heap.atomically(lambda tx: int(tx.read(a, 0)) or tx.retry())


def test_retry_sleeps_until_a_change_or_an_interrupt(heap, start):
    a = heap.array("a", 1, "int64")
    interrupted, woken = start(take, heap, a), start(take, heap, a, method="spawn")
    interrupted.wait_until_in("ioctl")
    interrupted.interrupt()
    with pytest.raises(KeyboardInterrupt):
        interrupted.result()
    woken.wait_until_in("ioctl")
    heap.atomically(lambda tx: tx.write(a, 0, 4))
    assert woken.result() == 4


def test_one_process_can_open_a_heap_through_both_nodes(dirs, heap):
    heap.array("a", 2)[1] = 1.5
    other = scifs.Heap(dirs[1] / "heap")
    view = pickle.loads(pickle.dumps(other.array("a")[1:]))
    assert other.atomically(lambda tx: tx.read(view, 0)) == 1.5


def test_misuse_raises_clear_errors_and_changes_nothing(dirs, heap):
    a, other = heap.array("a", 9 << 17, "int64"), scifs.Heap(dirs[0] / "other", SIZE)
    outside = scifs.array(dirs[0] / "outside.npy", 1)

    def body(tx, misuse):
        tx.write(a, 0, 1)
        misuse(tx)

    for misuse, error, text in [
        (lambda tx: tx.read(outside), ValueError, "not in the heap"),
        (lambda tx: tx.read(a[0]), TypeError, "Heap.array"),
        (lambda tx: tx.read(a, [1, 2]), TypeError, "integers and slices"),
        (lambda tx: tx.write(a, ..., 1), OSError, "too large"),
        (lambda tx: tx.retry(), OSError, "for ever"),
        (lambda _: other.atomically(print), OSError, "another heap"),
        (lambda _: heap.array("b", 1), RuntimeError, "create it first"),
        (lambda _: heap.array("b"), KeyError, "no array"),
        (lambda _: heap.array("a", 2), ValueError, "has shape"),
        (lambda _: heap.atomically(print, durable=True), OSError, "replicas"),
        (lambda _: heap.atomically(asyncio.sleep), TypeError, "plain function"),
    ]:
        with pytest.raises(error, match=text):
            heap.atomically(body, misuse)
        assert a[0] == 0
    with pytest.raises(OSError) as caught:
        heap.array("huge", SIZE, "int8")
    assert caught.value.errno == errno.ENOMEM


def test_durable_transaction_commits_with_replicas(heap):
    os.setxattr(heap.path, "user.scifs.replicas", b"2")
    a = heap.array("a", 1, "int64")
    heap.atomically(lambda tx: tx.write(a, 0, 3), durable=True)
    assert a[0] == 3

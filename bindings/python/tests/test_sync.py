"""Locks, condition variables and barriers. The two sides of each test are on different nodes."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import TIMEOUT, hold, until

import scifs


def test_a_lock_excludes_threads_and_nodes(dirs, start):
    def count(node, timeout):
        counter, lock = scifs.array(dirs[node] / "counter", (), int), scifs.Lock(dirs[node] / "lock")
        for _ in range(50):
            assert lock.acquire(timeout=timeout)
            value = int(counter)
            os.sched_yield()
            counter[()] = value + 1
            lock.release()

    def count_in_threads(node):
        with ThreadPoolExecutor() as pool:
            list(pool.map(count, [node] * 2, [-1, TIMEOUT]))

    for child in [start(count_in_threads, node) for node in range(2)]:
        child.result()
    assert scifs.array(dirs[0] / "counter") == 200


def test_a_held_lock_times_out_and_leaves_no_waiter_behind(dirs):
    mine, theirs = (scifs.Lock(path / "lock") for path in dirs)
    with theirs:
        assert mine.locked() and not mine.acquire(False) and not mine.acquire(timeout=0)
        began = time.monotonic()
        assert not mine.acquire(timeout=0.1) and time.monotonic() - began >= 0.1
        assert not theirs.acquire(timeout=1e-9)
        with pytest.raises(RuntimeError, match="not acquired"):
            mine.release()
    assert not mine.locked() and mine.acquire(False)
    with ThreadPoolExecutor() as pool:
        pool.submit(mine.release).result()
    for arguments in (False, 1), (True, -2), (True, float("nan")):
        with pytest.raises(ValueError):
            mine.acquire(*arguments)


def test_an_rlock_belongs_to_one_thread_and_is_not_inherited(dirs, start):
    lock = scifs.RLock(dirs[0] / "lock")
    with lock, ThreadPoolExecutor() as pool:
        with scifs.RLock(lock.path):
            pass
        assert not pool.submit(lock.acquire, False).result() and not start(lock.acquire, False).result()
        with pytest.raises(RuntimeError):
            pool.submit(lock.release).result()
    assert not lock.locked()


def test_the_lock_of_a_killed_process_passes_on(dirs, start):
    holder = start(hold, scifs.Lock(dirs[0] / "lock"))
    lock = scifs.Lock(dirs[1] / "lock")
    until(lock.locked)
    waiter = start(lock.acquire)
    waiter.wait_until_in("fcntl")
    holder.kill()
    assert waiter.result()


def test_dropping_a_lock_releases_it(dirs):
    assert scifs.Lock(dirs[0] / "lock").acquire()
    assert scifs.Lock(dirs[1] / "lock").acquire(timeout=TIMEOUT)


def test_objects_refuse_files_of_other_kinds(dirs):
    a = scifs.array(dirs[0] / "array", 3)
    lock, barrier = scifs.Lock(dirs[0] / "lock"), scifs.Barrier(dirs[0] / "barrier", 2)
    for misuse in (
        lambda: scifs.Condition(a.path),
        lambda: scifs.Barrier(lock.path, 2),
        lambda: scifs.array(barrier.path),
        lambda: scifs.Barrier(dirs[1] / "barrier", 3),
        lambda: scifs.Barrier(dirs[1] / "other", 0),
    ):
        with pytest.raises(ValueError):
            misuse()


def wait_at(condition):
    with condition:
        return condition.wait()


@pytest.mark.parametrize("call", ["acquire", "timed acquire", "condition", "barrier"])
def test_ctrl_c_interrupts_a_wait(dirs, start, call):
    lock, condition = scifs.Lock(dirs[1] / "lock"), scifs.Condition(dirs[1] / "condition")
    barrier = scifs.Barrier(dirs[1] / "barrier", 2)
    calls = {
        "acquire": lock.acquire,
        "timed acquire": lambda: lock.acquire(timeout=1000),
        "condition": lambda: wait_at(condition),
        "barrier": barrier.wait,
    }
    with scifs.Lock(dirs[0] / "lock"):
        child = start(calls[call])
        if call == "barrier":
            until(lambda: barrier.n_waiting)
        child.wait_until_in("fcntl" if "acquire" in call else "ioctl")
        child.interrupt()
        with pytest.raises(KeyboardInterrupt):
            child.result()
    assert barrier.broken == (call == "barrier")


def test_a_wait_continues_after_a_signal_handler_returns(dirs, start):
    lock, signals = scifs.Lock(dirs[0] / "lock"), scifs.array(dirs[0] / "signals", ())

    def acquire():
        signal.signal(signal.SIGINT, lambda *_: signals.fill(1))
        return lock.acquire()

    with lock:
        child = start(acquire)
        child.wait_until_in("fcntl")
        child.interrupt()
        until(lambda: signals == 1)
    assert child.result()


@pytest.mark.parametrize("separate_lock", [False, True])
def test_nodes_take_turns_with_a_condition(dirs, start, separate_lock):
    def play(me):
        turn = scifs.array(dirs[me] / "turn", (), int, consistency="lazy")
        condition = scifs.Condition(dirs[me] / "c", scifs.Lock(dirs[me] / "lock") if separate_lock else None)
        for _ in range(30):
            with condition:
                assert condition.wait_for(lambda: turn % 2 == me)
                turn[()] += 1
                condition.notify()

    for child in [start(play, me) for me in range(2)]:
        child.result()
    assert scifs.array(dirs[0] / "turn") == 60


def test_notify_all_wakes_every_waiter(dirs, start):
    children = [start(wait_at, scifs.Condition(dirs[node] / "c")) for node in (0, 1, 1)]
    for child in children:
        child.wait_until_in("ioctl")
    with (condition := scifs.Condition(dirs[0] / "c")):
        condition.notify_all()
    assert all(child.result() for child in children)


def test_a_condition_times_out_and_restores_its_lock(dirs):
    condition = scifs.Condition(dirs[0] / "c")
    with condition:
        with condition:
            condition.notify()
            assert not condition.wait(0.01) and not condition.wait(-1)
            assert condition.wait_for(list, 0.01) == []
        assert condition.locked()
    for call in condition.wait, condition.notify, condition.release:
        with pytest.raises(RuntimeError):
            call()


def test_a_barrier_keeps_threads_in_lockstep(dirs):
    rounds = []

    def work(me):
        barrier = scifs.Barrier(dirs[me % 2] / "b", 4, action=lambda: rounds.append(None))
        return [(barrier.wait(), len(rounds)) for _ in range(20)]

    with ThreadPoolExecutor(4) as pool:
        for number, results in enumerate(zip(*pool.map(work, range(4)), strict=True), 1):
            assert sorted(results) == [(index, number) for index in range(4)]


@pytest.mark.parametrize("cause", ["abort", "reset", "timeout", "action", "killed waiter"])
def test_a_barrier_breaks_until_it_is_reset(dirs, start, cause):
    barrier = scifs.Barrier(dirs[0] / "b", 2 if cause == "action" else 3, action=lambda: 1 / 0)
    remote = scifs.Barrier(dirs[1] / "b", barrier.parties)
    waiter = start(remote.wait)
    until(lambda: barrier.n_waiting == 1)
    if cause == "killed waiter":
        victim = start(barrier.wait)
        until(lambda: barrier.n_waiting == 2)
        victim.kill()
    elif cause in ("timeout", "action"):
        with pytest.raises(scifs.BrokenBarrierError if cause == "timeout" else ZeroDivisionError):
            barrier.wait(0.01)
    else:
        getattr(barrier, cause)()
    with pytest.raises(scifs.BrokenBarrierError):
        waiter.result()
    if cause != "reset":
        assert barrier.broken
        with pytest.raises(scifs.BrokenBarrierError):
            barrier.wait()
        barrier.reset()
    children = [start(remote.wait) for _ in range(barrier.parties)]
    assert {child.result() for child in children} == set(range(barrier.parties))


def test_a_party_that_is_killed_between_rounds_breaks_a_barrier_but_one_that_exits_does_not(dirs, start):
    barrier, remote = (scifs.Barrier(path / "b", 2) for path in dirs)
    child = start(remote.wait)
    barrier.wait()
    child.result()
    # The late party gives this one time to look for dead ones.
    victim = start(lambda: (time.sleep(0.6), remote.wait(), signal.pause()))
    barrier.wait()
    victim.kill()
    with pytest.raises(scifs.BrokenBarrierError):
        barrier.wait()


def test_a_barrier_that_nobody_has_open_starts_afresh(dirs):
    scifs.Barrier(dirs[0] / "b", 5).abort()
    assert scifs.Barrier(dirs[1] / "b", 1).wait() == 0

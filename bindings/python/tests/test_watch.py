"""Watches. The changes are made on another node."""

import asyncio
import errno
import os

import pytest
from support import TIMEOUT

import scifs


def test_iteration_reports_changes_until_the_directory_is_removed(dirs):
    with scifs.watch(dirs[0], recursive=True) as watch:
        assert watch.read(timeout=0.01) is None
        name = os.fsdecode(b"not utf-8 \xff")
        (dirs[1] / "a").write_text("data")
        (dirs[1] / "a").rename(dirs[1] / name)
        (dirs[1] / name).unlink()
        dirs[1].rmdir()
        assert [(event.kind, event.path, event.new_path) for event in watch] == [
            ("create", dirs[0] / "a", None),
            ("write", dirs[0] / "a", None),
            ("rename", dirs[0] / "a", dirs[0] / name),
            ("remove", dirs[0] / name, None),
            ("remove", dirs[0], None),
        ]


def test_a_watch_continues_on_another_node_from_a_revision(dirs):
    with scifs.watch(dirs[0]) as watch:
        (dirs[1] / "first").mkdir()
        (dirs[1] / "second").mkdir()
        assert next(watch).is_directory
    assert next(scifs.watch(dirs[1], since=watch.revision)).path == dirs[1] / "second"
    with pytest.raises(OSError, match="has expired") as raised:
        scifs.watch(dirs[1], since=1)
    assert raised.value.errno == errno.ERANGE


def test_async_iteration_lets_other_tasks_run_and_survives_cancellation(dirs):
    async def main():
        watch = scifs.watch(dirs[0])
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(anext(watch), 0.01)
        asyncio.get_running_loop().call_later(0.01, dirs[1].rmdir)
        return [event.kind async for event in watch]

    assert asyncio.run(asyncio.wait_for(main(), TIMEOUT)) == ["remove"]

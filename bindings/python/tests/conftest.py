"""Fixtures. The tests use the package's scifs command, or the one in SCIFS_BINARY."""

import multiprocessing
import tempfile
from pathlib import Path

import pytest
from support import Child

import scifs


@pytest.fixture
def failpoints(monkeypatch, tmp_path_factory):
    """Lets `support.expel_node` reach the nodes that the test starts."""
    monkeypatch.setenv("SCIFS_FAILPOINT_DIR", str(tmp_path_factory.mktemp("failpoints")))


@pytest.fixture(scope="session")
def mounts():
    with scifs.local_cluster(2, memory="128M", failure_timeout_ms=10000) as mountpoints:
        yield mountpoints


@pytest.fixture
def dirs(mounts):
    """A new directory, as each of the two nodes sees it."""
    name = Path(tempfile.mkdtemp(dir=mounts[0])).name
    return [mount / name for mount in mounts]


@pytest.fixture
def start():
    """Runs a function in another process, which is killed after the test."""
    children = []

    def start(function, *arguments, method="fork"):
        children.append(Child(multiprocessing.get_context(method), function, arguments))
        return children[-1]

    yield start
    for child in children:
        child.kill()

"""Fixtures. run.sh starts pytest as root, which only creates hosts and injects faults."""

import itertools
import multiprocessing
import os
import secrets
import subprocess

import pytest
from hosts import Host
from support import Child

# Ray's nodes and drivers authenticate each other with this token.
os.environ.update(RAY_AUTH_TOKEN=secrets.token_hex(32), RAY_USAGE_STATS_ENABLED="0")
_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def hub():
    subprocess.run(["ip", "link", "add", "hub", "up", "type", "bridge"], check=True)


@pytest.fixture(scope="module")
def new_host(hub):
    hosts = []

    def new_host():
        hosts.append(Host(next(_numbers)))
        return hosts[-1]

    yield new_host
    for host in hosts:
        host.switch_off()


@pytest.fixture
def start():
    """Runs a function on a host, in a process that is killed after the test."""
    children = []

    def start(host, function):
        def main():
            host.enter()
            return function()

        children.append(Child(multiprocessing.get_context("fork"), main, ()))
        return children[-1]

    yield start
    for child in children:
        child.kill()

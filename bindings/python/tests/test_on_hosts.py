"""`on_hosts` with this machine alone. tests/hosts/on_hosts.py has other hosts."""

import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest
from support import TIMEOUT, is_gone, processes_with, until

import scifs


def on_localhost(**options):
    return scifs.on_hosts(["localhost"], memory="64M", failure_timeout_ms=10000, **options)


def test_the_cluster_has_its_options_and_ends_with_the_block_while_an_array_is_mapped(start):
    with on_localhost(noexec=True) as cluster:
        assert isinstance(cluster, scifs.Cluster)
        usage = os.statvfs(cluster.mountpoint)
        assert usage.f_flag & os.ST_NOEXEC
        assert usage.f_blocks * usage.f_frsize == 64 << 20
        a = scifs.array(cluster.mountpoint / "a", 1000)
        start(a.fill, 2).result()
        assert a.sum() == 2000
        (name,) = cluster.nodes
        status = [scifs._command.find(), "status"]
        host = name.removesuffix("-0")
        assert host in subprocess.check_output(status, env=cluster.environment, text=True)
        cluster.check()
    assert is_gone(cluster.mountpoint)
    cluster.stop()
    with pytest.raises(OSError, match="has been stopped"):
        cluster.check()


def test_mistakes_raise_exceptions_that_name_them():
    with pytest.raises(ValueError, match="'a,b' contains a comma"):
        scifs.on_hosts(["a,b"])
    with pytest.raises(TypeError, match="list of names"):
        scifs.on_hosts("localhost")
    with pytest.raises(OSError, match="-oProxyCommand"):
        scifs.on_hosts(["-oProxyCommand=false"])
    with pytest.raises(OSError, match="did you mean fabric"):
        on_localhost(fabrik="tcp")


def test_the_cluster_survives_ctrl_c_a_default_timeout_and_a_child_that_stops_it(start):
    def run():
        os.setpgid(0, 0)
        socket.setdefaulttimeout(0.001)
        with on_localhost() as cluster:
            with pytest.raises(KeyboardInterrupt):
                os.killpg(0, signal.SIGINT)
                until(lambda: False)
            start(cluster.stop).result()
            assert cluster.mountpoint.is_mount()

    start(run).result()


def test_ctrl_c_ends_a_launcher_that_is_still_logging_in(start, tmp_path, monkeypatch):
    launcher = tmp_path / "scifs"
    launcher.write_text(f'#!/bin/sh\nln -s /proc/$$ "$0.proc"; exec sleep {2 * TIMEOUT}\n')
    launcher.chmod(0o755)
    monkeypatch.setenv("SCIFS_BINARY", str(launcher))
    child = start(on_localhost)
    until((tmp_path / "scifs.proc").exists)
    child.wait_until_in("recvfrom")
    child.interrupt()
    with pytest.raises(KeyboardInterrupt):
        child.result()
    assert not (tmp_path / "scifs.proc").exists()


def test_the_cluster_ends_if_its_process_is_killed_and_a_forked_child_lives_on(start, tmp_path):
    def run():
        os.setpgid(0, 0)
        with on_localhost() as cluster:
            start(signal.pause)
            (tmp_path / "link").symlink_to(cluster.mountpoint)
            signal.pause()

    child = start(run)
    try:
        until((tmp_path / "link").is_symlink)
        child.kill()
        until(lambda: is_gone((tmp_path / "link").readlink()))
    finally:
        os.killpg(child.process.pid, signal.SIGKILL)


def test_the_death_of_a_node_is_reported_by_check_and_at_the_end_of_the_block():
    with pytest.raises(OSError, match="cluster has failed"), on_localhost() as cluster:
        for pid in processes_with(cluster.mountpoint):
            if b"\0-f\0" in Path(f"/proc/{pid}/cmdline").read_bytes():
                os.kill(pid, signal.SIGKILL)
        with pytest.raises(OSError, match=r"the node on .* was killed"):
            until(cluster.check)
    assert is_gone(cluster.mountpoint)

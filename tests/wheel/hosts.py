"""Hosts with their own network, mounts, name and /tmp, on which an ordinary user runs programs."""

import contextlib
import ctypes
import os
import pwd
import subprocess
import sys
from pathlib import Path

import psutil

BIN = Path(sys.executable).parent
USER = pwd.getpwnam("nobody")
PR_SET_DUMPABLE = 4

_SET_UP = """
hostname "$0"; mount -t tmpfs none /tmp; mount -t tmpfs none /dev/shm
ip link set lo up; echo ready; exec sleep infinity
"""
_CONNECT = """
ip link add "$0" master hub up type veth peer name eth0 netns "$1"
nsenter --target "$1" --net sh -ec "
    ip address add $2/24 dev eth0; ip link set eth0 up; ip route add default via 10.45.0.254"
"""


class Host:
    def __init__(self, number):
        self.name, self.ip = f"host{number}", f"10.45.0.{number}"
        command = ["unshare", "--mount", "--net", "--uts", "sh", "-ec", _SET_UP, self.name]
        self._init = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert self._init.stdout.readline() == b"ready\n"
        self._proc = Path(f"/proc/{self._init.pid}")
        subprocess.run(["sh", "-ec", _CONNECT, self.name, str(self._init.pid), self.ip], check=True)

    def enter(self):
        """Move this process to the host, as the ordinary user."""
        libc = ctypes.CDLL(None)
        for kind in "net", "uts", "mnt":
            with open(self._proc / "ns" / kind) as namespace:
                assert libc.setns(namespace.fileno(), 0) == 0
        os.setgroups([])
        os.setgid(USER.pw_gid)
        os.setuid(USER.pw_uid)
        # Changing the user has made /proc/self inaccessible.
        libc.prctl(PR_SET_DUMPABLE, 1)
        os.chdir(Path.home())

    def start(self, program, *arguments, **options):
        """Start a program of the virtual environment, which is not activated."""
        return subprocess.Popen([BIN / program, *arguments], preexec_fn=self.enter, text=True, **options)

    def run(self, program, *arguments):
        process = self.start(program, *arguments, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        output = process.communicate()[0]
        assert process.returncode == 0, output
        return output

    @contextlib.contextmanager
    def without_fuse(self):
        def as_root(script):
            subprocess.run(["nsenter", f"--mount={self._proc}/ns/mnt", "sh", "-ec", script], check=True)

        as_root("""mkdir /tmp/dev; mount -t tmpfs -o mode=755 none /tmp/dev
            cp -a /dev/null /dev/zero /dev/urandom /tmp/dev; mkdir /tmp/dev/shm
            mount --bind /dev/shm /tmp/dev/shm; mount --move /tmp/dev /dev; rmdir /tmp/dev""")
        try:
            yield
        finally:
            as_root("umount --lazy /dev")

    def processes(self):
        namespace, found = (self._proc / "ns/net").readlink(), []
        for process in psutil.process_iter():
            with contextlib.suppress(OSError, psutil.Error):
                if Path(f"/proc/{process.pid}/ns/net").readlink() == namespace:
                    process.words = process.cmdline()
                    found.append(process)
        return found

    def daemons(self):
        return [p for p in self.processes() if p.words[:1] == [str(BIN / "scifs")] and "-f" in p.words]

    def traces(self):
        """Return the mounts, processes and files that a cluster has on this host."""
        mounts = [line for line in (self._proc / "mounts").read_text().splitlines() if "fuse.scifs" in line]
        processes = [p.words for p in self.processes() if "guard" in p.words or str(BIN / "scifs") in p.words]
        tmp = self._proc / "root/tmp"
        return [*mounts, *processes, *tmp.glob("scifs-job-*"), *tmp.glob(f"scifs-{USER.pw_uid}/job-*")]

    def switch_off(self):
        while processes := self.processes() if self._init.poll() is None else []:
            for process in processes:
                with contextlib.suppress(psutil.NoSuchProcess):
                    if process.pid != self._init.pid or len(processes) == 1:
                        process.kill()
            if len(processes) == 1:
                self._init.wait()

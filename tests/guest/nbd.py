#!/usr/bin/env python3
"""Runs a guest whose ext4 and swap devices are exports of a cluster on the host.

Usage: nbd.py SCIFS VMLINUX INITRAMFS [QEMU_OPTION...], or `cargo xtask test nbd`.

While a program in the guest swaps, a node that holds some of the pages is drained. The guest then migrates
to a QEMU that uses another node's exports of the same files.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

GUEST_MIB = 160
PROGRAM_MIB = 192
# The exporting node cannot hold all the swapped pages.
NODE_OPTIONS = "memory=128M,failure_timeout_ms=30000"
SOURCES = Path(__file__).resolve().parent
SCIFS, VMLINUX, INITRAMFS = map(os.path.abspath, sys.argv[1:4])

cleanup = ExitStack()


def run(*command: str | Path, stdin: bytes = b"") -> bytes:
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, check=True).stdout


def start(*command: str | Path) -> subprocess.Popen[str]:
    pipe = subprocess.PIPE
    process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, errors="replace")
    cleanup.callback(process.wait)
    cleanup.callback(process.kill)
    return process


def wait_for_line(process: subprocess.Popen[str], prefix: str) -> str:
    for line in process.stdout or []:
        print(line.rstrip(), flush=True)
        if line.startswith(prefix):
            return line
        assert not line.startswith("failed")
    raise AssertionError(f"the process exited before it printed {prefix!r}")


def build_initramfs() -> None:
    """Appends an archive with the test's programs, which the kernel unpacks over the first."""
    run("cc", "-O2", "-Wall", "-Werror", "-static", "-o", "swap", SOURCES / "swap.c")
    shutil.copy(SOURCES / "nbd-init.sh", "init")
    archive = run("busybox", "cpio", "-o", "-H", "newc", stdin=b"init\nswap\n")
    Path("initramfs").write_bytes(Path(INITRAMFS).read_bytes() + archive)


def start_guest(node: str, *options: str) -> subprocess.Popen[str]:
    """Exports the files of a node, and starts a QEMU that uses them."""
    wait_for_line(start(SCIFS, "nbd", f"dsm/{node}", "--socket", f"{node}.nbd"), "exporting")
    qemu = ["qemu-system-x86_64", "-nodefaults", "-no-user-config", "-no-reboot", "-display", "none"]
    qemu += ["-m", str(GUEST_MIB), "-serial", "stdio", "-qmp", f"unix:{node}.qmp,server=on,wait=off"]
    qemu += ["-kernel", VMLINUX, "-initrd", "initramfs", "-append"]
    qemu += [f"console=ttyS0 panic=-1 loglevel=4 mitigations=off tsc=reliable SWAP_MIB={PROGRAM_MIB}"]
    for name in ["ext4", "swap"]:
        qemu += ["-drive", f"file=nbd+unix:///{name}?socket={node}.nbd,format=raw,if=virtio,discard=unmap"]
    return start(*qemu, *sys.argv[4:], *options)


def qmp(node: str, command: str, arguments: dict[str, Any] | None = None) -> Any:
    with socket.socket(socket.AF_UNIX) as monitor:
        # QEMU creates the socket shortly after it starts.
        while monitor.connect_ex(f"{node}.qmp") != 0:
            time.sleep(0.05)
        messages = map(json.loads, monitor.makefile())
        replies = (message for message in messages if message.keys() & {"return", "error"})
        for request in [{"execute": "qmp_capabilities"}, {"execute": command, "arguments": arguments or {}}]:
            monitor.sendall(json.dumps(request).encode())
            reply = next(replies)
            assert "return" in reply, reply
        return reply["return"]


def migrate(source: str, target: str) -> subprocess.Popen[str]:
    guest = start_guest(target, "-incoming", "defer")
    qmp(target, "migrate-incoming", {"uri": "unix:migration"})
    # A guest that swaps keeps dirtying all of its memory, so the default limits would never be met.
    qmp(source, "migrate-set-parameters", {"downtime-limit": 5000, "max-bandwidth": 1 << 32})
    qmp(source, "migrate", {"uri": "unix:migration"})
    while (status := qmp(source, "query-migrate")["status"]) != "completed":
        assert status != "failed"
        time.sleep(0.1)
    return guest


def main() -> None:
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("timed out"))
    os.chdir(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="scifs-nbd-")))
    os.environ["SCIFS_RUNTIME_DIR"] = os.path.abspath("run")
    build_initramfs()
    run(SCIFS, "dev", "up", "--nodes", "4", "-o", NODE_OPTIONS, "dsm")
    cleanup.callback(run, SCIFS, "dev", "down", "dsm")
    run(SCIFS, "create", "dsm/n1/ext4", "--size", "64M", "--replicas", "2")
    run(SCIFS, "create", "dsm/n1/swap", "--size", "256M")
    run("mkfs.ext4", "-q", "-b", "4096", "dsm/n1/ext4")

    guest = start_guest("n1")
    wait_for_line(guest, "filled")
    donors = [json.loads(run(SCIFS, "status", f"dsm/{node}", "--json")) for node in ["n3", "n4"]]
    donor = max(donors, key=lambda status: status["memory"]["segments_bytes"])
    drained = json.loads(run(SCIFS, "drain", "dsm/n1", donor["name"], "--json"))
    print("drained:", drained)
    assert drained["handed_over_bytes"] > 4 << 20, "the donor held no swapped pages"
    guest = migrate("n1", "n2")
    print(file=guest.stdin, flush=True)
    swapped_in_pages = int(wait_for_line(guest, "pswpin").split()[1])
    assert swapped_in_pages >= (PROGRAM_MIB - GUEST_MIB) * 256
    wait_for_line(guest, "finished")

    print(run("e2fsck", "-f", "-n", "dsm/n2/ext4").decode())
    assert run("debugfs", "-R", "cat after", "dsm/n2/ext4") == Path("/bin/busybox").read_bytes()
    print("3 passed, 0 failed")


with cleanup:
    main()

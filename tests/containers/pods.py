"""Takes the pods of packaging/kubernetes through the life of a cluster. Usage: pods.py IMAGE"""

import errno
import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kubelet import Cluster, Pod, manifest
from support import TIMEOUT_SECONDS, Object, run, run_in_order, wait_until

MACHINES = ["ant", "bee", "cat"]
CONTENTS = {machine: os.urandom(4 << 20) for machine in MACHINES}

# Maps a file on the fast path, and reads it again after a line of input.
READER = """
import ctypes, sys
library = ctypes.CDLL(sys.argv[1])
library.scifs_map.restype = ctypes.c_void_p
library.scifs_how.restype = ctypes.c_char_p
address = library.scifs_map(sys.argv[2].encode(), 3)
print(library.scifs_how(ctypes.c_void_p(address)).decode(), flush=True)
input()
print(ctypes.string_at(address, 8))
"""

cluster = Cluster(sys.argv[1])
nodes: dict[str, Pod] = {}


def create_node(machine: str, has_state: bool = False) -> Pod:
    spec = manifest("scifs.yaml", "DaemonSet")["spec"]["template"]["spec"]
    nodes[machine] = Pod(cluster, machine, spec)
    if has_state:
        # What the value stateHostPath adds; chart.py checks that.
        spec["volumes"].append({"name": "state", "hostPath": {"path": "/state"}})
        nodes[machine].container["volumeMounts"].append({"name": "state", "mountPath": "/var/lib/scifs"})
        nodes[machine].container["args"].append("-ostate=/var/lib/scifs")
    return nodes[machine]


def start_nodes(machines: list[str], has_state: bool = False) -> None:
    pods = [create_node(machine, has_state) for machine in machines]
    cluster.publish(list(nodes.values()))
    for pod in pods:
        pod.start()
    for pod in pods:
        pod.wait_until_ready()


def mountpoint(machine: str) -> Path:
    """Returns the mountpoint as the host sees it."""
    return nodes[machine].host_path("/run/scifs-volume/dsm")


def status(machine: str) -> Object:
    report: Object = json.loads(nodes[machine].exec("scifs", "status", "--json").stdout)
    return report


def wait_for_one_cluster() -> str:
    def is_complete() -> bool:
        node = status("ant")
        addresses = {member["address"] for member in node["members"]}
        return addresses == {f"{pod.address}:7000" for pod in nodes.values()} and node["voters_settled"]

    wait_until("all pods are members", is_complete)
    (identifier,) = {status(machine)["cluster"] for machine in MACHINES}
    return str(identifier)


def write_files(machines: list[str]) -> None:
    for machine in machines:
        (mountpoint(machine) / machine).write_bytes(CONTENTS[machine])


def check_files(machines: list[str]) -> None:
    for machine in machines:
        assert (mountpoint("ant") / machine).read_bytes() == CONTENTS[machine], machine


def terminate(pod: Pod) -> subprocess.CompletedProcess[str]:
    hook = pod.pre_stop()
    pod.signal("TERM")
    assert pod.wait() == 0
    return hook


def terminate_all() -> None:
    cluster.publish([])
    with ThreadPoolExecutor() as pool:
        list(pool.map(terminate, nodes.values()))
    for machine in MACHINES:
        assert not mountpoint(machine).exists()


def the_image_runs_without_a_base_image() -> None:
    image = manifest("example-job.yaml", "Job")["spec"]["template"]["spec"]["containers"][0]["image"]
    options = ["--rm", "--privileged", "--network=none", "--cgroup-parent=/scifs-test"]
    run("podman", "run", *options, image, "doctor", "--require=kernel,userfaultfd,libraries")


def a_node_waits_for_a_listed_pod_and_nothing_can_be_written_meanwhile() -> None:
    deleted = create_node("old")
    del nodes["old"]
    run("ip", "link", "delete", deleted.name)
    ant = create_node("ant")
    cluster.publish([deleted, ant])
    ant.start()
    wait_until(
        "the probe explains", lambda: f"waiting for {deleted.address}" in ant.probe("startupProbe").stderr
    )
    assert ant.probe("readinessProbe").returncode != 0
    try:
        (mountpoint("ant") / "file").touch()
        raise AssertionError("a file was created on the host")
    except OSError as error:
        assert error.errno == errno.EROFS


def pods_with_different_lists_found_one_cluster() -> None:
    start_nodes(["bee", "cat"])
    nodes["ant"].wait_until_ready()
    wait_for_one_cluster()


def the_example_job_shares_memory_on_the_fast_path() -> None:
    job = manifest("example-job.yaml", "Job")["spec"]
    pods = []
    for index in range(job["completions"]):
        pod = Pod(cluster, MACHINES[index], job["template"]["spec"])
        pod.environment["JOB_COMPLETION_INDEX"] = str(index)
        pods.append(pod.start())
    for index, pod in enumerate(pods):
        assert pod.wait() == 0
        assert pod.log() == f"pod {index} of 3: sum {6 << 17}, served by userfaultfd\n"


def a_rolling_update_keeps_the_files_and_reaches_running_pods() -> None:
    before = wait_for_one_cluster()
    write_files(MACHINES)
    spec = manifest("example-job.yaml", "Job")["spec"]["template"]["spec"]
    spec["containers"][0]["command"] = ["sleep", "1000"]
    bystander = Pod(cluster, "bee", spec).start()
    for machine in MACHINES:
        hook = terminate(nodes[machine])
        assert hook.returncode == 0, hook
        start_nodes([machine])
    assert wait_for_one_cluster() == before
    check_files(MACHINES)
    assert bystander.exec("ls", "/scifs/dsm").stdout.split() == MACHINES


def a_killed_pod_returns_with_another_address_and_replaces_its_stale_mount() -> None:
    before = wait_for_one_cluster()
    nodes["cat"].kill()
    try:
        os.statvfs(mountpoint("cat"))
        raise AssertionError("the mount is not stale")
    except OSError as error:
        assert error.errno == errno.ENOTCONN
    start_nodes(["cat"])
    assert wait_for_one_cluster() == before
    assert (mountpoint("cat") / "ant").read_bytes() == CONTENTS["ant"]


def a_crashed_daemon_restarts_and_its_crash_guard_keeps_the_container() -> None:
    bee = nodes["bee"]
    library = Path(run("podman", "mount", bee.name).strip()) / "usr/lib/libscifs.so"
    command: list[str | Path] = [sys.executable, "-c", READER, library, mountpoint("bee") / "ant"]
    reader = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert reader.stdout and reader.stdout.readline() == "userfaultfd\n"
    (daemon,) = [pid for pid, line in bee.processes().items() if line.startswith("scifs -f")]
    os.kill(daemon, signal.SIGKILL)
    wait_until("the daemon restarts", lambda: "restarting it" in bee.log())
    bee.wait_until_ready()

    assert bee.pre_stop().returncode == 0
    bee.signal("TERM")
    wait_until("the container waits", lambda: "still attached" in bee.log())
    reader.communicate("\n", timeout=TIMEOUT_SECONDS)
    assert reader.returncode == -signal.SIGBUS
    assert bee.wait() == 0
    start_nodes(["bee"])


def all_pods_terminate_at_once() -> None:
    wait_for_one_cluster()
    terminate_all()


def checkpoints_survive_a_crash_of_all_pods_and_an_uninstallation() -> None:
    start_nodes(MACHINES, has_state=True)
    write_files(["ant"])
    # A node writes a checkpoint when it leaves.
    terminate(nodes["bee"])
    start_nodes(["bee"], has_state=True)
    wait_for_one_cluster()
    for pod in nodes.values():
        pod.kill()
    start_nodes(MACHINES, has_state=True)
    check_files(["ant"])

    write_files(MACHINES)
    terminate_all()
    start_nodes(MACHINES, has_state=True)
    check_files(MACHINES)


try:
    failed = run_in_order(
        [
            the_image_runs_without_a_base_image,
            a_node_waits_for_a_listed_pod_and_nothing_can_be_written_meanwhile,
            pods_with_different_lists_found_one_cluster,
            the_example_job_shares_memory_on_the_fast_path,
            a_rolling_update_keeps_the_files_and_reaches_running_pods,
            a_killed_pod_returns_with_another_address_and_replaces_its_stale_mount,
            a_crashed_daemon_restarts_and_its_crash_guard_keeps_the_container,
            all_pods_terminate_at_once,
            checkpoints_survive_a_crash_of_all_pods_and_an_uninstallation,
        ]
    )
    if failed:
        cluster.print_logs()
finally:
    cluster.close()
sys.exit(failed)

"""Runs the pods of the rendered chart under podman, as a kubelet would.

Each pod has a network namespace with a new address. A machine is a directory that holds its host paths, and
all machines share the PID namespace of the test. dnsmasq stands in for the headless Service.
"""

import contextlib
import itertools
import json
import os
import re
import signal
import subprocess
from pathlib import Path

import yaml  # type: ignore[import-untyped]
from support import MANIFESTS, Object, attempt, run, wait_until

WORK = Path("/run/test")
GATEWAY = "10.88.7.1"
CGROUP = "scifs-test"
PROPAGATION = {None: "rprivate", "HostToContainer": "rslave", "Bidirectional": "rshared"}
PODMAN_CONFIG = """
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "crun"
"""


def manifest(file: str, kind: str) -> Object:
    objects: list[Object] = list(yaml.safe_load_all((MANIFESTS / file).read_text()))
    return next(item for item in objects if item["kind"] == kind)


class Cluster:
    def __init__(self, image: str) -> None:
        for directory in ["/run", "/dev/shm", "/var/lib", "/var/cache"]:
            run("mount", "-t", "tmpfs", "-o", "mode=755", "none", directory)
        run("mount", "--make-shared", "/run")
        WORK.mkdir()
        self.confine_cgroups()
        (WORK / "containers.conf").write_text(PODMAN_CONFIG)
        os.environ["CONTAINERS_CONF"] = str(WORK / "containers.conf")
        run("podman", "load", "--input", image)

        self.secret = os.urandom(32)
        self.numbers = itertools.count(2)
        self.pods: list[Pod] = []
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "pods", "up", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", "pods")
        search = "scifs.svc.cluster.local svc.cluster.local cluster.local"
        (WORK / "resolv.conf").write_text(f"nameserver {GATEWAY}\nsearch {search}\noptions ndots:5\n")
        (WORK / "hosts").touch()
        options = ["--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"]
        run("dnsmasq", *options, f"--addn-hosts={WORK}/hosts", f"--pid-file={WORK}/dnsmasq.pid")

    @staticmethod
    def confine_cgroups() -> None:
        """Mounts version 1 hierarchies again, at the test's own cgroups. crun refuses a hybrid setup."""
        mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
        hierarchies = [(path, options) for _, path, kind, options, *_ in mounts if kind == "cgroup"]
        if hierarchies:
            run("umount", "--lazy", "/sys/fs/cgroup")
            run("mount", "-t", "tmpfs", "none", "/sys/fs/cgroup")
        for path, options in hierarchies:
            run("mount", "--mkdir", "-t", "cgroup", "-o", options, "cgroup", path)

    def publish(self, pods: list[Pod]) -> None:
        """Sets the addresses of the Service, which can lag behind the pods."""
        name = manifest("scifs.yaml", "Service")["metadata"]["name"]
        (WORK / "hosts").write_text(
            "".join(f"{pod.address} {name}.scifs.svc.cluster.local\n" for pod in pods)
        )
        os.kill(int((WORK / "dnsmasq.pid").read_text()), signal.SIGHUP)

    def print_logs(self) -> None:
        for pod in self.pods:
            print(f"--- {pod.name}", *pod.log().splitlines()[-12:], sep="\n")

    def close(self) -> None:
        """Removes the cgroups, which unlike everything else would outlive the namespaces."""
        attempt("podman", "rm", "--all", "--force", "--time=0")
        root = Path("/sys/fs/cgroup")
        for top in [*root.glob(CGROUP), *root.glob(f"*/{CGROUP}")]:
            wait_until(f"{top} is removed", lambda top=top: remove_cgroup(top))  # type: ignore[misc]


def remove_cgroup(top: Path) -> bool:
    for directory, _, _ in os.walk(top, topdown=False):
        with contextlib.suppress(OSError):
            os.rmdir(directory)
    return not top.exists()


class Pod:
    def __init__(self, cluster: Cluster, machine: str, spec: Object) -> None:
        number = next(cluster.numbers)
        self.cluster = cluster
        self.machine = machine
        self.spec = spec
        (self.container,) = spec["containers"]
        self.name = f"{machine}-{number}"
        self.address = f"10.88.7.{number}"
        self.environment: dict[str, str] = {}
        cluster.pods.append(self)
        run("ip", "netns", "add", self.name)
        run(
            "ip",
            "link",
            "add",
            self.name,
            "up",
            "master",
            "pods",
            "type",
            "veth",
            "peer",
            "eth0",
            "netns",
            self.name,
        )
        setup = f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n"
        run("ip", "-netns", self.name, "-batch", "-", stdin=setup)

    def host_path(self, path: str) -> Path:
        return WORK / self.machine / path.lstrip("/")

    def start(self) -> Pod:
        fields = {
            "spec.nodeName": self.machine,
            "status.podIP": self.address,
            "metadata.labels['batch.kubernetes.io/controller-uid']": "1234",
        }
        for variable in self.container["env"]:
            value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            self.environment[variable["name"]] = value
        words = self.container["command"] + self.container.get("args", [])
        words = [re.sub(r"\$\((\w+)\)", lambda name: self.environment[name[1]], word) for word in words]

        options = [
            f"--name={self.name}",
            f"--cgroup-parent=/{CGROUP}",
            f"--network=ns:/run/netns/{self.name}",
        ]
        options += ["--no-hosts", f"--volume={WORK}/resolv.conf:/etc/resolv.conf:ro"]
        options += [f"--env={name}={value}" for name, value in self.environment.items()]
        options += [self.volume_option(mount) for mount in self.container["volumeMounts"]]
        options += self.security_options()
        if limit := self.container.get("resources", {}).get("limits", {}).get("memory"):
            options.append(f"--memory={limit.removesuffix('i')}")
        image = self.container["image"]
        run(
            "podman",
            "run",
            "--detach",
            "--pull=never",
            *options,
            f"--entrypoint={words[0]}",
            image,
            *words[1:],
        )
        return self

    def volume_option(self, mount: Object) -> str:
        volume = next(volume for volume in self.spec["volumes"] if volume["name"] == mount["name"])
        source = WORK / self.name / mount["name"]
        if "hostPath" in volume:
            source = self.host_path(volume["hostPath"]["path"])
        source.mkdir(parents=True, exist_ok=True)
        if "secret" in volume:
            (source / "secret").write_bytes(self.cluster.secret)
            (source / "secret").chmod(volume["secret"]["defaultMode"])
        access = "ro" if mount.get("readOnly") else "rw"
        return f"--volume={source}:{mount['mountPath']}:{access},{PROPAGATION[mount.get('mountPropagation')]}"

    def security_options(self) -> list[str]:
        options = ["--pid=host"] if self.spec.get("hostPID") else []
        context = self.spec.get("securityContext", {}) | self.container["securityContext"]
        if "runAsUser" in context:
            options.append(f"--user={context.pop('runAsUser')}:{context.pop('runAsGroup')}")
        known = {
            "privileged: true": "--privileged",
            "readOnlyRootFilesystem: true": "--read-only",
            "allowPrivilegeEscalation: false": "--security-opt=no-new-privileges",
            'capabilities: {"drop": ["ALL"]}': "--cap-drop=all",
            'seccompProfile: {"type": "Unconfined"}': "--security-opt=seccomp=unconfined",
        }
        return options + [known[f"{key}: {json.dumps(value)}"] for key, value in context.items()]

    def exec(self, *command: str) -> subprocess.CompletedProcess[str]:
        return attempt("podman", "exec", self.name, *command)

    def probe(self, kind: str) -> subprocess.CompletedProcess[str]:
        return self.exec(*self.container[kind]["exec"]["command"])

    def wait_until_ready(self) -> None:
        for kind in ["startupProbe", "readinessProbe"]:
            wait_until(f"{self.name} passes its {kind}", lambda kind=kind: self.probe(kind).returncode == 0)  # type: ignore[misc]

    def pre_stop(self) -> subprocess.CompletedProcess[str]:
        return self.exec(*self.container["lifecycle"]["preStop"]["exec"]["command"])

    def signal(self, name: str) -> None:
        """Signals the main process, unless it has exited."""
        attempt("podman", "kill", f"--signal={name}", self.name)

    def wait(self) -> int:
        """Waits for the container's exit status, and then takes the pod's address away."""
        status = int(run("podman", "wait", self.name))
        run("ip", "link", "delete", self.name)
        return status

    def kill(self) -> None:
        """Kills all processes at once, as the OOM killer does."""
        run("podman", "kill", "--signal=STOP", self.name)
        for pid in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.wait()

    def processes(self) -> dict[int, str]:
        """Returns the command line of each process in the container."""
        identifier = run("podman", "inspect", "--format={{.Id}}", self.name).strip()
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if f"libpod-{identifier}" in (process / "cgroup").read_text():
                    found[int(process.name)] = (process / "cmdline").read_text().replace("\0", " ")
        return found

    def log(self) -> str:
        result = attempt("podman", "logs", self.name)
        return result.stdout + result.stderr

"""Installs the Helm chart on a real API server with its controllers, but without kubelets.

Usage: chart.py DIRECTORY_OF_PROGRAMS VERSION
"""

import base64
import json
import os
import subprocess
import sys
from pathlib import Path

from support import MANIFESTS, SOURCE, Object, attempt, run, run_in_order, wait_until

WORK = Path("/run/test")
CHART = SOURCE / "packaging/helm/scifs"
MACHINES = ["ant", "bee", "cat"]


def start(program: str, *options: str) -> None:
    with (WORK / f"{program}.log").open("w") as log:
        subprocess.Popen([program, *options], stdout=log, stderr=log, cwd=WORK)


def start_control_plane() -> None:
    run("mount", "-t", "tmpfs", "none", "/run")
    WORK.mkdir()
    run("ip", "link", "set", "lo", "up")
    os.environ.update(PATH=f"{sys.argv[1]}:{os.environ['PATH']}", HOME=str(WORK), KUBECONFIG=f"{WORK}/config")
    token = os.urandom(16).hex()
    (WORK / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    start("etcd")
    start(
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        "--bind-address=127.0.0.1",
        "--advertise-address=10.0.0.1",
        "--service-cluster-ip-range=10.96.0.0/24",
        "--cert-dir=.",
        "--token-auth-file=tokens",
        "--authorization-mode=RBAC",
        "--allow-privileged",
        "--service-account-issuer=test",
        # The server generates this key before it reads these options.
        "--service-account-key-file=apiserver.key",
        "--service-account-signing-key-file=apiserver.key",
    )
    kubectl("config", "set-cluster", "test", "--server=https://127.0.0.1:6443", "--insecure-skip-tls-verify")
    kubectl("config", "set-credentials", "admin", f"--token={token}")
    kubectl("config", "set-context", "test", "--cluster=test", "--user=admin", "--namespace=scifs")
    kubectl("config", "use-context", "test")
    wait_until("the API server is ready", lambda: attempt("kubectl", "get", "--raw=/readyz").returncode == 0)
    controllers = "daemonset,job,endpointslice,serviceaccount,garbagecollector"
    start(
        "kube-controller-manager",
        "--kubeconfig=config",
        "--leader-elect=false",
        f"--controllers={controllers}",
    )
    kubectl("create", "namespace", "scifs")
    for name in MACHINES:
        metadata = {"name": name, "labels": {"kubernetes.io/os": "linux"}}
        kubectl("create", "-f-", stdin=json.dumps({"apiVersion": "v1", "kind": "Node", "metadata": metadata}))
    kubectl("taint", "nodes", "--all", "node.kubernetes.io/not-ready-")


def kubectl(*arguments: str | Path, stdin: str = "") -> str:
    return run("kubectl", *arguments, stdin=stdin)


def get(kind: str, selector: str = "app.kubernetes.io/name=scifs") -> list[Object]:
    items: list[Object] = json.loads(kubectl("get", kind, "-l", selector, "-ojson"))["items"]
    return items


def install(*values: str) -> None:
    run("helm", "upgrade", "--install", "scifs", CHART, *(f"--set={value}" for value in values))


def pod_spec() -> Object:
    spec: Object = get("daemonsets")[0]["spec"]["template"]["spec"]
    return spec


def secret() -> bytes:
    return base64.b64decode(get("secrets")[0]["data"]["secret"])


def the_chart_passes_lint_and_has_the_version_of_the_image() -> None:
    run("helm", "lint", "--strict", "--kube-version=1.34.0", CHART)
    lines = run("helm", "show", "chart", CHART).splitlines()
    assert f"version: {sys.argv[2]}" in lines and f"appVersion: {sys.argv[2]}" in lines, lines


def the_manifests_are_what_render_sh_generates_and_the_server_accepts_them() -> None:
    run(MANIFESTS / "render.sh", WORK)
    for name in ["scifs.yaml", "example-job.yaml"]:
        run("diff", "-u", MANIFESTS / name, WORK / name)
        kubectl(
            "apply", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "-f", MANIFESTS / name
        )


def mistakes_in_values_are_refused() -> None:
    for value, message in [("memory=8G", "memory"), ("memroy=8Gi", "memroy"), ("options.join=x", "itself")]:
        result = attempt("helm", "install", "scifs", CHART, f"--set={value}")
        assert result.returncode != 0 and message in result.stderr, result


def each_machine_gets_a_pod_that_the_service_publishes_before_it_is_ready() -> None:
    install()
    wait_until("the pods exist", lambda: len(get("pods")) == len(MACHINES))
    addresses = set()
    for number, pod in enumerate(get("pods"), 2):
        address = f"10.88.7.{number}"
        addresses.add(address)
        patch = json.dumps({"status": {"podIP": address, "podIPs": [{"ip": address}]}})
        kubectl("patch", "pod", pod["metadata"]["name"], "--subresource=status", "-p", patch)
        binding = {"kind": "Binding", "metadata": {"name": pod["metadata"]["name"]}}
        affinity = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        binding["target"] = {"name": affinity["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]}
        kubectl("create", "--validate=false", "-f-", stdin=json.dumps({"apiVersion": "v1", **binding}))

    def published() -> set[str]:
        endpoints = [endpoint for part in get("endpointslices") for endpoint in part["endpoints"] or []]
        return {endpoint["addresses"][0] for endpoint in endpoints if endpoint["conditions"]["ready"]}

    wait_until("the addresses are published", lambda: published() == addresses)


def an_upgrade_keeps_the_secret_and_applies_the_values() -> None:
    before = secret()
    assert len(before) == 32
    (WORK / "values.yaml").write_text("options: {checkpoint_s: 1000000, encrypt: off, allow_other: false}")
    values = "--set=memory=8Gi,stateHostPath=/state,hostNetwork=true"
    run("helm", "upgrade", "scifs", CHART, values, "--values", WORK / "values.yaml")
    assert secret() == before
    spec = pod_spec()
    (container,) = spec["containers"]
    assert container["resources"]["limits"] == {"memory": "8448Mi"}
    assert container["args"] == [
        "-oname=$(NODE_NAME),memory=8192M,secret=/etc/scifs/secret",
        "-ostate=/var/lib/scifs",
        "-ocheckpoint_s=1000000",
        "-oencrypt=off",
        "-ofast_path_users=65532",
    ], container["args"]
    assert {"name": "state", "mountPath": "/var/lib/scifs"} in container["volumeMounts"]
    assert spec["volumes"][-1]["hostPath"]["path"] == "/state"
    assert spec["dnsPolicy"] == "ClusterFirstWithHostNet"


def the_example_job_gets_a_pod_for_each_index() -> None:
    kubectl("create", "-f", MANIFESTS / "example-job.yaml")
    wait_until("the pods exist", lambda: len(get("pods", "job-name")) == 3)
    for pod in get("pods", "job-name"):
        assert "batch.kubernetes.io/controller-uid" in pod["metadata"]["labels"]
        assert "JOB_COMPLETION_INDEX" in [
            variable["name"] for variable in pod["spec"]["containers"][0]["env"]
        ]
    kubectl("delete", "job", "scifs-example")


def a_new_installation_has_another_secret_or_the_existing_one() -> None:
    before = secret()
    run("helm", "uninstall", "scifs")
    assert not get("daemonsets,services,secrets")
    install()
    assert secret() != before
    install("existingSecret=mine", "updateStrategy=OnDelete")
    assert not get("secrets")
    assert pod_spec()["volumes"][1]["secret"]["secretName"] == "mine"


failed = run_in_order(
    [
        start_control_plane,
        the_chart_passes_lint_and_has_the_version_of_the_image,
        the_manifests_are_what_render_sh_generates_and_the_server_accepts_them,
        mistakes_in_values_are_refused,
        each_machine_gets_a_pod_that_the_service_publishes_before_it_is_ready,
        an_upgrade_keeps_the_secret_and_applies_the_values,
        the_example_job_gets_a_pod_for_each_index,
        a_new_installation_has_another_secret_or_the_existing_one,
    ]
)
if failed:
    for log in WORK.glob("*.log"):
        print(f"--- {log.name}", *log.read_text().splitlines()[-10:], sep="\n")
sys.exit(failed)

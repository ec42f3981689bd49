"""scifs status, top and dashboard, as a user runs them in a second terminal while a job is running."""

import json
import os
import shlex
import signal
import subprocess

from conftest import PATH, TIMEOUT, wait_until

HOSTS = "--hosts h1,bob@h2"
NAMES = ["h0", "h1", "bob@h2"]
USAGE = 1
AS_BOB = "setpriv --reuid 4343 --regid 4344 --clear-groups"
# These run until their standard input ends.
WAIT = "sh -c 'echo ready; exec cat'"
SPIN = """sh -c 'awk "BEGIN { for (;;); }" & echo ready; cat; kill $!'"""
OBSERVER = """
import socket, sys
node = socket.socket(socket.AF_UNIX)
node.connect("\\0scifs/observers/" + sys.argv[1])
node.sendall(b'{"call":{"sample":"Readable"}}\\n')
print(node.makefile().readline())
"""


def shell(hosts, script, host=0, as_root=False):
    command = [hosts.on, *["--root"] * as_root, str(host), PATH, "sh", "-c", script]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)


def output_of(hosts, script, **where):
    result = shell(hosts, script, **where)
    assert result.returncode == 0, result.stderr
    return result.stdout


def start(hosts, script):
    job = hosts.start(script)
    assert job.stdout.readline() == "ready\n", job.stderr.read()
    return job


def report_when(hosts, condition, script="scifs top --json --interval 0.5", **where):
    """Return the first report that meets the condition. On a busy machine, any host may be silent in one."""
    reports = []

    def is_met():
        reports.append(json.loads(output_of(hosts, script, **where)))
        return condition(reports[-1])

    wait_until(is_met, lambda: reports[-1])
    return reports[-1]


def states(report):
    return [host["state"] for host in report["hosts"]]


def computes(host, program):
    names = [it["name"] for it in host.get("programs", [])]
    return program in names and host["busy_cpus"] > 0 and host["process_bytes"] > 0


def test_a_process_that_is_away_is_seen_from_every_host_and_watchers_do_not_hold_the_job(hosts):
    # The second terminal does not have this variable.
    job = start(hosts, f"TMPDIR=/var/tmp scifs spread {HOSTS} --distribute remote -- {SPIN}")

    def is_away(report):
        return any(
            computes(host, "awk") and host["sent_bytes_per_second"] > 0 for host in report["hosts"][1:]
        )

    report = report_when(hosts, is_away)
    assert [host["name"] for host in report["hosts"]] == NAMES
    assert report["command"].startswith(f"scifs spread {HOSTS} --distribute remote -- sh")
    copy = f"{AS_BOB} /home/bob/.cache/scifs/bin/*/scifs top --json --interval 0.5"
    assert report_when(hosts, is_away, copy, host=2, as_root=True)["id"] == report["id"]

    text = output_of(hosts, "scifs status")
    assert "bob@h2" in text and "BUSY CPUS" in text
    assert not any(word in text.lower() for word in ["quorum", "lock", "leader"]), text

    dashboard = hosts.start("exec scifs dashboard --interval 0.1")
    url = dashboard.stdout.readline().strip()
    get = f"/usr/bin/python3 -c 'import urllib.request as r; print(r.urlopen(\"{url}\").read().decode())'"
    assert "bob@h2" in output_of(hosts, get)
    job.communicate(timeout=TIMEOUT)
    assert job.returncode == 0
    wait_until(lambda: "ENDED" in output_of(hosts, get), lambda: output_of(hosts, get))
    wait_until(lambda: hosts.remains() == ["scifs dashboard --interval 0.1 "], hosts.remains)
    dashboard.terminate()
    hosts.finish(dashboard, -signal.SIGTERM)


def test_silent_hosts_are_shown_without_a_quorum_and_only_the_programs_locks_are(hosts):
    script = '[ $SCIFS_RANK = 0 ] || exit 0; cd $SCIFS_MOUNT/job; exec flock data sh -c "echo ready; cat"'
    job = start(hosts, f"scifs run {HOSTS} -o failure_timeout_ms=600000 --state job -- sh -c '{script}'")
    report = report_when(hosts, lambda report: states(report) == ["up"] * 3 and report["locks"])
    assert [(lock["path"], lock["node"]) for lock in report["locks"]] == [("job/data", "h0")]

    nodes = [pid for host in [1, 2] for pid, line in hosts.processes(host).items() if "secret=" in line]
    for node in nodes:
        os.kill(node, signal.SIGSTOP)
    report = report_when(hosts, lambda report: states(report) == ["up", "silent", "silent"])
    assert [problem.split()[0] for problem in report["problems"]] == NAMES[1:]
    assert (report["health"], report["gain"]["benefit"]) == ("degraded", "unknown")
    assert "quorum" not in json.dumps(report)
    for node in nodes:
        os.kill(node, signal.SIGCONT)
    report_when(hosts, lambda report: report["health"] == "ok")
    hosts.finish(job, 0)


def test_several_jobs_are_told_apart_by_their_ids(hosts):
    commands = ["scifs with-cluster --", "scifs spread --nodes 2 --", "scifs run --nodes 1 --state job --"]
    jobs = [start(hosts, f"{command} {WAIT}") for command in commands]
    listed = report_when(hosts, lambda status: len(status["jobs"]) == 3, "scifs status --json")["jobs"]
    assert [job["command"].partition(" sh ")[0] for job in listed] == commands
    assert [[host["name"] for host in job["hosts"]] for job in listed] == [["h0"], ["n1", "n2"], ["n1"]]

    refusal = shell(hosts, "scifs top")
    assert refusal.returncode == USAGE
    assert all(f"scifs top {job['id']}" in refusal.stderr for job in listed), refusal.stderr
    chosen = json.loads(output_of(hosts, f"scifs top --json --interval 0.5 {listed[1]['id']}"))
    assert chosen["command"] == listed[1]["command"]
    for job in jobs:
        job.communicate(timeout=TIMEOUT)
    hosts.wait_until_tidy()
    assert "you have no job" in shell(hosts, "scifs top").stderr


def test_another_user_sees_nothing_of_a_job_even_if_its_mount_is_shared(hosts):
    script = f"scifs with-cluster -o allow_other -- {WAIT}"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([hosts.on, "--root", "0", PATH, "sh", "-c", script], text=True, **pipes) as job:
        assert job.stdout.readline() == "ready\n"
        assert "with-cluster" in output_of(hosts, "scifs status", as_root=True)
        assert "you have no job" in shell(hosts, "scifs top").stderr
        device = "$(grep fuse.scifs /proc/self/mountinfo | cut -d' ' -f3)"
        answer = json.loads(output_of(hosts, f"/usr/bin/python3 -c {shlex.quote(OBSERVER)} {device}"))
        assert [node["job_note"] for node in answer["sample"]["nodes"]] == [None]
    hosts.wait_until_tidy()

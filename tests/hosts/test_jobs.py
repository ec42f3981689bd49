"""Jobs with --hosts, and all the ways in which they end. bob has other IDs than alice."""

import contextlib
import os
import re
import select
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from conftest import SOURCES, TIMEOUT, wait_until

HOSTS = "--hosts h1,bob@h2"
TEAM = f"scifs spread {HOSTS} --threads 1 --distribute always -- ./team"
EVERYWHERE = f"scifs with-cluster {HOSTS} --"
BANNER = "scifs: 3 hosts over TCP (eth0, 10.77.0.1)\n"
FAILED = 32
PYTHON = "/usr/bin/python3"
MAKEFILE = """\
sum: $(patsubst %.c,%.o,$(wildcard *.c))
\t$(CC) -o $@ $(sort $^)
"""


def start_team(hosts):
    job = hosts.start(f"exec {TEAM} wait")
    assert job.stdout.readline() == "3 ranks\n", job.stderr.read()
    return job


def is_stopped(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("T")


@pytest.fixture
def bare_hosts(hosts):
    """Return hosts of which only h0 has make, the compiler and Python."""
    programs = [Path("/usr/bin", name).resolve() for name in ["make", "cc", "as", "ld", "python3"]]
    directories = [Path("/usr/include"), Path("/usr/lib/gcc"), *Path("/usr/lib").glob("python3*")]
    mounts = {path: "--bind /dev/null" for path in programs} | {path: "-t tmpfs none" for path in directories}
    with contextlib.ExitStack() as cleanup:
        for host in [1, 2]:
            for path, source in mounts.items():
                hosts.as_root(host, f"mount --no-mtab {source} {path}")
                cleanup.callback(hosts.as_root, host, f"umount --no-mtab --lazy {path}")
        yield hosts


def test_an_openmp_program_has_the_pipes_and_the_exit_code(hosts):
    text = "line\n" * 50_000
    assert hosts.run(f"{TEAM} filter", 7, text) == ("3 ranks\n" + text, BANNER)


def test_compare_gives_both_runs_the_input_and_prints_their_times(hosts):
    program = "sh -c 'nproc; cat; echo $0' --compare"
    output, errors = hosts.run(f"echo text > input && scifs spread {HOSTS} --compare -- {program} < input")
    plain_cpus, *plain, job_cpus, text, argument = output.split()
    assert plain == [text, argument] == ["text", "--compare"]
    assert int(job_cpus) > int(plain_cpus)
    assert re.search(r"without SciFS [\d.]+ s, with SciFS [\d.]+ s: the speed-up is [\d.]+\n$", errors)


def test_compare_refuses_a_pipe_and_reports_a_failed_run(hosts):
    output, errors = hosts.run(f"echo text | scifs spread {HOSTS} --compare -- cat", 1)
    assert output == ""
    assert "cannot give a pipe to two runs" in errors
    _, errors = hosts.run(f"scifs spread {HOSTS} --compare -- false < /dev/null", 32)
    assert "the run without SciFS has failed (exit status: 1)" in errors


def test_compare_runs_java_too(hosts):
    output, errors = hosts.run(f"scifs java {HOSTS} --timeout 170 --compare --version < /dev/null")
    assert output.count("Runtime Environment") == 2
    assert "the speed-up is" in errors


def test_make_compiles_on_hosts_that_have_no_compiler(bare_hosts):
    project = bare_hosts.path(0, "project")
    bare_hosts.run("mkdir project")
    (project / "Makefile").write_text(MAKEFILE)
    parts = [f"part{number}" for number in range(3)]
    for part in parts:
        source = f'#include <stdio.h>\nint {part}(void) {{ return puts("{part}"); }}\n'
        (project / f"{part}.c").write_text(source)
    calls = "".join(f"int {part}(void); {part}(); " for part in parts)
    (project / "main.c").write_text(f"int main(void) {{ {calls}}}\n")
    make = "make --silent -j3 CFLAGS=-O2"
    report = "./sum && sha256sum sum *.o && rm sum *.o"
    native, _ = bare_hosts.run(f"cd project && {make} && {report}")

    spread = f"scifs spread {HOSTS} --distribute remote -- env LD_PRELOAD=$HOME/where.so AWAY_LOG=away"
    assert bare_hosts.run(f"cd project && {spread} {make} && {report}")[0] == native
    away = (project / "away").read_text().split()
    assert [away.count(program) for program in ["cc1", "as", "ld"]] == [len(parts) + 1, len(parts) + 1, 1]
    shutil.rmtree(project)


# Under timeout(1), Python is not the job's first process, so it moves as a whole with its threads.
@pytest.mark.parametrize("placement", ["--threads 1 --", f"--distribute remote -- timeout {TIMEOUT}"])
@pytest.mark.parametrize("library", ["multiprocessing", "joblib"])
def test_python_workers_run_on_hosts_that_have_no_python(bare_hosts, library, placement):
    program = f"{PYTHON} workers.py {library}"
    native, _ = bare_hosts.run(f"NATIVE=1 {program}")
    assert native
    assert bare_hosts.run(f"scifs spread {HOSTS} {placement} {program}")[0] == native


def test_a_java_program_finds_a_jdk_on_each_host(hosts):
    classes = hosts.path(0, "classes")
    subprocess.run(
        ["javac", "--release", "17", "-d", classes, SOURCES / "tests/integration/cli/Job.java"], check=True
    )
    hosts.path(0, "options").write_text("-Dgiven=\"a \\\n   b\"'\\tc' # A comment\n-jar app.jar echo @x\n")
    plain, _ = hosts.run("jar -c -f app.jar -e Job -C classes . && java @options @y", 7, "input\n")
    output, errors = hosts.run(f"scifs java {HOSTS} --timeout 170 @options @y", 7, "input\n")
    # On a busy machine, even this job waits for its pages long enough to get the hint.
    lines = [line for line in errors.splitlines(keepends=True) if "the job is slowed down by" not in line]
    assert (output, "".join(lines)) == (plain, BANNER)
    job = hosts.start(f"exec scifs java {HOSTS} -Xlog:gc:file=scifs/gc.log -jar app.jar wait")
    assert job.stdout.readline() == "ready\n", job.stderr.read()
    status, _ = hosts.start("scifs status").communicate(timeout=TIMEOUT)
    assert f"scifs java {HOSTS}" in status and "Locks" not in status
    job.terminate()
    assert job.stdout.readline() == "hook saw 3 processes\n"
    hosts.finish(job, 128 + signal.SIGTERM)


def test_private_files_belong_to_the_user_of_each_host(hosts):
    script = """cd $SCIFS_MOUNT; mkdir $SCIFS_RANK; [ $(umask) = 0077 ]
        hostname >$SCIFS_RANK/new; mv $SCIFS_RANK/new $SCIFS_RANK/name
        next=$(((SCIFS_RANK + 1) % 3))/name
        until [ -e $next ]; do sleep 0.05; done
        chmod 400 $next; chown $(id -u):$(id -g) $next; scifs checkpoint . /tmp/image >/dev/null
        echo $SCIFS_RANK $(cat $next) $(stat -c %U:%G $next)"""
    output, _ = hosts.run(f"umask 077; {EVERYWHERE} sh -ec '{script}' | sort")
    assert output == "0 h1 alice:alice\n1 h2 alice:alice\n2 h0 bob:bob\n"


def test_the_lines_of_all_ranks_arrive_whole_and_in_order(hosts):
    output, _ = hosts.run(f"{EVERYWHERE} sh -c 'seq -f \"$SCIFS_RANK %g\" 100000'")
    for rank in "012":
        assert [line for line in output.splitlines() if line[0] == rank] == [
            f"{rank} {n + 1}" for n in range(100_000)
        ]


def test_a_prompt_appears_without_the_end_of_its_line(hosts):
    job = hosts.start(f"{EVERYWHERE} sh -c '[ $SCIFS_RANK != 0 ] || printf name:; cat'")
    assert select.select([job.stdout], [], [], TIMEOUT)[0]
    assert hosts.finish(job, 0, "alice")[0] == "name:alice"


def test_output_that_cannot_be_written_fails_the_job(hosts):
    output, _ = hosts.run(f"{EVERYWHERE} sh -c '[ $SCIFS_RANK != 1 ] || yes' | head -1", 128 + signal.SIGPIPE)
    assert output == "y\n"
    _, errors = hosts.run(f"{EVERYWHERE} sh -c '[ $SCIFS_RANK != 1 ] || echo lost' >/dev/full", FAILED)
    assert "cannot write the output of h1" in errors


def test_a_pipeline_that_outlives_the_program_is_not_cut_off(hosts):
    assert hosts.run(f"{TEAM} pipe && zcat sorted.gz | wc -l")[0] == "3 ranks\n200000\n"


def test_a_restartable_job_waits_for_such_processes_too(hosts):
    run = f"scifs run {HOSTS} --state job"
    assert hosts.run(f"{run} -- sh -c '(sleep 1; echo late) &'")[0] == "late\n" * 3
    assert "may be incomplete" in hosts.run(f"{run} --grace 0 -- sh -c 'sleep 1000 &'")[1]


def test_the_slowest_command_can_finish_handling_sigint(hosts):
    script = """[ $SCIFS_RANK = 1 ] && exit; trap "sleep $SCIFS_RANK; echo saved; exit 130" INT
        sleep 1000 & echo ready; wait"""
    job = hosts.start(f"exec {EVERYWHERE} sh -c '{script}'")
    assert [job.stdout.readline() for _ in range(2)] == ["ready\n"] * 2
    job.send_signal(signal.SIGINT)
    assert hosts.finish(job, 128 + signal.SIGINT)[0] == "saved\n" * 2


def test_a_frozen_host_does_not_keep_the_launcher_waiting(hosts):
    job = hosts.start(f"exec scifs with-cluster {HOSTS} --grace 0 -- sh -c 'echo ready; exec sleep 1000'")
    assert [job.stdout.readline() for _ in range(3)] == ["ready\n"] * 3
    frozen = hosts.pid(1, "scifs host-helper --supervisor")
    os.kill(frozen, signal.SIGSTOP)
    job.terminate()
    # The kernel continues the supervisor once the end of the helper has orphaned its process group.
    assert "lost the connection to h1" in hosts.finish(job, 128 + signal.SIGTERM)[1]


def test_a_failed_command_is_reported_once(hosts):
    _, errors = hosts.run(f"{EVERYWHERE} sh -c '[ $SCIFS_RANK != 2 ] || exit 255; exec sleep 1000'", 255)
    assert errors == BANNER + "scifs: the command of rank 2 on h2 exited with status 255\n"


def test_a_restartable_job_survives_the_loss_of_a_host(hosts):
    for host, user in [(1, "alice"), (2, "bob")]:
        shutil.copy(hosts.path(0, "heat"), hosts.path(host, f"/home/{user}"))
    script = "if [ $SCIFS_RESTARTS = 0 ]; then ./heat 64 10 10; sleep 1000; fi; ./heat 64 20 10"
    run = f"scifs run {HOSTS} --state job --hold-output"
    job = hosts.start(f"{run} -- sh -c '{script}'")
    assert job.stdout.readline().startswith("step 10: heat 13872.60"), job.stderr.read()
    os.kill(hosts.pid(1, "scifs host-helper"), signal.SIGKILL)
    output, errors = hosts.finish(job, 0)
    assert "step 10" not in output and "result: 18250.79" in output
    assert "lost the connection to h1" in errors


def test_the_secret_is_in_no_argument_or_variable(hosts):
    job = start_team(hosts)
    node = next(pid for pid, line in hosts.processes(1).items() if "secret=" in line)
    secret = Path(f"/proc/{node}/fd/0").read_bytes()
    assert len(secret) == 32
    for pid in [pid for host in range(3) for pid in hosts.processes(host)]:
        visible = Path(f"/proc/{pid}/cmdline").read_bytes() + Path(f"/proc/{pid}/environ").read_bytes()
        for form in [secret, secret.hex().encode(), ",".join(map(str, secret)).encode()]:
            assert form not in visible
    # As under timeout(1), the whole group gets the signal. The program's handler still has all hosts.
    os.killpg(job.pid, signal.SIGTERM)
    assert hosts.finish(job, 0) == ("3 ranks\n", BANNER)


def test_killing_the_launcher_leaves_nothing(hosts):
    job = start_team(hosts)
    job.kill()
    hosts.finish(job, -signal.SIGKILL)
    job = hosts.start(f"exec {EVERYWHERE} sh -c 'trap \"\" TERM HUP; setsid sleep 1000 & echo ready; wait'")
    assert [job.stdout.readline() for _ in range(3)] == ["ready\n"] * 3
    os.killpg(job.pid, signal.SIGKILL)
    hosts.finish(job, -signal.SIGKILL)


@pytest.mark.parametrize(
    ("host", "victim"),
    [
        (1, "scifs host-helper"),
        (1, "scifs host-helper --supervisor"),
        (0, "scifs host-helper --supervisor"),
        (1, "./steady"),
    ],
)
def test_killing_a_part_ends_the_job(hosts, host, victim):
    job = hosts.start(f"exec scifs spread {HOSTS} --threads 1 --distribute always -- ./steady sleepers 2")
    assert job.stdout.readline() == "ready\n", job.stderr.read()
    os.kill(hosts.pid(host, victim), signal.SIGKILL)
    assert f" h{host}" in hosts.finish(job, FAILED)[1]


def test_a_host_that_is_cut_off_cleans_up_by_itself(new_hosts):
    script = "echo ready; exec sleep 1000"
    job = new_hosts.start(f"scifs with-cluster {HOSTS} -o failure_timeout_ms=3000 -- sh -c '{script}'")
    assert [job.stdout.readline() for _ in range(3)] == ["ready\n"] * 3
    new_hosts.as_root(1, "iptables -w -A INPUT -i eth0 -j DROP; iptables -w -A OUTPUT -o eth0 -j DROP")
    assert "lost the connection to h1" in new_hosts.finish(job, FAILED)[1]


def test_ctrl_z_stops_all_ranks_and_ctrl_c_reaches_only_the_program(hosts):
    with hosts.terminal() as terminal:
        terminal.type(f"{TEAM} wait\n")
        terminal.expect("3 ranks")
        ranks = [hosts.pid(host, "./team") for host in range(3)]
        terminal.type("\x1a")
        terminal.expect_status(128 + signal.SIGTSTP)
        wait_until(lambda: all(map(is_stopped, ranks)), lambda: "a rank still runs")
        terminal.type("fg\n")
        wait_until(lambda: not any(map(is_stopped, ranks)), lambda: "a rank is still stopped")
        terminal.type("\x03")
        assert "3 ranks" in terminal.expect_status(0)


@pytest.mark.parametrize("command", ["with-cluster", "run --state job"])
def test_tostop_stops_nothing_and_ctrl_c_ends_all_commands(hosts, command):
    with hosts.terminal() as terminal:
        terminal.type(
            f"stty tostop; scifs {command} {HOSTS} -- sh -c 'echo size $SCIFS_SIZE; exec sleep 1000'\n"
        )
        for _ in range(3):
            terminal.expect("size 3")
        terminal.type("\x03")
        assert "SIGINT" in terminal.expect_status(128 + signal.SIGINT)

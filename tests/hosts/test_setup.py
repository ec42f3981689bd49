"""What happens before a job with --hosts starts: logins, copies, the network, and mistakes."""

import json
import os
import sys

import pytest
from conftest import HERE, make_hosts

USAGE = 1
SYSTEM = 2
NAMES = "-- sh -c 'echo $SCIFS_RANK $(hostname)' | sort"
ALL_NAMES = "0 h0\n1 h1\n2 h2\n"
FIREWALL = "iptables -w -A INPUT -i eth0 -p tcp --syn -m multiport ! --dports 22,7000:7001 -j DROP"
NO_JDK = "for dir in /usr/lib/jvm /opt; do mount -t tmpfs none $dir; done"


def with_uname(text):
    script = f"printf '#!/bin/sh\\necho {text}' >/tmp/uname"
    return f"{script}; chmod +x /tmp/uname; mount --bind /tmp/uname /usr/bin/uname"


# The loader finds a libm that has only the versions of an old glibc.
OLD_GLIBC = """cd /tmp; echo 'GLIBC_2.2.5 { };' >versions
    cc -shared -o libm.so.6 -Wl,--version-script=versions -x c /dev/null
    echo export LD_LIBRARY_PATH=/tmp >/home/alice/.bashrc"""

MISTAKES = {
    "no login": ("rm /home/alice/.ssh/authorized_keys", ["Permission denied", "ssh-copy-id h1"]),
    "no sshd": ("iptables -w -A INPUT -p tcp -j REJECT", ["Connection refused", "ssh h1 true"]),
    "switched off": ("iptables -w -A INPUT -j DROP", ["timed out", "ssh h1 true"]),
    "closed port": (FIREWALL, ["from h0 to 10.77.0.2:", "--ports"]),
    "no fuse": ("mount -t tmpfs none /dev; mknod -m 666 /dev/null c 1 3", ["/dev/fuse", "modprobe fuse"]),
    "private fuse": ("chmod 600 /dev/fuse", ["chmod 666 /dev/fuse"]),
    "small files": ("echo ulimit -f 1000000 >/home/alice/.bashrc", ["hard limit", "ulimit -S -f"]),
    "old kernel": (with_uname("Linux 4.18.0-553.el8 x86_64"), ["4.18.0", "6.6 or later"]),
    "old glibc": (OLD_GLIBC, ["GLIBC_2.", "built on the oldest host"]),
    "architecture": (with_uname("Linux 6.12.0 aarch64"), ["aarch64", "leave it out"]),
    "no jdk": (NO_JDK, ["cannot find a JDK", "~/.jdks"]),
    "full home": ("mount -o remount,size=1M /home", ["No space left", "XDG_CACHE_HOME"]),
    "noexec home": ("mount -o remount,noexec /home", ["noexec", "XDG_CACHE_HOME"]),
    "open cache": ("install -d -o alice -m 777 /home/alice/.cache", ["another user"]),
    "foreign cache": ("mkdir -p -m 777 /home/alice/.cache/scifs", ["another user"]),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_is_named_with_its_host_and_remedy(new_hosts, mistake):
    damage, words = MISTAKES[mistake]
    new_hosts.as_root(1, damage)
    output, errors = new_hosts.run("scifs java --hosts h1 --version", SYSTEM)
    message = errors.splitlines()[-1]
    assert message.startswith("scifs: h1: ") and all(word in message for word in words), errors
    assert output == ""
    assert not list(new_hosts.path(1, ".cache/scifs/bin").glob("*-*.*")), "a partial copy remains"


def test_a_soft_limit_on_file_sizes_affects_neither_the_nodes_nor_the_heap(hosts):
    assert hosts.run("ulimit -S -f 1000000; scifs java --hosts h1 --version")[0] != ""


def test_a_soft_limit_on_file_sizes_lets_scifs_be_copied_and_still_holds_for_the_program(new_hosts):
    with new_hosts.path(1, ".bashrc").open("a") as file:
        file.write("ulimit -S -f 1000\n")
    output, _ = new_hosts.run("scifs with-cluster --hosts h1 -- bash -c 'ulimit -f' | sort")
    assert output == "1000\nunlimited\n"


def test_a_missing_program_is_found_before_any_rank_starts(hosts):
    output, errors = hosts.run("scifs with-cluster --hosts h1,bob@h2 -- ./team", SYSTEM)
    assert output == ""
    assert "h1: cannot find the program" in errors and "bob@h2: cannot find the program" in errors
    _, errors = hosts.run("scifs java --hosts h1 -javaagent:team=verbose Main", SYSTEM)
    assert "h1: cannot find /home/alice/team:" in errors


def test_a_host_name_injects_nothing(hosts):
    for name in ["-oProxyCommand=touch x", "h1;touch x", "$(touch x)@h1"]:
        assert "is not a host" in hosts.run(f"scifs with-cluster --hosts='{name}' -- true", USAGE)[1]
    assert not hosts.path(0, "x").exists()


def test_an_unknown_host_key_is_refused_unless_the_user_accepts_it(new_hosts):
    new_hosts.path(0, ".ssh/known_hosts").unlink()
    team = "scifs spread --hosts h1,h2 --threads 1 --distribute always -- ./team wait"
    assert new_hosts.run(team, SYSTEM)[1].count("Host key verification failed") == 2
    with new_hosts.terminal() as terminal:
        terminal.type(f"{team}\n")
        for host in ["h1", "h2"]:
            assert f"host '{host} " in terminal.expect("continue connecting")
            terminal.expect("? ")
            terminal.type("yes\n")
        terminal.expect("3 ranks")
        terminal.type("\x03")
        assert "3 ranks" in terminal.expect_status(0)


def test_scifs_is_copied_once_for_each_build_even_into_a_shared_home(home):
    with make_hosts(home, "--share-home") as hosts:
        job = "scifs with-cluster --hosts h1,h2 -- true"
        cache = hosts.path(1, ".cache/scifs/bin")
        assert "copying" in hosts.run(job)[1]
        assert "copying" not in hosts.run(job)[1]
        (copy,) = cache.iterdir()
        os.truncate(copy / "scifs", 1000)
        assert "copying" in hosts.run("scifs with-cluster --hosts h1 -- true")[1]
        assert "copying" in hosts.run(f"echo >>scifs/libscifs.so; {job}")[1]
        assert len(list(cache.iterdir())) == 2


def test_the_users_configuration_applies_and_each_machine_counts_once(new_hosts):
    config = """Host big
        HostName h1
        RequestTTY force
        StdinNull yes
        ControlMaster auto
        ControlPath /tmp/master
        ControlPersist yes
    Host far
        HostName h2
        User bob
        ProxyJump h1
    """
    new_hosts.path(0, ".ssh/config").write_text(config)
    new_hosts.path(0, "machines").write_text("# The lab\nh0\nbig slots=4\nfar\nfar\n10.77.0.2\nlocalhost\n")
    new_hosts.path(1, ".bashrc").write_text("printf Welcome")
    assert new_hosts.run(f"scifs with-cluster --hostfile machines {NAMES}")[0] == ALL_NAMES


def test_it_finds_the_network_on_which_all_hosts_reach_each_other(new_hosts):
    for host in range(3):
        new_hosts.as_root(
            host,
            f"""ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0
            ip address add 10.88.0.{host + 1}/24 dev eth0 label eth0:fast{host}""",
        )
    members = "-- sh -c '[ $SCIFS_RANK != 0 ] || scifs status --json $SCIFS_MOUNT'"

    def addresses(options):
        status = json.loads(new_hosts.run(f"scifs with-cluster --hosts h1,h2 {options} {members}")[0])
        return sorted(member["address"].split(":")[0] for member in status["members"])

    assert addresses("--interface eth0:fast0") == ["10.88.0.1", "10.88.0.2", "10.88.0.3"]
    new_hosts.as_root(2, "iptables -w -A INPUT -s 10.77.0.2 -j DROP")
    assert addresses("") == ["10.77.0.1", "10.88.0.2", "10.88.0.3"]


def test_each_job_takes_one_of_the_open_ports(new_hosts):
    for host in range(3):
        new_hosts.as_root(host, FIREWALL)
    job = "scifs with-cluster --hosts h1,h2 --ports"
    first = new_hosts.start(f"{job} 7000 -- sh -c 'echo ready; cat'")
    assert first.stdout.readline() == "ready\n", first.stderr.read()
    assert "cannot listen on any of --ports" in new_hosts.start(f"{job} 7000 -- true").communicate()[1]
    assert new_hosts.start(f"{job} 7000-7001 {NAMES}").communicate()[0] == ALL_NAMES
    new_hosts.finish(first, 0)


def test_spread_takes_two_of_the_open_ports(new_hosts):
    for host in range(3):
        new_hosts.as_root(host, FIREWALL)
    team = "scifs spread --hosts h1,h2 --threads 1 --distribute always --ports {} -- ./team"
    assert new_hosts.run(team.format("7000-7001"))[0] == "3 ranks\n"
    output, errors = new_hosts.run(team.format("7000"), SYSTEM)
    assert output == "" and "let --ports have two free ones" in errors, errors


def test_doctor_shows_all_hosts_and_asks_only_for_what_jobs_need(new_hosts):
    new_hosts.as_root(2, NO_JDK)
    output, _ = new_hosts.run("scifs doctor --hosts h1,h2")
    assert output.count("Gbit/s") == 2 and "h2: cannot find a JDK" in output
    assert output.count("fix:") == 1 and "root" not in output
    new_hosts.as_root(2, "chmod 600 /dev/fuse")
    report = json.loads(new_hosts.run("scifs doctor --json --hosts nobody@h1,h1,h2", SYSTEM)[0])
    errors = [
        [check["name"] for check in host["checks"] if check["status"] == "error"] for host in report["hosts"]
    ]
    assert errors == [[], ["system"], [], ["fuse"]]
    assert report["fabric"] == "tcp" and all(report["hosts"][2]["link"].values())


def test_doctor_and_spread_name_a_host_that_cannot_run_threads(new_hosts):
    with new_hosts.path(1, ".bashrc").open("a") as file:
        file.write("export SCIFS_PRETENDED_PROCESSOR=no-avx2\n")
    output, _ = new_hosts.run("scifs doctor --hosts h1,h2")
    assert output.count("its processor") == 1 and "h1: its processor lacks avx2" in output
    # The rank after the unfit one gets the work.
    for distribution, printed in [("always", "2 ranks\n"), ("remote-threads", "3 ranks\n")]:
        output, errors = new_hosts.run(
            f"scifs spread --hosts h1,h2 --threads 1 --distribute {distribution} -- ./team"
        )
        assert output == printed and "h1 (rank 1) gives only its memory" in errors


def test_slots_limit_the_cpus_of_a_job(hosts):
    cpus = len(os.sched_getaffinity(0))
    site = "--hostfile <(echo localhost slots=1; echo h1 slots=1 max_slots=8; echo bob@h2 slots=4096)"
    output, _ = hosts.run(f"scifs with-cluster {site} -- sh -c 'echo $SCIFS_RANK $(nproc)' | sort")
    assert output == f"0 1\n1 1\n2 {cpus}\n"
    assert hosts.run("scifs spread --hosts localhost:slots=1,h1:slots=1 -- nproc")[0] == "2\n"
    output, _ = hosts.run("scifs java --hosts localhost:slots=1,h1 -Xlog:gc+init --version")
    assert " total, 1 available" in output


def test_python_gets_the_memory_of_all_hosts(home):
    with make_hosts(home, "--share", HERE, "--share", sys.prefix) as hosts:
        # The checkout may be in a directory that alice cannot enter.
        hosts.as_root(0, f"cp '{HERE}/on_hosts.py' /home/alice; mount --bind '{sys.prefix}' /mnt")
        hosts.run("SCIFS_BINARY=~/scifs/scifs /mnt/bin/python on_hosts.py h1 bob@h2")

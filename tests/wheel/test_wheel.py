"""The wheel is all that an ordinary user needs."""

import json
import re
import zipfile
from pathlib import Path

import pytest
from elftools.elf.elffile import ELFFile
from hosts import BIN
from support import until

(WHEEL,) = Path.home().glob("wheels/scifs-*.whl")
TWO_NODES = ["--nodes", "2", "-o", "memory=128M,failure_timeout_ms=10000"]


@pytest.fixture(scope="module")
def host(new_host):
    return new_host()


def test_the_binaries_need_no_more_than_the_manylinux_tag_promises(host):
    report = json.loads(host.run("auditwheel", "show", "--json", WHEEL))
    assert re.fullmatch(r"manylinux_2_\d+_\w+", report["overall_tag"])
    assert report["overall_tag"] in WHEEL.stem.split("-")[-1].split(".")


def test_the_binaries_are_stripped_and_need_only_system_libraries():
    """--hosts copies them to other machines, without any library that auditwheel may have added."""
    for path in BIN / "scifs", *(BIN.parent / "lib/scifs").iterdir():
        with ELFFile.load_from_path(path) as elf:
            assert not elf.has_section(".symtab"), path
            for tag in elf.get_section_by_name(".dynamic").iter_tags("DT_NEEDED"):
                assert re.match(r"lib(c|m|gcc_s)\.so|ld-linux", tag.needed), path


def test_the_wheel_has_the_licences():
    names = {Path(name).name for name in zipfile.ZipFile(WHEEL).namelist()}
    assert {"LICENSE-MIT", "LICENSE-APACHE", "third-party-licences"} <= names


def test_the_example_of_the_readme_runs(host):
    assert host.run("python", "shared_array.py").splitlines()[-1] == "10001.0"
    assert not host.traces()


def test_the_example_names_a_missing_fuse_device(host):
    with host.without_fuse(), pytest.raises(AssertionError, match=r"OSError: .*/dev/fuse is missing"):
        host.run("python", "shared_array.py")
    assert not host.traces()


def test_exec_finds_the_preload_library(host):
    assert f"{BIN.parent}/lib/scifs/libscifs_preload.so" in host.run(
        "scifs", "exec", "cat", "/proc/self/maps"
    )


def test_spread_finds_its_runtime(host):
    assert "hello" in host.run("scifs", "spread", "--nodes", "1", "-o", "memory=128M", "--", "echo", "hello")
    assert not host.traces()


def test_an_openmp_job_runs_on_two_nodes(host):
    output = host.run("scifs", "spread", *TWO_NODES, "--threads", "1", "--", "./primes", "100000")
    assert "9592 primes" in output
    assert not host.traces()


def test_a_java_job_runs_on_two_nodes(host):
    assert "148933 primes, found by 2 JVMs" in host.run("scifs", "java", *TWO_NODES, "Primes")
    # A crash guard outlasts the coordinator, which has mapped the heap.
    until(lambda: not host.traces())

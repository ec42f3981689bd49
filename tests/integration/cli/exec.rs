//! Tests of unmodified programs running under `scifs exec`.

use std::process::{Command, Output};

use scifs_harness::{Sandbox, assert_success, libraries};

use super::programs::{Driver, Linkage, Pair, assert_shared, compile};

const MAP_SHARED: i32 = 1;
const MAP_PRIVATE: i32 = 2;
const O_RDONLY: i32 = 0;
const O_RDWR: i32 = 2;
const READ: i32 = 1;
const READ_WRITE: i32 = 3;

/// Increments the first byte of a file through a mapping.
const PYTHON: &str = "
import mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR)
memory = mmap.mmap(fd, 0)
os.close(fd)
memory[0] += 1
print(memory[0])
";

/// Checks that a read-only mapping is on the fast path, and that reopening the file has not released a lock.
const READS_UNDER_LOCK: &str = "
import fcntl, mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDONLY)
fcntl.lockf(fd, fcntl.LOCK_SH)
memory = mmap.mmap(fd, 0, access=mmap.ACCESS_READ)
assert any(' r--s ' in line and '/memfd:scifs-' in line for line in open('/proc/self/maps'))
if os.fork() == 0:
    try:
        fcntl.lockf(os.open(sys.argv[1], os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os._exit(0)
    os._exit(1)
assert os.wait()[1] == 0, 'the lock was released'
";

/// Closes all descriptors and reuses their numbers, as daemons do at startup.
pub(super) const CLOSES_EVERYTHING: &str = "
import mmap, os, sys
here, there = sys.argv[1:3]
first = mmap.mmap(os.open(here, os.O_RDWR), 0)
first[0] = 1
os.closerange(3, 5000)
file = os.open(there, os.O_RDWR)
os.pwrite(file, bytes([9]), 0)
assert first[0] == 9, first[0]
second = mmap.mmap(file, 0)
first[1] = 7
assert second[1] == 7 and os.pread(file, 2, 0) == bytes([9, 7])
third = mmap.mmap(os.open(here, os.O_RDWR), 0)
third[2] = 5
assert first[2] == second[2] == 5
child = os.fork()
if child == 0:
    first[3] = second[2] + 1
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0 and second[3] == 6
";

/// Maps, unmaps, forks and spawns subprocesses from several threads concurrently.
pub(super) const THREADS: &str = "
import mmap, os, subprocess, sys, threading
failed = []
def work(path, index):
    try:
        for step in range(40):
            file = os.open(path, os.O_RDWR)
            memory = mmap.mmap(file, 0)
            os.close(file)
            at = 4096 * index + step
            memory[at] = step
            if step % 10 == index:
                subprocess.run(['true'], check=True)
            if step % 10 == index + 1:
                child = os.fork()
                if child == 0:
                    memory[at] += 100
                    os._exit(0)
                assert os.waitpid(child, 0)[1] == 0
                memory[at] -= 100
            assert memory[at] == step, (memory[at], step)
            memory.close()
    except BaseException as error:
        failed.append(error)
threads = [threading.Thread(target=work, args=(sys.argv[1 + index % 2], index)) for index in range(4)]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
assert not failed, failed
";

fn exec(sandbox: &Sandbox, arguments: &[&str]) -> Command {
    libraries();
    sandbox.command(&[&["exec"], arguments].concat())
}

fn stderr_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn mmap(path: &str, open: i32, protection: i32, flags: i32) -> String {
    format!("mmap {path} {open} {protection} {flags} 65536 0 0")
}

#[test]
fn c_programs_share_a_file_across_nodes_with_mmap_semantics() {
    let pair = Pair::new("exec-c");
    let program = compile(&pair.sandbox, Linkage::Plain);
    let start = || Driver::start(exec(&pair.sandbox, &["--", program.to_str().unwrap()]));
    let mut ant = start();
    let mut bee = start();
    let [local, remote] = pair.files();
    let ant_addr = ant.number(&mmap(&local, O_RDWR, READ_WRITE, MAP_SHARED));
    let bee_addr = bee.number(&mmap(&remote, O_RDWR, READ_WRITE, MAP_SHARED));
    for round in 1..20 {
        ant.call(&format!("store {} {round}", ant_addr + 4096));
        assert_eq!(bee.number(&format!("load {}", bee_addr + 4096)), round);
        bee.call(&format!("store {} {round}", bee_addr + 8192));
        assert_eq!(ant.number(&format!("load {}", ant_addr + 8192)), round);
    }
    // The fast path is coherent with write(2) and with mappings on the FUSE path.
    std::os::unix::fs::FileExt::write_all_at(
        &std::fs::OpenOptions::new().write(true).open(&remote).unwrap(),
        &7u64.to_ne_bytes(),
        0,
    )
    .unwrap();
    assert_eq!(ant.number(&format!("load {ant_addr}")), 7);
    let mut via_fuse = Driver::start(Command::new(&program));
    let addr = via_fuse.number(&mmap(&local, O_RDWR, READ_WRITE, MAP_SHARED));
    via_fuse.call(&format!("store {addr} 8"));
    assert_eq!(bee.number(&format!("load {bee_addr}")), 8);

    assert_eq!(ant.call(&format!("fork {ant_addr} 2")), "0 10");
    assert_eq!(bee.number(&format!("load {bee_addr}")), 10);
    assert_eq!(ant.call(&format!("mprotect {ant_addr} 4096 1")), "0");
    assert_eq!(ant.call(&format!("munmap {} 4096", ant_addr + 4096)), "0");
    assert_eq!(ant.number(&format!("load {}", ant_addr + 8192)), 19);
    bee.call(&format!("store {} 20", bee_addr + 8192));
    assert_eq!(ant.number(&format!("load {}", ant_addr + 8192)), 20);
    assert_eq!(ant.call(&format!("munmap {ant_addr} 65536")), "0");

    // Stores to a private mapping do not reach the file.
    let copy = bee.number(&mmap(&remote, O_RDONLY, READ_WRITE, MAP_PRIVATE));
    bee.call(&format!("store {copy} 99"));
    assert_eq!(bee.number(&format!("load {bee_addr}")), 10);
}

#[test]
fn mmap_errors_match_those_without_preloading() {
    let pair = Pair::new("exec-errors");
    let program = compile(&pair.sandbox, Linkage::Plain);
    for options in [&[][..], &["--intercept", "env", "-u", "LD_PRELOAD"]] {
        check_mmap_errors(&pair, program.to_str().unwrap(), options);
    }
}

fn check_mmap_errors(pair: &Pair, program: &str, options: &[&str]) {
    let mut native = Driver::start(Command::new(program));
    let mut preloaded = Driver::start(exec(&pair.sandbox, &[options, &[program]].concat()));
    let file = &pair.files()[0];
    for request in [
        mmap(file, O_RDONLY, READ_WRITE, MAP_SHARED),
        mmap(file, 1, READ, MAP_SHARED),
        format!("mmap {file} 2 3 1 0 0 0"),
        format!("mmap {file} 2 3 1 4096 100 0"),
        format!("mmap {file} 2 3 0 4096 0 0"),
        format!("mmap {file} 2 3 0x100001 4096 0 0x3f0000000000"),
        format!("mmap {} 0 3 1 4096 0 0", pair.ant),
        "munmap 1 4096".into(),
    ] {
        assert_eq!(native.call(&request), preloaded.call(&request), "{request}");
    }
    // MAP_FIXED_NOREPLACE fails on the range mapped above.
    let twice = format!("mmap {file} 2 3 0x100001 8192 0 0x3f0000000000");
    assert!(native.call(&twice).starts_with("error 17") && preloaded.call(&twice).starts_with("error 17"));
    // MAP_FIXED replaces it.
    assert_eq!(preloaded.number(&format!("mmap {file} 2 3 0x11 8192 4096 0x3f0000000000")), 0x3f00_0000_0000);
    assert_eq!(preloaded.call("backing 0x3f0000000000"), "rw-s fast");
    preloaded.call("store 0x3f0000000000 3");
    assert_eq!(native.call(&format!("mmap {file} 2 3 0x11 8192 4096 0x3f0000000000")), "0x3f0000000000");
    assert_eq!(native.number("load 0x3f0000000000"), 3);
}

#[test]
fn python_and_shell_children_use_the_fast_path() {
    let pair = Pair::new("exec-python");
    let [local, remote] = pair.files();
    let script = pair.sandbox.path("add.py");
    std::fs::write(&script, PYTHON).unwrap();
    let one = exec(&pair.sandbox, &["-v", "--", "python3", &script, &local]).output().unwrap();
    assert_eq!(assert_success(&one, "python3").trim(), "1");
    assert!(stderr_of(&one).contains(&format!("{local}: 65536 bytes ")), "{}", stderr_of(&one));
    let both = format!("python3 {script} {remote} && python3 {script} {local} & wait $!");
    let children = exec(&pair.sandbox, &["-v", "sh", "-c", &both]).output().unwrap();
    assert_eq!(assert_success(&children, "sh"), "2\n3\n");
    let lines = stderr_of(&children);
    assert!(
        lines.contains(&format!("{remote}: 65536")) && lines.contains(&format!("{local}: 65536")),
        "{lines}"
    );
    let quiet = exec(&pair.sandbox, &["python3", &script, &remote]).output().unwrap();
    assert_eq!((assert_success(&quiet, "python3").trim(), stderr_of(&quiet).as_str()), ("4", ""));
}

#[test]
fn mappings_survive_closing_all_descriptors_and_forking_from_threads() {
    let pair = Pair::new("exec-closing");
    let [local, remote] = pair.files();
    for (name, text) in [("closes", CLOSES_EVERYTHING), ("threads", THREADS)] {
        let script = pair.sandbox.path(name);
        std::fs::write(&script, text).unwrap();
        let output = exec(&pair.sandbox, &["python3", &script, &local, &remote]).output().unwrap();
        assert_success(&output, name);
    }
}

#[test]
fn static_programs_use_the_fast_path_also_as_children_of_a_shell() {
    let pair = Pair::new("exec-static");
    let program = compile(&pair.sandbox, Linkage::Static);
    let program = program.to_str().unwrap();
    let [local, remote] = pair.files();
    let mut direct = Driver::start(exec(&pair.sandbox, &[program]));
    let mut child = Driver::start(exec(&pair.sandbox, &["sh", "-c", &format!("{program}; true")]));
    let here = direct.mmap_fast(&local);
    let there = child.mmap_fast(&remote);
    assert_shared((&mut direct, here), (&mut child, there));
}

#[test]
fn read_only_mappings_use_the_fast_path_and_keep_record_locks() {
    let pair = Pair::new("exec-read-only");
    let [local, _] = pair.files();
    let script = pair.sandbox.file("read.py", READS_UNDER_LOCK.as_bytes(), 0o644);
    assert_success(&exec(&pair.sandbox, &["python3", &script, &local]).output().unwrap(), "python3");
    for linkage in [Linkage::Plain, Linkage::Static] {
        let program = compile(&pair.sandbox, linkage);
        let mut driver = Driver::start(exec(&pair.sandbox, &[program.to_str().unwrap()]));
        let address = driver.number(&mmap(&local, O_RDONLY, READ, MAP_SHARED));
        assert_eq!(driver.call(&format!("backing {address}")), "r--s fast");
        assert!(driver.call(&format!("mprotect {address} 4096 {READ_WRITE}")).starts_with("error 13 "));
    }
}

#[test]
fn preserves_exit_status_arguments_and_environment() {
    let sandbox = Sandbox::new("exec-code");
    assert_eq!(exec(&sandbox, &["sh", "-c", "exit 7"]).output().unwrap().status.code(), Some(7));
    let killed = exec(&sandbox, &["sh", "-c", "kill -KILL $$"]).output().unwrap();
    assert_eq!(killed.status.code(), None, "death by signal must be preserved");
    let zero = exec(&sandbox, &["--", "sh", "-c", "echo $0 $1", "--verbose", "-v"]).output().unwrap();
    assert_eq!(
        assert_success(&zero, "sh"),
        "--verbose -v\n",
        "options after the command belong to the command"
    );
    let mut before = exec(&sandbox, &["sh", "-c", "echo $LD_PRELOAD"]);
    let before = before.env("LD_PRELOAD", "libc.so.6").output().unwrap();
    assert!(assert_success(&before, "sh").trim().ends_with("libscifs_preload.so:libc.so.6"));
}

#[test]
fn reports_commands_that_cannot_be_run() {
    let sandbox = Sandbox::new("exec-refused");
    let dir = sandbox.mkdir("dir");
    let mut no_library = exec(&sandbox, &["true"]);
    no_library.env("SCIFS_PRELOAD", sandbox.path("nothing.so"));
    let blank = sandbox.path("a b.so");
    std::fs::write(&blank, "").unwrap();
    let mut bad_path = exec(&sandbox, &["true"]);
    bad_path.env("SCIFS_PRELOAD", &blank);
    for (mut command, code, expected) in [
        (exec(&sandbox, &["no-such-command"]), 1, "in PATH"),
        (exec(&sandbox, &[&dir]), 2, "Permission denied"),
        (exec(&sandbox, &[&sandbox.path("none")]), 2, "No such file"),
        (exec(&sandbox, &[]), 1, "COMMAND"),
        (exec(&sandbox, &["--nonsense", "true"]), 1, "--nonsense"),
        (no_library, 2, "cargo build -p scifs-preload"),
        (bad_path, 2, "copy the library elsewhere"),
    ] {
        let output = command.output().unwrap();
        let stderr = stderr_of(&output);
        assert_eq!(output.status.code(), Some(code), "{stderr}");
        assert!(stderr.contains(expected), "{stderr}");
    }
}

//! Tests of pthread objects under `scifs exec`, with programs that are unaware of SciFS.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use super::programs::{Driver, Pair, libraries};
use super::support::{ChildGuard, Sandbox, assert_success, signal, wait_for};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli");

fn compile(sandbox: &Sandbox, name: &str, library: &str) -> String {
    let program = sandbox.path(name);
    let mut compile = Command::new("gcc");
    compile.args(["-Wall", "-Wextra", "-Werror", "-O1", "-std=gnu11", "-o", &program]);
    assert_success(&compile.args([&format!("{SOURCES}/{name}.c"), library]).output().unwrap(), "gcc");
    program
}

fn exec(sandbox: &Sandbox, arguments: &[&str]) -> Command {
    libraries();
    sandbox.command(&[&["exec"], arguments].concat())
}

fn spawn(mut command: Command) -> ChildGuard {
    ChildGuard(command.stderr(Stdio::piped()).spawn().unwrap())
}

/// Asserts that a command succeeds without hanging, and returns its standard error.
fn run(command: Command) -> String {
    let description = format!("{command:?}");
    let mut child = spawn(command);
    let (code, stderr) = (child.wait_for_exit(), child.stderr());
    assert_eq!(code, Some(0), "{description}: {stderr}");
    stderr
}

/// Runs a scenario of `pthreads.c` across two nodes, with the peers on each path. It also runs on local
/// files, with and without the preload library, which shows that it expects glibc's behaviour.
fn check(scenario: &str) -> String {
    let Pair { sandbox, ant, bee } = &Pair::new(scenario);
    let (program, local) = (compile(sandbox, "pthreads", "-lpthread"), sandbox.mkdir("local"));
    let mut native = Command::new(&program);
    native.args([scenario, &local, &local]);
    run(native);
    run(exec(sandbox, &[&program, scenario, &local, &local]));
    run(exec(sandbox, &[&program, scenario, ant, bee, "locked"]));
    run(exec(sandbox, &[&program, scenario, ant, bee]))
}

#[test]
fn mutexes_exclude_threads_on_both_nodes() {
    check("exclusion");
}

#[test]
fn mutex_types_and_static_initializers_behave_as_in_glibc() {
    check("types");
}

#[test]
fn only_a_robust_mutex_recovers_from_a_killed_owner() {
    let stderr = check("robust");
    assert!(stderr.contains("use a PTHREAD_MUTEX_ROBUST mutex"), "{stderr}");
}

#[test]
fn condition_variables_work_with_shared_and_private_mutexes() {
    check("conditions");
}

#[test]
fn rwlocks_admit_many_readers_or_one_writer() {
    check("rwlocks");
}

#[test]
fn barriers_release_all_parties_and_elect_one() {
    check("barriers");
}

#[test]
fn semaphores_count_across_nodes_and_honour_signals() {
    check("semaphores");
}

#[test]
fn waits_are_cancellation_points_and_locks_are_not() {
    check("cancellation");
}

#[test]
fn objects_follow_mremap_and_those_elsewhere_belong_to_glibc() {
    check("mappings");
}

#[test]
fn record_locks_survive_mapping_locking_and_unmapping() {
    check("record_locks");
}

#[test]
fn a_blocked_lock_call_does_not_return_when_the_daemon_dies() {
    let Pair { sandbox, ant, bee } = &Pair::new("deadlock");
    let mut child = spawn(exec(sandbox, &[&compile(sandbox, "pthreads", "-lpthread"), "deadlock", ant, bee]));
    let path = format!("{bee}/deadlock-{}", child.0.id());
    // The lowest bit of a mutex is set just before a thread sleeps on it.
    wait_for("the thread to sleep", || {
        std::fs::read(&path).ok().filter(|bytes| bytes.first().is_some_and(|low| low & 1 == 1))
    });
    signal(sandbox.pid("ant").unwrap(), Signal::KILL);
    let status = wait_for("the process to exit", || child.0.try_wait().unwrap());
    assert!(matches!(status.signal(), Some(libc::SIGABRT | libc::SIGBUS)), "{status}: {}", child.stderr());
}

#[test]
fn lmdb_serializes_writers_on_two_nodes_and_survives_a_killed_one() {
    let Pair { sandbox, ant, bee } = &Pair::new("lmdb");
    let program = compile(sandbox, "lmdb", "-llmdb");
    let open = |directory: &str, role: &str, transactions: &str| {
        let mut driver = Driver::start(exec(sandbox, &[&program, directory, role, transactions]));
        assert_eq!(driver.recv(), "open");
        driver
    };
    let mut drivers = [open(ant, "write", "200"), open(bee, "write", "200"), open(bee, "read", "400")];
    let mut crash = exec(sandbox, &[&program, bee, "crash", "1"]);
    let crashed = crash.stdin(std::fs::File::open("/dev/zero").unwrap()).output().unwrap();
    assert_eq!(crashed.status.signal(), Some(libc::SIGKILL), "{crashed:?}");
    drivers.iter_mut().for_each(|driver| driver.send(""));
    let [first, second, reader] = drivers.map(|mut driver| driver.recv());
    assert!(reader == "400" && (first == "400" || second == "400"), "{first} {second} {reader}");
    assert_eq!(open(ant, "read", "400").call(""), "400");
}

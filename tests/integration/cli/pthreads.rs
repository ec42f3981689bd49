//! Tests of pthread objects and `--shm` under `scifs exec`, with programs that are unaware of SciFS.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use scifs_harness::{ChildGuard, Cluster, Sandbox, TIMEOUT, libraries, signal, wait_for};

use super::programs::{Driver, Pair, compile_program};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cli");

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
    let code = child.wait_for_exit();
    let stderr = child.stderr();
    assert_eq!(code, Some(0), "{description}: {stderr}");
    stderr
}

/// Runs a scenario of `pthreads.c` across two nodes, with the peers on each path. It also runs on local
/// files, with and without the preload library, which shows that it expects glibc's behaviour.
fn check(scenario: &str) -> String {
    let Pair { sandbox, ant, bee } = &Pair::new(scenario);
    let program = compile_program(sandbox, "pthreads", "-lpthread");
    let local = sandbox.mkdir("local");
    let mut native = Command::new(&program);
    native.args([scenario, &local, &local]);
    run(native);
    run(exec(sandbox, &[&program, scenario, &local, &local]));
    run(exec(sandbox, &[&program, scenario, ant, bee, "locked"]));
    run(exec(sandbox, &["--shm", ant, &program, scenario, ant, bee]))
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
fn the_stores_of_a_reduction_reach_each_node_in_one_update() {
    const NODES: usize = 5;
    const ROUNDS: u64 = 100;
    let cluster = Cluster::with_options(NODES, "consistency=lazy");
    let program = compile_program(cluster.sandbox(), "reduction", "-lpthread");
    let reduce = |kind: &str, rounds: u64, processes: usize| {
        let mut command = exec(cluster.sandbox(), &[&program, &rounds.to_string(), kind]);
        command.args((0..processes).map(|rank| cluster.path(rank % NODES, kind)));
        run(command);
    };
    reduce("plain", ROUNDS, NODES);
    // Without combining, each node applies four diffs in each round.
    for node in 0..NODES {
        let updates = cluster.counter(node, "scifs_diffs_applied_total");
        assert!((ROUNDS / 2..2 * ROUNDS).contains(&updates), "node {node} has applied {updates} diffs");
    }
    reduce("locking", ROUNDS / 4, 2 * NODES);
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
fn a_mapping_keeps_the_locks_of_its_closed_descriptor() {
    check("description_locks");
}

#[test]
fn shm_and_semaphore_names_follow_the_rules_of_glibc() {
    check("names");
}

#[test]
fn a_blocked_lock_call_does_not_return_when_the_daemon_dies() {
    let Pair { sandbox, ant, bee } = &Pair::new("deadlock");
    let mut child =
        spawn(exec(sandbox, &[&compile_program(sandbox, "pthreads", "-lpthread"), "deadlock", ant, bee]));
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
    let program = compile_program(sandbox, "lmdb", "-llmdb");
    let open = |directory: &str, role: &str, transactions: &str| {
        let mut driver = Driver::start(exec(sandbox, &[&program, directory, role, transactions]));
        assert_eq!(driver.recv(), "open");
        driver
    };
    let mut drivers = [open(ant, "write", "200"), open(bee, "write", "200"), open(bee, "read", "400")];
    let mut crash = exec(sandbox, &[&program, bee, "crash", "1"]);
    let crashed = crash.stdin(std::fs::File::open("/dev/zero").unwrap()).output().unwrap();
    assert_eq!(crashed.status.signal(), Some(libc::SIGKILL), "{crashed:?}");
    for driver in drivers.iter_mut() {
        driver.send("");
    }
    let [first, second, reader] = drivers.map(|mut driver| driver.recv());
    assert!(reader == "400" && (first == "400" || second == "400"), "{first} {second} {reader}");
    assert_eq!(open(ant, "read", "400").call(""), "400");
}

#[test]
fn python_shares_memory_by_name_across_nodes() {
    let Pair { sandbox, ant, bee } = &Pair::new("shm-python");
    let python = |node: &str, role: &str| {
        let mut command = exec(sandbox, &["--shm", "shm", "python3", &format!("{SOURCES}/shm.py"), role]);
        command.current_dir(node).env("PYTHONWARNINGS", "ignore");
        Driver::start(command)
    };
    // Waits for the end of the output, so that the process is not killed while it cleans up.
    let output = |mut driver: Driver| std::iter::from_fn(|| driver.recv_timeout(TIMEOUT)).collect::<String>();
    let mut creator = python(ant, "create");
    assert_eq!(creator.recv(), "created");
    assert_eq!(output(python(bee, "attach")), "ping 1048576");
    creator.send("");
    assert_eq!(output(creator), "pong");
    for method in ["fork", "spawn"] {
        assert_eq!(output(python(bee, method)), "100 100 55", "{method}");
    }
    // The resource tracker unlinks what a killed process leaves behind.
    let names = || std::fs::read_dir(format!("{ant}/shm")).unwrap().count();
    wait_for("the semaphores to be unlinked", || (names() == 0).then_some(()));
    let mut creator = python(bee, "create");
    assert_eq!((creator.recv().as_str(), names()), ("created", 1));
    creator.kill();
    wait_for("the object to be unlinked", || (names() == 0).then_some(()));
}

#[test]
fn shm_rejects_anything_but_a_directory_on_a_mount() {
    let Pair { sandbox, ant, .. } = &Pair::new("shm-refused");
    for (directory, expected) in [
        (sandbox.mkdir("local"), "not on a SciFS mount"),
        (sandbox.path("absent"), "not on a SciFS mount"),
        (format!("{ant}/file"), "not a directory"),
        (format!("{ant}/a/b"), "No such file"),
    ] {
        let output = exec(sandbox, &["--shm", &directory, "true"]).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && stderr.contains(expected), "{directory}: {stderr}");
    }
    assert!(!sandbox.dir.join("absent").exists());
}

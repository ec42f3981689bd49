//! Tests of the transactions of `scifs.h` and `scifs.hpp`, on real nodes.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use scifs_harness::{ChildGuard, Cluster, assert_success, wait_for};
use scios::sample_size;

use super::heap::{assert_error, build};
use super::programs::{Driver, Pair};

/// The sum of the 10,000 accounts.
const TOTAL: u64 = 10_000_000;
const DURABLE: u32 = 1;

struct Bank {
    cluster: Cluster,
    program: PathBuf,
    /// The flags of the transactions that write.
    flags: u32,
}

/// A process that transfers money until it is killed, and prints the number of each of its commits.
struct Worker {
    driver: Driver,
    id: usize,
    acknowledged: u64,
}

impl Bank {
    fn new(nodes: usize, options: &str, flags: u32) -> Self {
        let cluster = Cluster::with_options(nodes, options);
        let program = build(cluster.sandbox(), "gcc", "tests/integration/cli/transactions.c");
        let bank = Self { cluster, program, flags };
        assert_eq!(bank.open(0).call(&format!("create {flags}")), "0");
        bank
    }

    fn open(&self, node: usize) -> Driver {
        let mut driver = Driver::start(Command::new(&self.program));
        self.reopen(&mut driver, node);
        driver
    }

    fn reopen(&self, driver: &mut Driver, node: usize) {
        assert_eq!(driver.call(&format!("open {}", self.cluster.path(node, "bank").display())), "0");
    }

    fn start_worker(&self, node: usize, id: usize) -> Worker {
        let mut driver = self.open(node);
        let acknowledged = driver.number(&format!("commits {id}"));
        driver.send(&format!("work {id} {}", self.flags));
        let mut worker = Worker { driver, id, acknowledged };
        worker.await_commit();
        worker
    }

    /// Checks the total, and that the worker's commits are those that it has printed, or one more.
    fn kill_and_audit(&self, worker: Worker, node: usize) {
        let Worker { driver, id, mut acknowledged } = worker;
        // A worker whose node has died reports that.
        for line in driver
            .kill_and_drain()
            .iter()
            .filter(|line| !line.starts_with("error ") || line.starts_with("error 0"))
        {
            acknowledged = line.parse().unwrap_or_else(|_| panic!("{line}"));
        }
        let mut auditor = self.open(node);
        assert_eq!(auditor.number("audit"), TOTAL);
        let commits = auditor.number(&format!("commits {id}"));
        assert!((acknowledged..=acknowledged + 1).contains(&commits), "{commits} of {acknowledged} commits");
    }

    /// Checks the heap, and returns its number of objects.
    fn check(&self) -> u64 {
        let path = self.cluster.path(0, "bank").display().to_string();
        assert_eq!(self.cluster.sandbox().json(&["heap", "check", &path])["ok"], true);
        self.cluster.sandbox().json(&["heap", "stat", &path])["objects"].as_u64().unwrap()
    }
}

impl Worker {
    /// Waits for a commit that the worker has not printed yet.
    fn await_commit(&mut self) {
        while let Some(line) = self.driver.recv_timeout(Duration::ZERO) {
            self.acknowledge(&line);
        }
        let line = self.driver.recv();
        self.acknowledge(&line);
    }

    fn acknowledge(&mut self, line: &str) {
        let number: u64 = line.parse().unwrap_or_else(|_| panic!("{line}"));
        assert!(number > self.acknowledged, "commit {number} was lost or printed twice");
        self.acknowledged = number;
    }
}

#[test]
fn bank_keeps_its_total_and_its_commits_while_processes_are_killed() {
    let bank = Bank::new(3, "memory=128M", 0);
    let mut survivor = bank.start_worker(0, 0);
    let kills = sample_size(12, 1000);
    for kill in 0..kills {
        let victim = bank.start_worker(kill % 3, 1);
        std::thread::sleep(Duration::from_micros(kill as u64 * 977 % 5000));
        bank.kill_and_audit(victim, kill / 3 % 3);
        survivor.await_commit();
    }
    bank.kill_and_audit(survivor, 1);
    // The bank and two receipts. A kill leaks the receipt that was being allocated or freed, if any.
    let objects = bank.check();
    assert!((3..=4 + kills as u64).contains(&objects), "{objects} objects");
}

#[test]
fn bank_keeps_its_total_and_its_durable_commits_while_nodes_are_killed() {
    let mut bank = Bank::new(3, "memory=128M,replicas=2", DURABLE);
    let mut survivor = bank.start_worker(0, 0);
    // Each victim is the older of the two other nodes, and is replaced.
    for node in 1..=sample_size(1, 100) {
        let mut other = bank.start_worker(node + 1, 2);
        let victim = bank.start_worker(node, 1);
        std::thread::sleep(Duration::from_micros(node as u64 * 977 % 20_000));
        bank.cluster.crash(node);
        wait_for("the view", || (bank.cluster.status(0)["members"].as_array()?.len() == 2).then_some(()));
        // The first of these may have been durable before the crash. The second follows the rollback.
        for _ in 0..2 {
            survivor.await_commit();
            other.await_commit();
        }
        bank.kill_and_audit(victim, 0);
        bank.kill_and_audit(other, node + 1);
        bank.cluster.add();
        wait_for("the repair", || {
            let status = bank.cluster.status(0);
            (status["voters_settled"] == true && status["replication"]["under_replicated_files"] == 0)
                .then_some(())
        });
    }
    bank.kill_and_audit(survivor, 0);
    bank.check();
}

#[test]
fn survivors_of_a_rollback_get_an_error_and_find_the_durable_commit_when_they_reopen() {
    let mut bank = Bank::new(3, "memory=128M,replicas=2,replicate_ms=3600000", DURABLE);
    let [mut reader, mut sleeper, mut plain, mut doomed] = [0, 1, 0, 2].map(|node| bank.open(node));
    assert_eq!(reader.number(&format!("transfer 0 {DURABLE}")), 1);
    assert_eq!(reader.call("hold"), "0");
    sleeper.send("await");
    assert_eq!(doomed.number(&format!("transfer 1 {DURABLE}")), 1);
    assert_eq!(plain.number("audit"), TOTAL);
    assert_eq!(doomed.number("transfer 1 0"), 2);
    bank.cluster.kill(2);

    assert_error(&bank.cluster.expel_during(2, || reader.call("watch")), libc::EIO, "open it again");
    assert_error(&reader.call("transfer 0 0"), libc::EIO, "open it again");
    assert_error(&sleeper.recv(), libc::EIO, "");
    // Outside a transaction, the signal has its usual effect.
    plain.send("peek");
    assert_eq!(plain.wait().signal(), Some(libc::SIGBUS));

    // The process has opened the heap twice, and another thread is slow to close it.
    assert_eq!(reader.call("release"), "0");
    bank.reopen(&mut reader, 0);
    assert_eq!(reader.number("audit"), TOTAL);
    assert!(reader.number("commits 1") >= 1);
    assert_eq!(reader.number(&format!("transfer 0 {DURABLE}")), 2);
}

/// A committed transaction, which has overwritten some of the registers that it has read with its ID.
struct Record {
    id: u64,
    accesses: Vec<Access>,
}

struct Access {
    register: u64,
    /// The ID of the transaction whose value it has read, or zero.
    seen: u64,
    is_write: bool,
}

impl Record {
    fn parse(line: &str) -> Self {
        let mut words = line.split(' ');
        let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("{line}"));
        let id = number(words.next().unwrap());
        let access = |word: &str| {
            let fields: Vec<_> = word.split(':').map(number).collect();
            Access { register: fields[0], seen: fields[1], is_write: fields[2] == 1 }
        };
        Self { id, accesses: words.map(access).collect() }
    }
}

/// Returns whether one serial order explains the histories of all processes, by executing them in it.
///
/// A transaction can be next if its reads are current and no other still has to read what it overwrites.
/// Values are never written twice, so choosing any such transaction rules out no valid order.
fn is_serializable(histories: &[Vec<Record>]) -> bool {
    let mut readers = BTreeMap::<_, usize>::new();
    for access in histories.iter().flatten().flat_map(|record| &record.accesses) {
        *readers.entry((access.register, access.seen)).or_default() += 1;
    }
    let mut registers = BTreeMap::new();
    let mut pending: Vec<_> = histories.iter().map(|history| history.iter().peekable()).collect();
    loop {
        let is_ready = |access: &Access| {
            *registers.get(&access.register).unwrap_or(&0) == access.seen
                && (!access.is_write || readers[&(access.register, access.seen)] == 1)
        };
        let next =
            pending.iter_mut().find_map(|rest| rest.next_if(|record| record.accesses.iter().all(is_ready)));
        let Some(record) = next else { return pending.iter_mut().all(|rest| rest.peek().is_none()) };
        for access in &record.accesses {
            *readers.get_mut(&(access.register, access.seen)).unwrap() -= 1;
            if access.is_write {
                registers.insert(access.register, record.id);
            }
        }
    }
}

#[test]
fn checker_of_histories_rejects_the_classic_anomalies() {
    let check = |lines: &[&str]| {
        is_serializable(&lines.iter().map(|line| vec![Record::parse(line)]).collect::<Vec<_>>())
    };
    assert!(check(&["2 0:1:1", "1 0:0:1 1:0:1", "3 0:1:0 1:1:0"]));
    assert!(!check(&["1 0:0:1", "2 0:0:1"]), "lost update");
    assert!(!check(&["1 0:0:1 1:0:0", "2 0:0:0 1:0:1"]), "write skew");
    assert!(!check(&["1 0:0:1 1:0:1", "2 0:1:0 1:0:0"]), "fractured read");
    assert!(!check(&["1 0:7:0"]), "read of an aborted write");
}

#[test]
fn histories_from_three_nodes_are_serializable() {
    let bank = Bank::new(3, "memory=128M", 0);
    let count: u64 = sample_size(300, 30_000);
    let mut drivers = [0, 1, 2].map(|node| bank.open(node));
    for (index, driver) in (0..).zip(&mut drivers) {
        driver.send(&format!("history {} {count}", 1 + index * count));
    }
    let histories: Vec<Vec<_>> = drivers
        .iter_mut()
        .map(|driver| (0..count).map(|_| Record::parse(&driver.recv())).collect())
        .collect();
    assert!(is_serializable(&histories));
    let restarts: u64 = drivers.iter_mut().map(|driver| driver.recv().parse::<u64>().unwrap()).sum();
    assert!(restarts > 0, "the transactions did not overlap");
}

#[test]
fn readers_of_cached_pages_neither_fault_nor_make_system_calls() {
    let bank = Bank::new(2, "memory=128M", 0);
    let mut drivers = [0, 1].map(|node| bank.open(node));
    assert_eq!(drivers[0].number("transfer 0 0"), 1);
    for driver in &mut drivers {
        assert_eq!(driver.number("commits 0"), 1);
    }
    // Giving the other node a copy may have unmapped the writer's pages.
    assert_eq!(drivers[0].number("commits 0"), 1);
    for node in [0, 1, 0] {
        assert_eq!(drivers[node].call("quiet"), "1000 0");
    }
}

#[test]
fn misuse_and_aborts_get_clear_results_and_change_nothing() {
    let bank = Bank::new(2, "memory=128M", 0);
    let [mut driver, mut sleeper] = [0, 1].map(|node| bank.open(node));
    let other = bank.cluster.path(0, "other").display().to_string();
    for (kind, errno, text) in [
        ("outside", libc::EFAULT, "outside the heap"),
        ("nested-outside", libc::EFAULT, "outside the heap"),
        ("free", libc::EINVAL, "double free or invalid pointer"),
        ("oversized", libc::E2BIG, "at most 8388608 bytes"),
        (&other, libc::EXDEV, "another heap"),
    ] {
        assert_error(&driver.call(&format!("misuse {kind}")), errno, text);
    }
    assert_error(&driver.call(&format!("transfer 0 {DURABLE}")), libc::EOPNOTSUPP, "replicas");
    assert_error(&driver.call("transfer 0 2"), libc::EINVAL, "flags");
    assert_eq!((driver.number("audit"), bank.check()), (TOTAL, 1));

    sleeper.send("await");
    assert_eq!(driver.call("set 5 42"), "42");
    assert!(sleeper.is_silent(Duration::from_millis(100)));
    assert_eq!(driver.call("set 6 0"), "0");
    assert_eq!(sleeper.recv(), "6");
}

#[test]
fn transactions_fail_after_a_fork_or_an_exit_in_a_body() {
    let bank = Bank::new(1, "memory=128M", 0);
    let mut driver = bank.open(0);
    driver.send("abandon");
    // The child's own transaction, the one that it has inherited, and that of the parent's exit handler.
    for _ in 0..3 {
        assert_error(&driver.recv(), libc::ECANCELED, "fork or exit");
    }
    let mut auditor = bank.open(0);
    assert_eq!(auditor.number("audit"), TOTAL);
    assert_eq!(auditor.number("commits 0"), 0);
}

#[test]
fn restarts_run_destructors_and_exceptions_abort() {
    let pair = Pair::new("tx-cxx");
    let program = build(&pair.sandbox, "g++", "tests/integration/cli/transactions.cpp");
    let output = Command::new(program).arg(format!("{}/heap", pair.ant)).output().unwrap();
    let expected = format!("sum 3, attempts 2, alive 0\nthrown, left 1\nerrno {}, alive 0\n", libc::EFAULT);
    assert_eq!(assert_success(&output, "the program"), expected);
}

#[test]
fn example_bank_is_shared_between_nodes() {
    let pair = Pair::new("tx-example");
    let program = build(&pair.sandbox, "gcc", "examples/heap/bank.c");
    let bank = |dir: &str, line: &str| {
        let mut command = Command::new(&program);
        command.arg(format!("{dir}/bank")).args(line.split(' '));
        command
    };
    let run = |dir: &str, line: &str| assert_success(&bank(dir, line).output().unwrap(), line);
    assert_eq!(run(&pair.ant, "deposit ann 100"), "ann has 100\n");
    let mut collector =
        ChildGuard(bank(&pair.bee, "collect ann cy 500").stdout(Stdio::null()).spawn().unwrap());
    assert_eq!(run(&pair.bee, "transfer ann bob 30"), "bob has 30\n");
    assert_eq!(bank(&pair.ant, "transfer dan bob 1").output().unwrap().stderr, b"bank: insufficient funds\n");
    assert_eq!(run(&pair.ant, "deposit ann 440"), "ann has 510\n");
    assert!(collector.0.wait().unwrap().success());
    assert_eq!(run(&pair.ant, "list"), "cy 500\nbob 30\nann 10\n");
}

//! Two hosts with separate namespaces, on which an ordinary user has mounted a cluster and runs jobs.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use scifs_harness::{ChildGuard, Sandbox, libraries, run, wait_for};

use crate::cli::programs::command;

pub(super) const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../spread/tests");
pub(super) const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../hosts/hosts.sh");

const ENVIRONMENT: &str = "env --chdir=/tmp HOME=/tmp PATH=/mnt/bin:/usr/bin:/bin \
    SCIFS_RUNTIME_DIR=/tmp/run SCIFS_VIOLATION_LOG=/mnt/run/violations";

/// The sandbox's directory `bin` is on the `PATH` of both hosts. `host0` and `host1` are their `/tmp`, in
/// which commands run. The words of all command lines are separated by spaces.
pub(super) struct Hosts {
    fixture: Child,
    /// The path of the fixture's program `on`.
    on: String,
    /// The option of `on` that chooses the user.
    login: &'static str,
    pub(super) sandbox: Sandbox,
}

/// The output of rank 0.
pub(super) struct Printed {
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl Printed {
    /// Asserts that exactly one line of the standard error contains all of `parts`.
    #[track_caller]
    pub(super) fn assert_reported_once(&self, parts: &[&str]) {
        let lines = self.stderr.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
        assert_eq!(lines.count(), 1, "{parts:?} in: {}", self.stderr);
    }
}

impl Hosts {
    pub(super) fn new(test: &str) -> Self {
        Self::with_memory(test, ["256M", "256M"])
    }

    pub(super) fn with_memory(test: &str, memory: [&str; 2]) -> Self {
        Self::start(test, memory, "")
    }

    /// Starts hosts on which the user is root.
    pub(super) fn of_root(test: &str) -> Self {
        Self::start(test, ["256M", "256M"], "--root")
    }

    fn start(test: &str, memory: [&str; 2], login: &'static str) -> Self {
        let sandbox = Sandbox::new(&format!("spread-{test}"));
        // The user may be unable to read the build directory.
        let products =
            ["scifs", "scifs-spread-rank", "libscifs_spread_preload.so"].map(|name| libraries().join(name));
        run(Command::new("cp").args(products).arg(sandbox.mkdir("bin"))).unwrap();
        sandbox.file("secret", b"only these two hosts are on this network", 0o600);
        let mut script = Command::new(FIXTURE);
        script.args(["--serve", "--share"]).arg(&sandbox.dir);
        let mut fixture = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let on = BufReader::new(fixture.stdout.take().unwrap()).lines().next();
        let hosts = Self { fixture, on: on.expect("the hosts did not start").unwrap(), login, sandbox };
        for (host, size) in memory.into_iter().enumerate() {
            hosts.mount_sandbox(host);
            hosts.mount_node(host, size);
        }
        hosts
    }

    fn mount_sandbox(&self, host: usize) {
        self.sandbox.mkdir(&format!("host{host}/dsm"));
        let user = if self.login.is_empty() { "alice" } else { "root" };
        let script = format!(
            "mount --bind \"$0\" /mnt
            mount --bind /mnt/host{host} /tmp
            chown -R {user}: /tmp /mnt/run /mnt/secret"
        );
        run(command(&format!("{} --root {host} sh -ec", self.on)).arg(script).arg(&self.sandbox.dir))
            .unwrap();
    }

    fn mount_node(&self, host: usize, memory: &str) {
        // The sandbox prints this log if the test fails.
        symlink(format!("host{host}/run/host{host}.log"), self.sandbox.path(&format!("node{host}.log")))
            .unwrap();
        let mut options = format!("name=host{host},listen=10.77.0.{}:7000,memory={memory}", host + 1);
        options += ",secret=/mnt/secret,failure_timeout_ms=10000";
        if host > 0 {
            options += ",join=10.77.0.1:7000";
        }
        run(self.as_user(host).args(["scifs", "/tmp/dsm", "-o", &options])).unwrap();
    }

    /// Mounts a third node on the second host, and returns the PID of its daemon.
    pub(super) fn mount_further_node(&self, mountpoint: &str, options: &str) -> u32 {
        let options = format!(
            "name=further,listen=10.77.0.2:7001,join=10.77.0.1:7000,secret=/mnt/secret,failure_timeout_ms=10000,\
             {options}"
        );
        run(self.as_user(1).args(["mkdir", mountpoint])).unwrap();
        run(self.as_user(1).args(["scifs", mountpoint, "-o", &options])).unwrap();
        let status = run(self.as_user(1).args(["scifs", "status", "--json", mountpoint])).unwrap();
        serde_json::from_str::<serde_json::Value>(&status).unwrap()["pid"].as_u64().unwrap() as u32
    }

    fn as_user(&self, host: usize) -> Command {
        command(&format!("{} {} {host} {ENVIRONMENT}", self.on, self.login))
    }

    /// Runs a compiler in `spread/tests`. `output` is relative to the sandbox.
    pub(super) fn compile(&self, output: &str, line: &str) {
        self.compile_without_openmp(output, &format!("{line} -fopenmp"));
    }

    pub(super) fn compile_without_openmp(&self, output: &str, line: &str) {
        let mut compiler = command(&format!("{line} -O1 -Wall -Wextra -Werror -o"));
        run(compiler.arg(self.sandbox.path(output)).current_dir(SOURCES)).unwrap();
    }

    /// Returns a variable that identifies the processes of this test's commands.
    fn marker(&self) -> String {
        format!("SANDBOX={}", self.sandbox.dir.display())
    }

    /// Prepares a command of the user. It may begin with assignments to variables.
    pub(super) fn command(&self, host: usize, line: &str) -> Command {
        let mut user = self.as_user(host);
        user.arg(self.marker()).args(line.split_whitespace());
        user
    }

    /// Runs a program without SciFS, and returns its standard output.
    pub(super) fn run_natively(&self, threads: usize, line: &str) -> String {
        // On a busy machine, spinning threads waste whole time slices.
        let line = format!("NATIVE=1 OMP_WAIT_POLICY=passive OMP_NUM_THREADS={threads} {line}");
        run(&mut self.command(0, &line)).unwrap()
    }

    /// Starts `PREFIX scifs spread ARGUMENTS` on both hosts.
    pub(super) fn launch(&self, prefix: &str, arguments: &str) -> [ChildGuard; 2] {
        self.launch_on([0, 1], prefix, arguments)
    }

    /// Works like [`Self::launch`], but takes the host of each rank.
    pub(super) fn launch_on(&self, hosts: [usize; 2], prefix: &str, arguments: &str) -> [ChildGuard; 2] {
        [0, 1].map(|rank| {
            let site = format!("--mount /tmp/dsm --job test --size 2 --rank {rank}");
            let mut launcher =
                self.command(hosts[rank], &format!("{prefix} scifs spread {site} {arguments}"));
            // The sandbox prints these files if the test fails.
            let log = |name: &str| File::create(self.sandbox.path(&format!("{name}{rank}.log"))).unwrap();
            launcher.stdin(Stdio::piped()).stdout(log("stdout")).stderr(log("stderr")).process_group(0);
            ChildGuard(launcher.spawn().unwrap())
        })
    }

    /// Checks that rank 0 exits with `code`, and that the job leaves nothing behind.
    #[track_caller]
    pub(super) fn finish(&self, [mut first, mut second]: [ChildGuard; 2], code: i32) -> Printed {
        self.follow_scenarios(&mut first);
        assert_eq!(first.wait_for_exit(), Some(code));
        let other = second.wait_for_exit();
        assert!(code != 0 || other == Some(0), "rank 1 exited with {other:?}");
        self.assert_nothing_is_left();
        Printed { stdout: self.read("stdout0.log"), stderr: self.read("stderr0.log") }
    }

    /// Waits until rank 0 has exited. The timeout applies to each scenario, because a busy machine can take that long
    /// for some dozens of them.
    #[track_caller]
    fn follow_scenarios(&self, rank: &mut ChildGuard) {
        let count_passed = || {
            let output = fs::read(self.sandbox.path("stdout0.log")).unwrap();
            output.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"ok ")).count()
        };
        let mut has_exited = || rank.0.try_wait().unwrap().is_some();
        while !has_exited() {
            let passed = count_passed();
            wait_for("the job to exit or to pass a scenario", || {
                (has_exited() || count_passed() > passed).then_some(())
            });
        }
    }

    #[track_caller]
    pub(super) fn run(&self, arguments: &str, code: i32) -> Printed {
        self.finish(self.launch("", arguments), code)
    }

    /// Checks that a program prints the same with some options of `scifs spread` as it does natively.
    #[track_caller]
    pub(super) fn assert_native_output(&self, prefix: &str, options: &str, line: &str) -> Printed {
        let expected = self.run_natively(4, line);
        assert_ne!(expected, "");
        let printed = self.finish(self.launch(prefix, &format!("{options} -- {line}")), 0);
        assert_eq!(printed.stdout, expected);
        printed
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.sandbox.path(name)).unwrap()
    }

    /// Waits until rank 0 has printed `text`, and returns all of its standard output.
    #[track_caller]
    pub(super) fn wait_for_output(&self, text: &str) -> String {
        wait_for(text, || Some(self.read("stdout0.log")).filter(|output| output.contains(text)))
    }

    #[track_caller]
    pub(super) fn assert_nothing_is_left(&self) {
        wait_for("the job's processes to exit", || self.processes().is_empty().then_some(()));
        assert_eq!(run(&mut self.command(0, "find /tmp/dsm /dev/shm -mindepth 1")).unwrap(), "");
    }

    fn processes(&self) -> Vec<u32> {
        let marker = self.marker();
        let is_marked = |pid: &u32| {
            fs::read(format!("/proc/{pid}/environ"))
                .is_ok_and(|it| String::from_utf8_lossy(&it).contains(&marker))
        };
        let entries = fs::read_dir("/proc").unwrap().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_marked).collect()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        // Waiting closes the fixture's standard input, upon which it kills all processes on the hosts.
        let _ = self.fixture.wait();
    }
}

//! Tests of `scifs java`. Those that start JVMs need the adapter, which `cargo xtask test jvm` builds first.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process_group};
use scifs_harness::{
    ChildGuard, Daemon, MemoryGroup, NODE_OPTIONS, Sandbox, TIMEOUT, assert_success, run_within, signal,
    wait_for,
};
use serde_json::{Value, json};

const FAILED: i32 = 32;
const FAILURE_TIMEOUT: Duration = Duration::from_secs(4);
/// A job must end within the failure timeout plus 5 s.
const FAILURE_BOUND: Duration = FAILURE_TIMEOUT.saturating_add(Duration::from_secs(5));

/// A sandbox with the compiled `Job.java`.
struct Fixture(Sandbox);

impl Fixture {
    fn new(test: &str) -> Self {
        let sandbox = Sandbox::new(test);
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/cli/Job.java");
        let mut javac = Command::new("javac");
        javac.args(["--release", "17", "-Xlint:all", "-Werror", "-d", &sandbox.mkdir("classes"), source]);
        assert_success(&javac.output().expect("javac is required"), "javac");
        sandbox.mkdir("tmp");
        Self(sandbox)
    }

    /// Compiles a program that needs the class path `classes:api.jar`.
    fn compile_with_api(&self, source: &str) {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        fs::copy(root.join("../../jvm-adapter/api/target/scifs-api.jar"), self.0.path("api.jar")).unwrap();
        let mut javac = self.command("javac --release 17 -Xlint:all -Werror -cp api.jar -d classes");
        assert_success(&javac.arg(root.join("cli").join(source)).output().unwrap(), "javac");
    }

    /// Mounts a cluster on `n0`, `n1` and so on, and waits until it has chosen its voters.
    fn mount(&self, nodes: usize, failure_timeout: Duration) {
        let options = format!("memory=256M,failure_timeout_ms={}", failure_timeout.as_millis());
        self.0.mount("n0", &options);
        for node in 1..nodes {
            self.0.join(&format!("n{node}"), "n0", &options);
        }
        wait_for("the voters", || (self.0.status("n0")["voters_settled"] == true).then_some(()));
    }

    /// Prepares a command line in which `scifs` is the binary under test.
    fn command(&self, line: &str) -> Command {
        // The launcher leaves signals ignored if the test runner does.
        let mut command = Command::new("env");
        let words =
            line.split(' ').map(|word| if word == "scifs" { scifs_harness::scifs_program() } else { word });
        command.arg("--default-signal").args(words).current_dir(&self.0.dir).process_group(0);
        command.env("SCIFS_RUNTIME_DIR", self.0.runtime()).env("TMPDIR", self.0.path("tmp"));
        // Some programs are chatty on purpose, and must stay spread.
        command.env("SCIFS_JVM_LEARN", "0").env("SCIFS_JVM_TASKS", "spread");
        command
            .env("CLASSPATH", "classes")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    fn spawn(&self, line: &str) -> Launcher {
        let mut child = self.command(line).spawn().unwrap();
        Launcher { stdout: BufReader::new(child.stdout.take().unwrap()), child: ChildGuard(child) }
    }

    /// Starts one rank of the job `test` on the node with the same number.
    fn rank(&self, rank: usize, size: usize, rest: &str) -> Launcher {
        self.spawn(&format!("scifs java --mount n{rank} --job test --rank {rank} --size {size} {rest}"))
    }

    /// Starts a job that runs until rank 0 reads a line.
    fn waiting_ranks<const SIZE: usize>(&self) -> [Launcher; SIZE] {
        let mut ranks = std::array::from_fn(|rank| self.rank(rank, SIZE, "Job wait"));
        ranks[0].expect_ready();
        ranks
    }

    fn waiting_nodes(&self) -> Launcher {
        let mut launcher = self.spawn("scifs java --nodes 2 Job wait");
        launcher.expect_ready();
        launcher
    }

    /// Lists the processes that were started in this sandbox and have `word` in their command line.
    fn processes(&self, word: &str) -> Vec<u32> {
        let marker = format!("TMPDIR={}\0", self.0.path("tmp"));
        let has = |pid: u32, file: &str, text: &str| {
            fs::read(format!("/proc/{pid}/{file}"))
                .is_ok_and(|it| String::from_utf8_lossy(&it).contains(text))
        };
        let pids =
            fs::read_dir("/proc").unwrap().flatten().filter_map(|it| it.file_name().to_str()?.parse().ok());
        pids.filter(|pid| has(*pid, "environ", &marker) && has(*pid, "cmdline", word)).collect()
    }

    fn process(&self, word: &str) -> u32 {
        self.processes(word).into_iter().next().unwrap_or_else(|| panic!("no process has {word}"))
    }

    fn leftovers(&self, dir: &str) -> Vec<String> {
        let entries = fs::read_dir(self.0.path(dir)).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Checks that the file `profile` has plausible times for all ranks, and returns it.
    fn assert_profile(&self, size: usize) -> Value {
        let profile: Value = serde_json::from_slice(&fs::read(self.0.path("profile")).unwrap()).unwrap();
        assert_eq!(profile["warnings"], json!([]));
        assert!(profile["largest_cost"]["seconds"].as_f64() > Some(0.0), "{profile:#}");
        for rank in 0..size {
            for time in ["cpu/application_seconds", "cpu/compiler_seconds", "faults/remote_seconds"] {
                let seconds = profile.pointer(&format!("/jvms/{rank}/{time}")).and_then(Value::as_f64);
                assert!(seconds > Some(0.0), "{time} of rank {rank} in {profile:#}");
            }
        }
        profile
    }

    /// Waits until the job's processes are gone, and checks that it has left nothing in `dirs`.
    fn assert_clean(&self, dirs: &[&str]) {
        wait_for("the job's processes to exit", || self.processes("").is_empty().then_some(()));
        for dir in dirs {
            assert_eq!(self.leftovers(dir), [""; 0], "in {dir}");
        }
    }
}

struct Launcher {
    child: ChildGuard,
    stdout: BufReader<ChildStdout>,
}

impl Launcher {
    fn pid(&self) -> u32 {
        self.child.0.id()
    }

    fn expect_ready(&mut self) {
        let mut line = String::new();
        self.stdout.read_line(&mut line).unwrap();
        assert!(line == "ready\n", "{line:?}, {:?}", self.finish());
    }

    fn write(&mut self, line: &str) {
        writeln!(self.child.0.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    /// Returns the exit code, the rest of stdout and stderr.
    fn finish(&mut self) -> (Option<i32>, String, String) {
        let code = self.child.wait_for_exit();
        let is_closed = || {
            let mut pipe = [PollFd::new(self.stdout.get_ref(), PollFlags::empty())];
            (poll(&mut pipe, Some(&Timespec::default())) == Ok(1)).then_some(())
        };
        wait_for("the JVM to close stdout", is_closed);
        (code, std::io::read_to_string(&mut self.stdout).unwrap(), self.child.stderr())
    }

    #[track_caller]
    fn expect_exit(&mut self, code: i32, stdout: &str) {
        assert_eq!(self.finish(), (Some(code), stdout.into(), String::new()));
    }

    #[track_caller]
    fn expect_error(&mut self, expected_code: i32, message: &str) {
        let (code, stdout, stderr) = self.finish();
        assert!(code == Some(expected_code) && stderr.contains(message), "{code:?}: {stderr}");
        assert_eq!(stdout, "");
    }
}

fn performance_data(pid: u32) -> PathBuf {
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).unwrap().unwrap();
    format!("/tmp/hsperfdata_{}/{pid}", user.name).into()
}

#[test]
fn invalid_requests_get_a_clear_error() {
    let fixture = Fixture(Sandbox::new("java-errors"));
    for (name, version) in [("old", "11.0.2"), ("new", "21")] {
        fs::write(format!("{}/java", fixture.0.mkdir(&format!("{name}/bin"))), "").unwrap();
        fs::write(fixture.0.path(&format!("{name}/release")), format!("JAVA_VERSION=\"{version}\"\n"))
            .unwrap();
    }
    for (line, code, message) in [
        ("scifs java Main --nodes 2", 1, "pass --nodes N"),
        ("scifs java --nodes 2 --rank 1 Main", 1, "cannot be used with"),
        ("scifs java --nodes 2 --heap lots Main", 1, "use a size such as"),
        ("scifs java --nodes 2 --consistency weak Main", 1, "use strict or lazy"),
        ("scifs java --nodes 2 -o fabrik=tcp Main", 1, "did you mean fabric?"),
        ("scifs java --nodes 2 --local old/release Main", 1, "this is not a directory"),
        ("scifs java --nodes 2 --cache a\nb Main", 1, "without a newline"),
        ("scifs java --nodes 2 --native-everywhere a.*,b Main", 1, "the name of a class or a package"),
        ("scifs java --nodes 2 --place worker Main", 1, "use PATTERN=RANK or PATTERN=spread"),
        ("scifs java --nodes 2 --place a*=spread --place=b=2 Main", 1, "--place b=2 names a rank that"),
        ("SCIFS_JVM_TASKS=away scifs java --nodes 2 Main", 1, "set it to spread or remote"),
        ("scifs java --nodes 2 --debug 0 Main", 1, "0 is not in 1..="),
        ("scifs java --nodes 2 --debug 65535 Main", 1, "needs 2 consecutive ports"),
        ("scifs java --mount old --trust-heap-writers Main", 1, "--heap-file"),
        ("scifs java --mount old Main", 1, "old is not on a SciFS mount"),
        ("scifs java --mount old --rank 2 --size 2 Main", 1, "rank 2 is out of range"),
        ("JAVA_HOME=absent scifs java --nodes 2 Main", 1, "JAVA_HOME is absent, which has no bin/java"),
        ("JAVA_HOME= PATH=/absent scifs java --nodes 2 Main", 1, "PATH has no java"),
        ("JAVA_HOME=old scifs java --nodes 2 Main", 1, "is Java 11.0.2"),
        ("JAVA_HOME=new SCIFS_JVM_JAR=absent scifs java --nodes 2 Main", 2, "cannot find scifs-jvm.jar"),
    ] {
        fixture.spawn(line).expect_error(code, message);
    }
}

#[test]
#[ignore = "needs the JVM adapter"]
fn rank_0_has_the_arguments_the_streams_and_the_exit_code() {
    let fixture = Fixture::new("java-streams");
    let mut launcher = fixture.spawn("scifs java -Dgiven=yes --nodes 2 -cp classes Job echo --nodes 5 -h");
    launcher.write("input");
    launcher.expect_exit(7, "[echo, --nodes, 5, -h] yes input\n");
    assert!(fixture.leftovers("tmp").is_empty(), "the launcher must wait for the cleanup");
    fixture.spawn("scifs java --nodes 3 --profile-json profile Job count").expect_exit(0, "3 processes\n");
    fixture.assert_profile(3);
    fixture.spawn("scifs java --nodes 2 Absent").expect_error(1, "Could not find or load main class");
    fixture.spawn("scifs java --nodes 2 --wrong Job").expect_error(1, "Unrecognized option: --wrong");
    fixture.spawn("scifs java --nodes 2 --heap 4K Job").expect_error(1, "a heap cannot have 4096 bytes");
    fixture.assert_clean(&["tmp", "run"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn sigquit_prints_the_threads_of_every_jvm_of_a_temporary_cluster() {
    let fixture = Fixture::new("java-quit");
    let mut launcher = fixture.waiting_nodes();
    signal(launcher.pid(), Signal::QUIT);
    // On a busy machine, the thread may not have got further than printing that it is ready.
    let mut missing = vec!["Job.main(", "Threads of rank 1 (pid "];
    let mut line = String::new();
    while !missing.is_empty() {
        line.clear();
        assert_ne!(launcher.stdout.read_line(&mut line).unwrap(), 0, "the output lacks {missing:?}");
        missing.retain(|text| !line.contains(text));
    }
    launcher.write("");
    assert_eq!(launcher.finish().0, Some(0));
    fixture.assert_clean(&["tmp", "run"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn hot_and_the_profile_name_what_the_threads_contend_for() {
    let fixture = Fixture::new("java-profile");
    fixture.mount(2, Duration::from_secs(10));
    let [mut first, mut second] =
        [0, 1].map(|rank| fixture.rank(rank, 2, "--profile --profile-json profile Job contend"));
    first.expect_ready();
    let mount = fixture.0.path("n1");
    let text = fixture.0.ok(&["hot", &mount]);
    for name in
        ["monitor of Job$Turns", "Job$Turns.next", "static Job.total", "n1 writes double[] elements 10-19"]
    {
        assert!(text.contains(name), "{name} is not in {text}");
    }
    let hot: Value = serde_json::from_str(&fixture.0.ok(&["hot", &mount, "--json"])).unwrap();
    let array = hot["rows"].as_array().unwrap().iter().find(|row| row["diffs"].as_u64() > Some(100)).unwrap();
    assert_eq!(array["names"]["writes"]["n0"][0]["elements"], json!({ "start": 0, "end": 9 }), "{array:#}");
    assert!(array["nodes"]["n0"]["writes"]["ranges"][0]["offset"].is_u64(), "{array:#}");

    first.write("");
    let (code, _, report) = first.finish();
    assert_eq!(code, Some(0), "{report}");
    for expected in ["WAITING FOR PAGES", "static Job.total", "elements of double[10000]", "--place"] {
        assert!(report.contains(expected), "{expected} is not in {report}");
    }
    assert!(fixture.assert_profile(2)["contended"][0]["moves"].as_u64() > Some(100));
    second.expect_exit(0, "");
    fixture.assert_clean(&["n0"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_debug_port_that_is_in_use_is_reported() {
    let fixture = Fixture::new("java-debug-port");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut launcher = fixture.spawn(&format!("scifs java --nodes 1 --debug {port} Job count"));
    launcher.expect_error(2, &format!("cannot listen for a debugger on 127.0.0.1:{port}"));
    fixture.assert_clean(&["tmp", "run"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn shutdown_hooks_run_while_the_other_jvms_are_alive() {
    let fixture = Fixture::new("java-signals");
    let mut launcher = fixture.waiting_nodes();
    signal(launcher.pid(), Signal::TERM);
    launcher.expect_exit(143, "hook saw 2 processes\n");
    // Ctrl-C signals the process group.
    let mut launcher = fixture.waiting_nodes();
    kill_process_group(Pid::from_child(&launcher.child.0), Signal::INT).unwrap();
    launcher.expect_exit(130, "hook saw 2 processes\n");
    fixture.assert_clean(&["tmp", "run"]);

    // mpirun signals all ranks.
    fixture.mount(2, Duration::from_secs(10));
    let [mut first, mut second] = fixture.waiting_ranks();
    for rank in [&second, &first] {
        signal(rank.pid(), Signal::TERM);
    }
    first.expect_exit(143, "hook saw 2 processes\n");
    second.expect_exit(0, "");
    fixture.assert_clean(&["n0"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn killing_any_process_of_a_temporary_cluster_ends_the_job_and_leaves_nothing() {
    let fixture = Fixture::new("java-kills");
    for (word, name) in [
        ("scifs.rank=0", "the JVM of rank 0"),
        ("scifs.rank=1", "the JVM of rank 1"),
        ("name=n1", "node n1"),
        ("name=n2", "node n2"),
        ("java-coordinator", "the coordinator"),
        ("--nodes", ""),
    ] {
        let mut launcher = fixture.waiting_nodes();
        let jvms = fixture.processes("scifs.rank=");
        let victim = fixture.process(word);
        let start = Instant::now();
        signal(victim, Signal::KILL);
        if victim != launcher.pid() {
            launcher.expect_error(FAILED, &format!("the job failed: {name} (pid {victim} on "));
            assert!(start.elapsed() < FAILURE_BOUND, "{word}");
        }
        fixture.assert_clean(&["tmp", "run"]);
        assert!(!jvms.into_iter().any(|pid| performance_data(pid).exists()), "{word}");
        assert!(!fixture.leftovers("").iter().any(|name| name.starts_with("hs_err")), "{word}");
    }
}

#[test]
#[ignore = "needs the JVM adapter"]
fn all_ranks_name_a_killed_jvm_or_launcher() {
    let fixture = Fixture::new("java-ranks");
    fixture.mount(3, Duration::from_secs(10));
    for (word, name) in [
        ("scifs.rank=0", "the JVM of rank 0"),
        ("scifs.rank=2", "the JVM of rank 2"),
        ("--rank\x000", "the launcher of rank 0"),
        ("--rank\x001", "the launcher of rank 1"),
    ] {
        let mut ranks = fixture.waiting_ranks::<3>();
        let victim = fixture.process(word);
        signal(victim, Signal::KILL);
        for rank in ranks.iter_mut().filter(|rank| rank.pid() != victim) {
            rank.expect_error(FAILED, &format!("the job failed: {name} (pid {victim} on "));
        }
        fixture.assert_clean(&["n0"]);
    }
}

#[test]
#[ignore = "needs the JVM adapter"]
fn all_ranks_name_a_killed_node_in_time_even_without_a_quorum() {
    // The only voter of a two-node cluster is the first node.
    for (victim, message) in [("n1", "node n1 has failed"), ("n0", "missing: n0")] {
        let fixture = Fixture::new("java-node");
        fixture.mount(2, FAILURE_TIMEOUT);
        let mut ranks = fixture.waiting_ranks::<2>();
        let pid = fixture.0.pid(victim).unwrap();
        let start = Instant::now();
        signal(pid, Signal::KILL);
        for (rank, node) in ranks.iter_mut().zip(["n0", "n1"]) {
            let own = format!("node {victim} (pid {pid} on ");
            rank.expect_error(FAILED, if node == victim { &own } else { message });
        }
        fixture.assert_clean(if victim == "n1" { &["n0"] } else { &[] });
        assert!(start.elapsed() < FAILURE_BOUND, "{victim}: {:?}", start.elapsed());
    }
}

#[test]
#[ignore = "needs the JVM adapter"]
fn the_rendezvous_reports_absent_duplicate_and_mismatched_ranks() {
    let fixture = Fixture::new("java-rendezvous");
    fixture.mount(2, Duration::from_secs(10));
    fixture.rank(0, 3, "--timeout 1 Job").expect_error(FAILED, "ranks 1, 2 of job test did not arrive");
    fixture.rank(1, 2, "--timeout 1 Job").expect_error(FAILED, "rank 0 of job test did not arrive");
    for mut rank in [fixture.rank(0, 2, "Job"), fixture.rank(1, 3, "Job")] {
        rank.expect_error(1, "rank 1 was started with size 3, but rank 0 with size 2");
    }
    let mut alone = fixture.rank(0, 2, "Job");
    wait_for("the job's directory", || fixture.leftovers("n0").pop());
    signal(alone.pid(), Signal::INT);
    alone.expect_error(8, "interrupted by SIGINT");

    let [mut first, mut second] = fixture.waiting_ranks();
    let duplicate = format!("rank 1 of job test is already running (pid {} on ", second.pid());
    fixture.rank(1, 2, "--timeout 1 Job").expect_error(1, &duplicate);
    first.write("");
    first.expect_exit(0, "hook saw 2 processes\n");
    second.expect_exit(0, "");
    fixture.assert_clean(&["n0"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_job_name_can_be_reused_after_a_crash_and_after_a_normal_end() {
    let fixture = Fixture::new("java-reuse");
    fixture.mount(2, Duration::from_secs(10));
    let ranks = fixture.waiting_ranks::<2>();
    let coordinators = fixture.processes("java-coordinator");
    // Stopping both first keeps the second from cleaning up.
    for step in [Signal::STOP, Signal::KILL] {
        for pid in coordinators.iter() {
            signal(*pid, step);
        }
    }
    for mut rank in ranks {
        rank.expect_error(FAILED, "the coordinator");
    }
    assert_eq!(fixture.leftovers("n0").len(), 1);
    // Each rank starts its next run as soon as it has finished the previous one.
    std::thread::scope(|scope| {
        for (rank, stdout) in [(1, ""), (0, "2 processes\n")] {
            let fixture = &fixture;
            scope.spawn(move || {
                (0..3).for_each(|_| fixture.rank(rank, 2, "Job count").expect_exit(0, stdout))
            });
        }
    });
    fixture.assert_clean(&["n0"]);
    fixture.spawn("scifs java --mount n1 --heap-file kept Job count").expect_exit(0, "1 processes\n");
    assert_eq!(fixture.leftovers("n0"), ["kept"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_heap_file_keeps_the_consistency_that_it_was_created_with() {
    let fixture = Fixture::new("java-consistency");
    fixture.mount(1, Duration::from_secs(10));
    for (file, option) in [("lazy", "lazy"), ("strict", "strict"), ("lazy", "strict")] {
        let line = format!("scifs java --mount n0 --heap-file {file} --consistency {option} Job count");
        fixture.spawn(&line).expect_exit(0, "1 processes\n");
        let path = fixture.0.path(&format!("n0/{file}"));
        let mut value = [0; 16];
        let length = rustix::fs::getxattr(path, "user.scifs.consistency", &mut value).unwrap();
        assert_eq!(&value[..length], file.as_bytes());
    }
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_heap_that_another_user_may_write_needs_an_option_on_every_rank() {
    const TRUSTING: &str = "--heap-file heap --trust-heap-writers Job count";
    let fixture = Fixture::new("java-trust");
    fixture.mount(2, Duration::from_secs(10));
    // A job accepts the files that it creates, whatever its umask.
    let mut create = fixture.command("sh -c");
    create
        .arg("umask 0; exec $0 java --mount n0 --heap-file heap Job count")
        .arg(scifs_harness::scifs_program());
    assert_success(&create.output().unwrap(), "the first job");
    let heap = fixture.0.path("n0/heap");
    for (owner, mode) in [(65534, 0o666), (65534, 0o600), (0, 0o620), (0, 0o602)] {
        chown(&heap, Some(owner), None).unwrap();
        fs::set_permissions(&heap, fs::Permissions::from_mode(mode)).unwrap();
        fixture.rank(0, 1, "--heap-file heap Job count").expect_error(1, "--trust-heap-writers");
    }
    // Rank 1 gets the path from rank 0, so only its JVM can refuse the file.
    for mut rank in [fixture.rank(0, 2, TRUSTING), fixture.rank(1, 2, "Job count")] {
        rank.expect_error(FAILED, "--trust-heap-writers");
    }
    let [mut first, mut second] = [0, 1].map(|rank| fixture.rank(rank, 2, TRUSTING));
    first.expect_exit(0, "2 processes\n");
    second.expect_exit(0, "");
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_rank_does_not_follow_the_file_of_another_user() {
    let fixture = Fixture::new("java-forged");
    fixture.mount(2, Duration::from_secs(10));
    let _leader = fixture.rank(0, 2, "Job count");
    let file = fixture.0.path("n0/.scifs-java-owner-test/rank-0");
    wait_for("the file of rank 0", || chown(&file, Some(65534), None).ok());
    fixture.rank(1, 2, "Job count").expect_error(1, "rank-0 is owned or writable by another user");
}

#[test]
#[ignore = "needs the JVM adapter"]
fn the_default_heap_fills_up_before_the_cluster_does() {
    let fixture = Fixture::new("java-full");
    fixture.spawn("scifs java --nodes 2 -o memory=64M Job fill").expect_exit(0, "out of memory\n");
    fixture.spawn("scifs java --nodes 2 -o memory=64M --heap 1G Job fill").expect_error(FAILED, "memory");
    fixture.assert_clean(&["tmp", "run"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_jvm_whose_xmx_exceeds_its_host_stores_more_than_the_host_without_being_killed() {
    let fixture = Fixture::new("java-small-host");
    let group = MemoryGroup::new(512 << 20);
    // This is about what the launcher would leave to a node that it starts itself.
    let options = format!("{NODE_OPTIONS},memory=40M");
    let mut node = Daemon::mount(&fixture.0, "small", &options, &group.wrapper()).unwrap();
    node.wait_until_ready().unwrap();
    let _large = fixture.0.node("large", &format!("{NODE_OPTIONS},memory=1G,join={}", node.address));
    // The whole heap is resident from the start, which is the worst case. HotSpot would choose the serial
    // collector for such a host, and that keeps dead mirrors and their twins for longest.
    let heap = "-Xms2g -Xmx2g -XX:+AlwaysPreTouch -XX:+UseSerialGC";
    let line = format!("scifs java --mount small {heap} Job outgrow 600");
    let output = run_within(&mut group.confine(&fixture.command(&line)), 5 * TIMEOUT);
    assert_eq!(group.oom_kills(), 0, "{output:?}");
    assert_eq!(output.unwrap().trim_end(), "0 wrong");
}

#[test]
#[ignore = "needs the JVM adapter"]
fn mpirun_starts_a_job() {
    let fixture = Fixture::new("java-mpirun");
    fixture.mount(2, Duration::from_secs(10));
    let mpirun = |program: &str| {
        let rank = |node| format!("-n 1 scifs java --mount {node} Job {program}");
        fixture.spawn(&format!("mpirun.mpich {} : {}", rank("n0"), rank("n1")))
    };
    // Concurrent jobs get different names.
    let mut waiting = mpirun("wait");
    waiting.expect_ready();
    mpirun("count").expect_exit(0, "2 processes\n");
    waiting.write("");
    waiting.expect_exit(0, "hook saw 2 processes\n");
    let mut echo = mpirun("echo");
    echo.write("input");
    echo.expect_exit(7, "[echo] null input\n");
    fixture.assert_clean(&["n0"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_compacted_heap_keeps_identity_hashes_symbols_and_direct_buffers() {
    let fixture = Fixture::new("java-compact");
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    fs::copy(root.join("../../jvm-adapter/api/target/scifs-api.jar"), fixture.0.path("api.jar")).unwrap();
    let mut javac = fixture.command("javac --release 17 -Xlint:all -Werror -cp api.jar -d classes");
    assert_success(&javac.arg(root.join("cli/Keepsakes.java")).output().unwrap(), "javac");
    fixture.0.mount("n0", "memory=256M");
    fixture.0.join("n1", "n0", "memory=256M");
    for step in ["fill", "verify"] {
        let arguments = format!("--heap-file kept.heap -cp classes:api.jar Keepsakes {step}");
        let mut ranks = [0, 1].map(|rank| fixture.rank(rank, 2, &arguments));
        ranks[0].expect_exit(0, "500 42 true\n");
        ranks[1].expect_exit(0, "");
        let result = fixture.0.json(&["heap", "compact", &fixture.0.path("n0/kept.heap")]);
        assert!(result["after"]["used_bytes"].as_u64() < result["before"]["used_bytes"].as_u64(), "{result}");
    }
}

#[test]
#[ignore = "needs the JVM adapter"]
fn an_object_graph_under_a_named_root_survives_a_shutdown() {
    let fixture = Fixture::new("java-restart");
    fixture.compile_with_api("Graph.java");
    let mut expected = String::new();
    for (round, nodes) in [2, 1].into_iter().enumerate() {
        fixture.0.mount("n0", &format!("memory=256M,state={}", fixture.0.path("state")));
        for node in 1..nodes {
            fixture.0.join(&format!("n{node}"), "n0", "memory=256M");
        }
        let arguments = format!("--heap-file graph.heap -cp classes:api.jar Graph run{round}");
        let mut ranks: Vec<_> = (0..nodes).map(|rank| fixture.rank(rank, nodes, &arguments)).collect();
        expected.insert_str(0, &format!("run{round} {round}.5 true\n"));
        ranks[0].expect_exit(0, &expected);
        for rank in ranks[1..].iter_mut() {
            rank.expect_exit(0, "");
        }
        fixture.0.ok(&["shutdown", "n0"]);
    }
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_replicated_heap_file_keeps_its_synced_entries_when_a_node_crashes() {
    const OPTIONS: &str = "memory=256M,replicas=2,replicate_ms=100";
    const LEDGER: &str = "--heap-file ledger.heap -cp classes:api.jar Ledger";
    let fixture = Fixture::new("java-crashes");
    fixture.compile_with_api("Ledger.java");
    let mut nodes = vec!["n0".to_owned()];
    fixture.0.mount("n0", OPTIONS);
    for round in 0..scios::sample_size(2, 100) {
        while nodes.len() < 3 {
            let name = format!("n{}", round + nodes.len());
            fixture.0.join(&name, &nodes[0], OPTIONS);
            nodes.push(name);
        }
        wait_for("the voters and replicas", || {
            let status = fixture.0.status(&nodes[0]);
            (status["voters_settled"] == true && status["replication"]["under_replicated_files"] == 0)
                .then_some(())
        });
        let mut ranks = [0, 1].map(|rank| {
            let node = &nodes[rank];
            let job = format!("--job add{round} --rank {rank} --size 2");
            fixture.spawn(&format!("scifs java --mount {node} {job} {LEDGER} add {node}/ledger.heap"))
        });
        let mut synced = String::new();
        for _ in 0..3 + round % 5 {
            assert!(ranks[0].stdout.read_line(&mut synced).unwrap() > 0, "{:?}", ranks[0].finish());
        }
        fixture.0.crash(&nodes.remove(round % 2));
        synced += &ranks[0].finish().1;
        ranks[1].finish();
        wait_for("the view", || (fixture.0.members(&nodes[0]) == 2).then_some(()));

        // A job would fail on a monitor that was held at the cut.
        fixture.0.ok(&["heap", "unlock", &format!("{}/ledger.heap", fixture.0.path(&nodes[0]))]);
        let check = format!("scifs java --mount {} {LEDGER} check", nodes[0]);
        let (code, found, errors) = fixture.spawn(&check).finish();
        assert_eq!(code, Some(0), "round {round}: {errors}");
        let last = |text: &str| text.lines().rev().find_map(|line| line.parse::<u64>().ok()).unwrap();
        assert!(last(&found) >= last(&synced), "round {round}: found {found} after syncing {synced}");
        fixture.0.ok(&["heap", "check", &format!("{}/ledger.heap", fixture.0.path(&nodes[1]))]);
    }
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_single_jvm_leaves_its_direct_buffers_in_the_heap_file_and_syncs_it() {
    let fixture = Fixture::new("java-sync");
    fixture.compile_with_api("Keepsakes.java");
    fixture.0.mount_nodes("n", 2, "memory=256M,replicas=2,replicate_ms=3600000");
    let run = |node: &str, step: &str| {
        let line =
            format!("scifs java --mount {node} --heap-file kept.heap -cp classes:api.jar Keepsakes {step}");
        fixture.spawn(&line).expect_exit(0, "500 42 true\n");
    };
    run("n1", "fill");
    fixture.0.crash("n1");
    fixture.0.join("n2", "n0", "memory=256M");
    run("n0", "verify");
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_jvm_that_finds_its_performance_data_locked_prints_nothing() {
    let fixture = Fixture::new("java-locked");
    // The JVM waits for the removal of this file before it creates its performance data.
    let pause = "-XX:+UnlockDiagnosticVMOptions -XX:+PauseAtStartup -XX:PauseAtStartupFile=paused";
    let mut launcher = fixture.spawn(&format!("scifs java --nodes 1 {pause} Job count"));
    wait_for("the JVM to pause", || fs::exists(fixture.0.path("paused")).unwrap().then_some(()));

    // Another JVM takes this lock while it looks for stale files.
    let data = fs::File::create(performance_data(fixture.process("scifs.rank=0"))).unwrap();
    flock(&data, FlockOperation::LockExclusive).unwrap();
    fs::remove_file(fixture.0.path("paused")).unwrap();
    launcher.expect_exit(0, "1 processes\n");
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_restarted_job_can_use_the_monitors_and_buffers_of_its_checkpoint() {
    let fixture = Fixture::new("java-leftovers");
    fixture.compile_with_api("Leftovers.java");
    let line = "scifs java --nodes 2 --state job --restarts 1 --hold-output -cp classes:api.jar Leftovers";
    let (code, output, errors) = fixture.spawn(line).finish();
    assert_eq!((code, output.as_str()), (Some(0), "saving\nentered\n42\n"), "{errors}");
    fixture.assert_clean(&["tmp"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn a_restartable_job_on_a_private_cluster_has_five_helpers_which_end_with_the_first() {
    let fixture = Fixture::new("java-nested");
    let mut launcher = fixture.spawn("scifs with-cluster -o memory=256M -- scifs java --state job Job wait");
    launcher.expect_ready();
    let helpers = ["--state", "run-helper", "java-coordinator"].map(|word| fixture.processes(word).len());
    assert_eq!(helpers, [4, 1, 0]);
    signal(launcher.pid(), Signal::KILL);
    fixture.assert_clean(&["tmp"]);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn solver_in_java_prints_the_same_with_and_without_node_kills() {
    let kills = scios::sample_size(1, 20);
    let fixture = Fixture::new("java-solver");
    fixture.compile_with_api("../../../examples/restart/Heat.java");
    let classes = format!("{}:{}", fixture.0.path("classes"), fixture.0.path("api.jar"));
    let solver = format!("-XX:TieredStopAtLevel=1 -cp {classes} Heat 128 {} 2", 24 + kills * 12);
    super::jobs::Site::new("java-kills", 3).assert_kills_change_nothing("java", &solver, kills);
}

#[test]
#[ignore = "needs the JVM adapter"]
fn the_heap_file_of_every_release_loads_or_can_be_converted() {
    for release in super::upgrade::RELEASES {
        let fixture = Fixture::new("java-upgrade");
        super::upgrade::unpack(&fixture.0, release);
        fixture.compile_with_api("../releases/Stock.java");
        fixture.0.mount("n0", &format!("memory=256M,state={}", fixture.0.path("newer")));
        let run = |program: &str| {
            fixture
                .spawn(&format!("scifs java --mount n0 --heap-file java.heap -cp classes:api.jar {program}"))
        };
        if release == "0.1" {
            let heap = fixture.0.path("n0/java.heap");
            let before = fs::read(&heap).unwrap();
            let (code, _, errors) = run("Stock print").finish();
            assert!(code == Some(FAILED) && errors.contains("HeapTransfer"), "{errors}");
            assert!(fs::read(&heap).unwrap() == before);
            fs::remove_file(&heap).unwrap();
            fixture.compile_with_api("../../../examples/upgrade/HeapTransfer.java");
            run("HeapTransfer import stock.ser").expect_exit(0, "");
        }
        run("Stock print").expect_exit(0, "apples 42 [1, 2, 3] 0.5\n");
    }
}

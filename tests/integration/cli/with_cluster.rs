//! Tests of `scifs with-cluster`. Ranks with different values of `TMPDIR` count as different hosts. The step
//! `slurm` has real launchers, separate namespaces and an ordinary user.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{ChildStdout, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use scifs_harness::{ChildGuard, Sandbox, is_mounted, is_running, signal, wait_for};
use serde_json::Value;

const FAILED: i32 = 32;
const TERMINATED: i32 = 143;
/// Prints the mountpoint, and then waits with a child.
const WAIT: &str = "sleep 1000 & echo $SCIFS_MOUNT; wait";

struct Job {
    sandbox: Sandbox,
    size: usize,
}

impl Job {
    fn new(test: &str, size: usize) -> Self {
        let sandbox = Sandbox::new(test);
        sandbox.mkdir("home");
        Self { sandbox, size }
    }

    /// Prepares a rank as srun would. `prefix` is a command that runs `scifs`.
    fn command(&self, prefix: &[&str], host: &str, rank: usize, options: &str, script: &str) -> Command {
        // The launcher leaves signals ignored if the test runner does.
        let mut command = self.sandbox.external("env");
        command.arg("--default-signal").args(prefix).arg(self.sandbox.program());
        command.args(["with-cluster", "--interface=lo", "-o", "memory=64M"]).args(options.split_whitespace());
        command.args(["--", "sh", "-c", script, "sh"]).arg(self.sandbox.program());
        command.env("HOME", self.sandbox.path("home")).env("TMPDIR", self.sandbox.mkdir(host));
        if self.size > 1 {
            command.env("SLURM_JOB_ID", "7").env("SLURM_STEP_ID", "0");
            command.env("SLURM_PROCID", rank.to_string()).env("SLURM_STEP_NUM_TASKS", self.size.to_string());
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        command
    }

    /// Starts a rank. In its script, `$1` is the `scifs` command.
    fn start(&self, host: &str, rank: usize, options: &str, script: &str) -> Rank {
        Rank::spawn(self.command(&[], host, rank, options, script))
    }

    /// Starts two ranks on separate hosts, and waits for their commands.
    fn start_waiting(&self, options: &str, script: &str) -> [Rank; 2] {
        let mut ranks = [self.start("a", 0, options, script), self.start("b", 1, options, script)];
        for rank in &mut ranks {
            assert!(is_mounted(&rank.line()));
        }
        ranks
    }

    /// Lists the job's processes that have `word` in their command line.
    fn processes(&self, word: &str) -> Vec<u32> {
        let marker = format!("HOME={}\0", self.sandbox.path("home"));
        let has = |pid: u32, file: &str, text: &str| {
            fs::read(format!("/proc/{pid}/{file}"))
                .is_ok_and(|it| String::from_utf8_lossy(&it).contains(text))
        };
        let pids =
            fs::read_dir("/proc").unwrap().flatten().filter_map(|it| it.file_name().to_str()?.parse().ok());
        pids.filter(|pid| has(*pid, "environ", &marker) && has(*pid, "cmdline", word)).collect()
    }

    fn files(&self, dir: &str) -> Vec<String> {
        let entries = fs::read_dir(self.sandbox.mkdir(dir)).unwrap();
        entries.map(|entry| entry.unwrap().path().display().to_string()).collect()
    }

    /// Waits for the invitation of rank 0, and returns its path.
    fn invitation(&self) -> String {
        wait_for("the invitation", || self.files("home").into_iter().find(|path| path.ends_with("slurm-7.0")))
    }

    /// A mountpoint cannot be removed, so this also shows that no mount is left.
    #[track_caller]
    fn assert_nothing_is_left(&self) {
        assert_eq!(self.processes(""), [0; 0]);
        assert_eq!(["home", "a", "b"].map(|dir| self.files(dir)).concat(), [""; 0]);
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        for pid in self.processes("") {
            signal(pid, Signal::KILL);
        }
    }
}

struct Rank {
    child: ChildGuard,
    stdout: BufReader<ChildStdout>,
}

impl Rank {
    fn spawn(mut command: Command) -> Self {
        let mut child = command.spawn().unwrap();
        Self { stdout: BufReader::new(child.stdout.take().unwrap()), child: ChildGuard(child) }
    }

    fn pid(&self) -> u32 {
        self.child.0.id()
    }

    #[track_caller]
    fn line(&mut self) -> String {
        let mut line = String::new();
        let length = self.stdout.read_line(&mut line).unwrap();
        assert!(length > 0, "the rank has exited: {}", self.child.stderr());
        line.trim_end().into()
    }

    fn proceed(&mut self) {
        writeln!(self.child.0.stdin.as_ref().unwrap()).unwrap();
    }

    #[track_caller]
    fn expect_exit(&mut self, code: i32, message: &str) {
        let actual = self.child.wait_for_exit();
        let stderr = self.child.stderr();
        assert!(actual == Some(code) && stderr.contains(message), "{actual:?}: {stderr}");
    }
}

#[test]
fn without_a_launcher_the_command_gets_a_cluster_of_one_with_the_options() {
    let job = Job::new("job-alone", 1);
    let script = "read line; echo $line >$SCIFS_MOUNT/f; cat $SCIFS_MOUNT/f
        echo $SCIFS_RANK/$SCIFS_SIZE $($1 stat --json $SCIFS_MOUNT/f | grep -c lazy); exit 7";
    let mut rank = job.start("a", 0, "-o consistency=lazy", script);
    writeln!(rank.child.0.stdin.as_ref().unwrap(), "hello").unwrap();
    assert_eq!([rank.line(), rank.line()], ["hello", "0/1 1"]);
    assert_eq!(rank.child.wait_for_exit(), Some(7));
    assert_eq!(rank.child.stderr(), "");
    job.assert_nothing_is_left();
}

#[test]
fn a_process_that_the_command_leaves_behind_finishes_its_work() {
    let job = Job::new("job-linger", 1);
    let script = "echo kept >$SCIFS_MOUNT/f; exec 3<&0; (read go <&3; cat $SCIFS_MOUNT/f) & echo $$";
    let mut rank = job.start("a", 0, "--grace 600", script);
    let command = rank.line().parse().unwrap();
    wait_for("the command to exit", || (!is_running(command)).then_some(()));
    rank.proceed();
    assert_eq!(rank.line(), "kept");
    rank.expect_exit(0, "");
    job.assert_nothing_is_left();
}

#[test]
fn a_process_that_outlasts_the_grace_is_killed_with_a_warning() {
    let job = Job::new("job-leftover", 1);
    job.start("a", 0, "--grace 0", "sleep 1000 & exit 7").expect_exit(7, "output may be incomplete");
    job.assert_nothing_is_left();
}

#[test]
fn ranks_of_a_host_share_a_node_which_stays_until_all_have_finished() {
    let job = Job::new("job-stay", 3);
    let mut writer = job.start("b", 1, "", "echo kept >$SCIFS_MOUNT/f; echo $SCIFS_MOUNT; echo $$");
    let mut neighbor = job.start("b", 2, "", "echo $SCIFS_MOUNT; echo $$");
    let script = "read go; cat $SCIFS_MOUNT/f; echo $($1 status --json $SCIFS_MOUNT)";
    let mut reader = job.start("a", 0, "", script);
    assert_eq!(writer.line(), neighbor.line());
    for rank in [&mut writer, &mut neighbor] {
        let command = rank.line().parse().unwrap();
        wait_for("the command to exit", || (!is_running(command)).then_some(()));
    }
    assert_eq!(job.files("home"), [""; 0], "the invitation is withdrawn");
    reader.proceed();
    assert_eq!(reader.line(), "kept");
    let status: Value = serde_json::from_str(&reader.line()).unwrap();
    assert_eq!(status["members"].as_array().unwrap().len(), 2);
    for mut rank in [reader, writer, neighbor] {
        rank.expect_exit(0, "");
    }
    job.assert_nothing_is_left();
}

#[test]
fn a_failed_command_ends_the_job_unless_it_is_to_keep_going() {
    let job = Job::new("job-fail", 2);
    for mut rank in [job.start("a", 0, "", WAIT), job.start("b", 1, "", "exit 5")] {
        rank.expect_exit(5, "exited with status 5");
    }
    job.assert_nothing_is_left();

    let mut survivor = job.start("a", 0, "", "read go; ls $SCIFS_MOUNT/f");
    let mut failing = job.start("b", 1, "--keep-going", "touch $SCIFS_MOUNT/f; echo $$; exit 5");
    let command = failing.line().parse().unwrap();
    wait_for("the command to exit", || (!is_running(command)).then_some(()));
    survivor.proceed();
    survivor.expect_exit(0, "");
    failing.expect_exit(5, "");
}

#[test]
fn a_command_that_fails_after_its_restartable_job_has_succeeded_ends_the_job() {
    let job = Job::new("job-afterwards", 2);
    let start = |host, rank, rest| job.start(host, rank, "", &format!("$1 run --state job -- true; {rest}"));
    let mut waiting = start("a", 0, "echo done; read never");
    let mut failing = start("b", 1, "read go; exit 5");
    assert_eq!(waiting.line(), "done");
    failing.proceed();
    for mut rank in [waiting, failing] {
        rank.expect_exit(5, "exited with status 5");
    }
    job.assert_nothing_is_left();
}

#[test]
fn a_rank_that_never_arrives_is_named() {
    let job = Job::new("job-absent", 3);
    let mut first = job.start("a", 0, "--timeout 1", "true");
    let mut stray = job.start("b", 1, "--timeout 1 --job other", "true");
    first.expect_exit(FAILED, "ranks 1, 2 of job slurm-7.0 did not arrive within 1 s");
    stray.expect_exit(FAILED, "rank 0 of job other did not arrive within 1 s");
    job.assert_nothing_is_left();
}

#[test]
fn a_host_without_dev_fuse_fails_all_ranks() {
    let job = Job::new("job-no-fuse", 2);
    let hide =
        "umount -alc -t fuse.scifs 2>/dev/null; mount -t tmpfs none /dev; mknod /dev/null c 1 3; exec \"$@\"";
    let broken = job.command(&["unshare", "--mount", "sh", "-c", hide, "sh"], "b", 1, "", "true");
    for mut rank in [job.start("a", 0, "", "true"), Rank::spawn(broken)] {
        rank.expect_exit(2, "has failed: /dev/fuse is missing");
    }
    job.assert_nothing_is_left();
}

#[test]
fn commands_can_use_the_mount_after_signals_to_every_process() {
    let job = Job::new("job-signals", 2);
    // A second SIGTERM must not interrupt the handler.
    let script = "trap 'echo noticed' USR1; trap 'trap \"\" TERM; read go; cat $SCIFS_MOUNT/*; exit' TERM
        echo $SCIFS_RANK >$SCIFS_MOUNT/$SCIFS_RANK; trap '' USR2; sleep 1000 & echo $SCIFS_MOUNT
        while :; do wait; done";
    let mut ranks = job.start_waiting("--grace 60", script);
    signal(ranks[1].pid(), Signal::USR1);
    assert_eq!(ranks[1].line(), "noticed");
    let commands: Vec<_> = job.processes("").into_iter().filter(|pid| !is_scifs(*pid)).collect();
    for number in [Signal::USR1, Signal::TERM] {
        for pid in job.processes("").into_iter().filter(|pid| !commands.contains(pid)) {
            signal(pid, number);
        }
    }
    for rank in &mut ranks {
        rank.proceed();
        let mut lines = std::iter::repeat_with(|| rank.line()).filter(|line| line != "noticed");
        assert_eq!([lines.next().unwrap(), lines.next().unwrap()], ["0", "1"]);
    }
    for mut rank in ranks {
        rank.expect_exit(TERMINATED, "the job was cancelled");
    }
    job.assert_nothing_is_left();
}

fn is_scifs(pid: u32) -> bool {
    fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|program| program.ends_with("scifs"))
}

#[test]
fn a_command_that_ignores_sigterm_is_killed_after_the_grace() {
    let job = Job::new("job-grace", 2);
    let ranks = job.start_waiting("--grace 0", &format!("trap '' TERM; {WAIT}"));
    signal(ranks[1].pid(), Signal::TERM);
    for mut rank in ranks {
        rank.expect_exit(TERMINATED, "has outlasted --grace");
    }
    job.assert_nothing_is_left();
}

#[test]
fn killing_a_launcher_a_supervisor_or_a_node_ends_the_job() {
    let job = Job::new("job-kill", 2);
    for victim in 0..2 {
        let mut ranks = job.start_waiting("", WAIT);
        signal(ranks[victim].pid(), Signal::KILL);
        ranks[1 - victim].expect_exit(FAILED, &format!("rank {victim} on "));
        wait_for("the supervisor to exit", || job.processes("").is_empty().then_some(()));
        job.assert_nothing_is_left();
    }
    for (word, message) in [("--supervisor", "was killed"), ("join=", "has failed: it was killed")] {
        let ranks = job.start_waiting("", WAIT);
        signal(job.processes(word)[0], Signal::KILL);
        for mut rank in ranks {
            rank.expect_exit(FAILED, message);
        }
        job.assert_nothing_is_left();
    }
}

#[test]
fn killing_the_process_group_leaves_nothing() {
    let job = Job::new("job-group", 1);
    let mut rank = job.start("a", 0, "", "setsid sleep 1000 & echo ready; wait");
    rank.line();
    kill_process_group(Pid::from_child(&rank.child.0), Signal::KILL).unwrap();
    wait_for("the supervisor to exit", || job.processes("").is_empty().then_some(()));
    job.assert_nothing_is_left();
}

#[test]
fn the_next_job_removes_the_mount_of_one_whose_processes_were_all_killed() {
    let job = Job::new("job-sweep", 1);
    let mut killed = job.start("a", 0, "", WAIT);
    let mountpoint = killed.line();
    job.start("a", 0, "", "true").expect_exit(0, "");
    assert!(is_mounted(&mountpoint), "a running job is left alone");
    let processes = job.processes("");
    for number in [Signal::STOP, Signal::KILL] {
        // In this order, no process is orphaned, and thereby continued, while it could still clean up.
        for pid in processes.iter().rev() {
            signal(*pid, number);
        }
    }
    wait_for("the processes to exit", || processes.iter().all(|pid| !is_running(*pid)).then_some(()));
    assert_ne!(job.files("a"), [""; 0]);
    job.start("a", 0, "", "true").expect_exit(0, "");
    job.assert_nothing_is_left();
}

#[test]
fn strangers_and_stale_invitations_neither_learn_anything_nor_disturb_the_job() {
    let job = Job::new("job-secret", 2);
    let mut first = job.start("a", 0, "", "true");
    let path = job.invitation();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let genuine = fs::read(&path).unwrap();
    let mut forged: Value = serde_json::from_slice(&genuine).unwrap();
    let address = forged["addresses"][0].as_str().unwrap().to_owned();

    let _silent = TcpStream::connect(&address).unwrap();
    let mut stranger = TcpStream::connect(&address).unwrap();
    // This is as long as the first message of the handshake.
    stranger.write_all(&[7; 48]).unwrap();
    assert_eq!(stranger.read(&mut [0]).unwrap(), 0);

    forged["key"] = [0; 32].as_slice().into();
    fs::write(&path, forged.to_string()).unwrap();
    job.start("b", 1, "--timeout 1", "true").expect_exit(FAILED, "not this job");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    job.start("b", 1, "", "true").expect_exit(1, "is not private");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();

    let mut second = job.start("b", 1, "", "true");
    fs::rename(job.sandbox.file("genuine", &genuine, 0o600), &path).unwrap();
    first.expect_exit(0, "");
    second.expect_exit(0, "");
}

#[test]
fn every_job_has_its_own_secret() {
    let job = Job::new("job-random", 1);
    let secrets = [(); 2].map(|()| {
        let mut rank = job.start("a", 0, "", "echo ready; read end");
        rank.line();
        let secret = fs::read(format!("/proc/{}/fd/0", job.processes("secret=")[0])).unwrap();
        rank.proceed();
        rank.expect_exit(0, "");
        secret
    });
    assert!(secrets[0].len() == 32 && secrets[0] != secrets[1]);
}

#[test]
fn invalid_requests_get_a_clear_error() {
    let job = Job::new("job-errors", 2);
    for (options, message) in [
        ("-o fabrik=tcp", "did you mean fabric?"),
        ("-o secret=/etc/passwd", "every job gets a random secret"),
        ("-o listen=127.0.0.1:0", "--interface"),
        ("--rank 2", "out of range"),
        ("--shared-dir /nowhere", "cannot use /nowhere"),
    ] {
        job.start("a", 0, options, "true").expect_exit(1, message);
    }
    for mut rank in [job.start("a", 0, "", "true"), job.start("b", 1, "--size 3", "true")] {
        rank.expect_exit(1, "rank 1 was started with size 3");
    }
    job.assert_nothing_is_left();
    job.sandbox.fails(&["with-cluster", "--interface=none0", "true"], 1, "choose one of: lo (127.0.0.1)");
    job.sandbox.fails(&["with-cluster", "-o", "memory=64M", "/nowhere"], 127, "cannot run /nowhere");
}

#[test]
fn restartable_job_survives_the_loss_of_the_host_of_rank_0() {
    let job = Job::new("job-survive", 3);
    let script = "exec $1 run --state job -- sh -c '
        echo $SCIFS_RESTARTS $SCIFS_RANK $SLURM_PROCID; [ $SCIFS_RESTARTS = 1 ] || sleep 1000'";
    let start = |host, rank| job.start(host, rank, "", script);
    let [mut first, mut second, mut third] = [start("a", 0), start("b", 1), start("c", 2)];
    assert_eq!([first.line(), second.line(), third.line()], ["0 0 0", "0 1 1", "0 2 2"]);
    kill_process_group(Pid::from_child(&first.child.0), Signal::KILL).unwrap();
    let mut lines = Vec::new();
    for rank in [&mut second, &mut third] {
        rank.expect_exit(0, "rank 0 on");
        lines.extend((&mut rank.stdout).lines().map(Result::unwrap));
    }
    lines.sort();
    assert_eq!(lines, ["1 0 0", "1 1 1", "1 2 2"]);
    job.assert_nothing_is_left();
}

#[test]
fn restartable_job_gets_no_sigterm_when_its_launcher_is_killed() {
    let job = Job::new("job-orphan", 2);
    let script = "exec $1 run --state job -- sh -c 'echo up; [ $SCIFS_RESTARTS = 1 ] || sleep 1000'";
    let mut ranks = [job.start("a", 0, "", script), job.start("a", 1, "", script)];
    for rank in &mut ranks {
        assert_eq!(rank.line(), "up");
    }
    signal(ranks[1].pid(), Signal::KILL);
    ranks[0].expect_exit(0, "restarting the job");
}

#[test]
fn restartable_job_needs_no_launcher_of_its_own_to_clean_up_after_its_supervisor() {
    let job = Job::new("job-direct", 2);
    let script = "echo $$; exec $1 run --state job -- sh -c '
        if [ $SCIFS_RESTARTS = 0 ]; then setsid sleep 1000 & echo $PPID; echo $!; wait; fi
        [ $SCIFS_RANK = 1 ] || { echo restarted; read go; }'";
    // A child from before the exec is no part of the job, so this rank keeps its launcher.
    let mut first = job.start("a", 0, "", &format!("sleep 1000 & echo $!; {script}"));
    let mut second = job.start("b", 1, "", script);
    let [bystander, launcher, supervisor, _] = [(); 4].map(|()| first.line().parse::<u32>().unwrap());
    assert_ne!(launcher, supervisor);
    let [command, supervisor, daemon] = [(); 3].map(|()| second.line().parse::<u32>().unwrap());
    assert_eq!(command, supervisor);
    signal(supervisor, Signal::KILL);
    assert_eq!(first.line(), "restarted");
    wait_for("the rank's daemon to be killed", || (!is_running(daemon)).then_some(()));
    assert!(is_running(bystander));
    first.proceed();
    first.expect_exit(0, "restarting the job");
    second.expect_exit(137, "was killed by SIGKILL");
    job.assert_nothing_is_left();
}

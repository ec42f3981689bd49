//! Tests of `scifs run`, whose launchers run as an ordinary user. `java.rs` has those of `scifs java --state`.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::fs::{getxattr, listxattr};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use scifs_harness::{
    ChildGuard, Sandbox, assert_success, is_running, libraries, signal, try_wait_for, wait_for,
};

use super::heap::build;
use super::programs::install;
use super::unprivileged::AS_NOBODY;

const OPTIONS: &str = "memory=256M,allow_other,fast_path_users=nobody";
const RESTART: &str = "restarting the job from its last checkpoint";
const FAILED: i32 = 32;

/// A cluster, on which launchers append to the files `stdout` and `stderr` as they would under srun.
pub(super) struct Site {
    pub(super) sandbox: Sandbox,
    /// The name of each rank's node.
    nodes: Vec<String>,
    mounted: usize,
    /// The command line that runs `scifs`.
    scifs: String,
}

impl Site {
    /// The launchers run as root, who can read the build directory.
    pub(super) fn new(test: &str, nodes: usize) -> Self {
        let sandbox = Sandbox::new(test);
        let mountpoints = sandbox.mount_nodes("n", nodes, OPTIONS);
        if let Some(first) = mountpoints.first() {
            fs::set_permissions(first, Permissions::from_mode(0o1777)).unwrap();
        }
        let scifs = sandbox.program().display().to_string();
        let site = Self {
            sandbox,
            nodes: (0..nodes).map(|node| format!("n{node}")).collect(),
            mounted: nodes,
            scifs,
        };
        site.wait_until_repaired();
        site
    }

    /// The launchers run as nobody, and `source` is compiled to `program`.
    fn for_nobody(test: &str, nodes: usize, source: &str) -> Self {
        let mut site = Self::new(test, nodes);
        site.scifs = format!("{AS_NOBODY} {}", install(&site.sandbox));
        build(&site.sandbox, "gcc", source);
        let copied = Command::new("cp").arg(libraries().join("libscifs.so")).arg(&site.sandbox.dir).output();
        assert_success(&copied.unwrap(), "cp");
        site
    }

    fn for_scripts(test: &str, nodes: usize) -> Self {
        Self::for_nobody(test, nodes, "tests/integration/cli/jobs.c")
    }

    fn wait_until_repaired(&self) {
        for node in &self.nodes {
            wait_for("the voters and replicas", || {
                let status = self.sandbox.status(node);
                let is_complete = status["members"].as_array()?.len() == self.nodes.len();
                let is_replicated = status["replication"]["under_replicated_files"] == 0;
                (is_complete && is_replicated && status["voters_settled"] == true).then_some(())
            });
        }
    }

    /// Starts `scifs ARGUMENTS`. In a script, `checkpoint` takes one.
    fn spawn(&self, arguments: &str, script: Option<&str>) -> ChildGuard {
        let mut command = self.sandbox.external("env");
        // The launcher leaves signals ignored if the test runner does.
        command.arg("--default-signal").args(self.scifs.split(' ')).args(arguments.split_whitespace());
        if let Some(script) = script {
            let prelude =
                format!("set -e; alias checkpoint={}; cd $SCIFS_STATE\n", self.sandbox.path("program"));
            command.args(["--", "sh", "-c", &(prelude + script)]);
        }
        let log = |name| File::options().append(true).create(true).open(self.sandbox.path(name)).unwrap();
        command.env("LD_LIBRARY_PATH", &self.sandbox.dir).env("SANDBOX", &self.sandbox.dir);
        // The threads of Java jobs must stay spread, whatever earlier runs have seen.
        command.env("SCIFS_JVM_LEARN", "0").env("SCIFS_JVM_TASKS", "spread");
        command.current_dir(&self.sandbox.dir).stdout(log("stdout")).stderr(log("stderr")).process_group(0);
        ChildGuard(command.spawn().unwrap())
    }

    /// Starts the launcher of a rank. `line` has the subcommand and its further arguments.
    fn launch(&self, rank: usize, line: &str, script: Option<&str>) -> ChildGuard {
        let (subcommand, rest) = line.split_once(' ').unwrap();
        let (node, size) = (&self.nodes[rank], self.nodes.len());
        self.spawn(
            &format!("{subcommand} --mount {node} --job test --rank {rank} --size {size} {rest}"),
            script,
        )
    }

    fn launch_all(&self, line: &str, script: Option<&str>) -> Vec<ChildGuard> {
        (0..self.nodes.len()).map(|rank| self.launch(rank, line, script)).collect()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.sandbox.path(name)).unwrap_or_default()
    }

    /// Waits for launchers, and takes their standard output and error.
    #[track_caller]
    fn finish(&self, launchers: impl IntoIterator<Item = ChildGuard>, code: i32) -> (String, String) {
        for mut launcher in launchers {
            // Only a job that makes no progress counts as hung.
            let status = loop {
                let printed = self.read("stdout").len();
                let outcome = || match launcher.0.try_wait().unwrap() {
                    None if self.read("stdout").len() == printed => None,
                    status => Some(status),
                };
                if let Some(status) = self.wait_for("the launcher", outcome) {
                    break status;
                }
            };
            assert_eq!(status.code(), Some(code), "{}", self.read("stderr"));
        }
        let take = |name| {
            let text = self.read(name);
            fs::remove_file(self.sandbox.path(name)).unwrap();
            text
        };
        (take("stdout"), take("stderr"))
    }

    /// Waits twice as long as usual, because a restart of JVMs takes a minute on a loaded machine.
    #[track_caller]
    fn wait_for<T>(&self, what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        let result = try_wait_for(what, &mut poll).or_else(|_| try_wait_for(what, &mut poll));
        result.unwrap_or_else(|error| panic!("{error}: {}", self.read("stderr")))
    }

    #[track_caller]
    fn wait_for_text(&self, name: &str, text: &str, count: usize) {
        self.wait_for(text, || (self.read(name).matches(text).count() >= count).then_some(()));
    }

    /// Waits until an attribute of a file in the control directory of `job` contains `text`.
    #[track_caller]
    fn wait_for_attribute(&self, name: &str, text: &str) {
        let path = self.sandbox.path(&format!("n0/job/.scifs-job/{name}"));
        self.wait_for(text, || {
            let mut names = [0; 4096];
            let length = listxattr(&path, &mut names).ok()?;
            names[..length].split(|byte| *byte == 0).find_map(|name| {
                let mut value = [0; 4096];
                let length = getxattr(&path, name, &mut value).ok()?;
                String::from_utf8_lossy(&value[..length]).contains(text).then_some(())
            })
        });
    }

    /// Runs a job with a rank on each node, and returns its standard output and error.
    #[track_caller]
    pub(super) fn run(&self, line: &str, script: Option<&str>, code: i32) -> (String, String) {
        self.finish(self.launch_all(line, script), code)
    }

    fn kill_node(&self, rank: usize) {
        self.sandbox.crash(&self.nodes[rank]);
        let survivor = &self.nodes[(rank + 1) % self.nodes.len()];
        wait_for("the view", || (self.sandbox.members(survivor) < self.nodes.len()).then_some(()));
    }

    /// Checks that a solver prints the same with and without kills of nodes. It must print at each checkpoint.
    pub(super) fn assert_kills_change_nothing(&mut self, subcommand: &str, solver: &str, kills: usize) {
        let line = |job: usize| format!("{subcommand} --state job{job} --restarts 99 --hold-output {solver}");
        let (expected, errors) = self.run(&line(0), None, 0);
        assert!(expected.contains("result: ") && !errors.contains(RESTART), "{expected}{errors}");
        let mut killed = 0;
        let mut survived = 0;
        // A job may finish before it has had all the kills.
        for job in 1..=10 * kills {
            let mut launchers = self.launch_all(&line(job), None);
            let killed_before = killed;
            while survived + killed - killed_before < kills && self.let_job_advance(&expected) {
                // This varies the phase in which the node dies. Some kills follow each other closely.
                std::thread::sleep(Duration::from_millis(killed as u64 * 37 % 150));
                let victim = killed % self.nodes.len();
                // Half of the launchers die with their node, and the others are left waiting for it.
                if killed % 2 == 0 {
                    signal(launchers[victim].0.id(), Signal::KILL);
                }
                self.kill_node(victim);
                self.nodes[victim] = format!("n{}", self.mounted);
                self.mounted += 1;
                self.sandbox.join(&self.nodes[victim], &self.nodes[(victim + 1) % self.nodes.len()], OPTIONS);
                launchers[victim] = self.launch(victim, &line(job), None);
                self.wait_until_repaired();
                killed += 1;
            }
            // The latest launcher may have come too late for the job.
            let latest = (killed > killed_before).then(|| launchers.remove((killed - 1) % self.nodes.len()));
            let (output, errors) = self.finish(launchers, 0);
            drop(latest);
            println!("job {job} had {} kills:\n{errors}", killed - killed_before);
            survived += errors.matches(RESTART).count().min(killed - killed_before);
            // A node that dies at the instant of a release sends that output to the standard error instead.
            let is_in_doubt = |line: &&str| errors.contains(*line) && !output.contains(*line);
            assert_eq!(
                output,
                expected.split_inclusive('\n').filter(|line| !is_in_doubt(line)).collect::<String>()
            );
            if survived == kills {
                return;
            }
        }
        panic!("only {survived} of {killed} kills have caused a restart");
    }

    /// Waits for more output. Returns false if the job is about to end.
    fn let_job_advance(&self, expected: &str) -> bool {
        let is_late = |output: &str| output.lines().count() + 4 > expected.lines().count();
        let before = self.read("stdout");
        let advanced = || Some(self.read("stdout")).filter(|now| *now != before || is_late(now));
        !is_late(&self.wait_for("a checkpoint", advanced))
    }
}

#[test]
fn solver_in_c_prints_the_same_with_and_without_node_kills() {
    let kills = scios::sample_size(2, 20);
    let mut site = Site::for_nobody("job-solver", 3, "examples/restart/heat.c");
    site.assert_kills_change_nothing("run", &format!("-- ./program 128 {} 2", 24 + kills * 12), kills);
}

#[test]
fn rollback_restores_all_names_and_attributes_and_nothing_outside() {
    let site = Site::for_scripts("job-rollback", 2);
    let script = r#"
        describe() {
            find . -mindepth 1 -name .scifs-job -prune -o -printf '%p %y %m %n %l %T@\n' | sort
            cksum big dir/* sparse
            python3 -c 'import os; print(os.getxattr("big", "user.note"), os.getxattr("lazy", "user.scifs.consistency"))'
        }
        if [ $SCIFS_RANK = 1 ]; then [ $SCIFS_RESTARTS = 1 ] || checkpoint; exit; fi
        if [ $SCIFS_RESTARTS = 1 ]; then describe | diff ../expected -; cat ../outside; exit; fi
        head -c 9000000 /dev/urandom > big
        mkdir -p dir .hidden/empty; echo one > dir/renamed; echo two > "dir/$(printf 'odd\377')"; chmod 400 dir/odd*
        ln big link; ln -s big symlink; mkfifo fifo; chmod 500 .hidden
        truncate -s 40M sparse; echo end >> sparse
        $SANDBOX/scifs create lazy --size 4K --consistency lazy > /dev/null
        python3 -c 'import os; os.setxattr("big", "user.note", b"kept")'
        describe > ../expected
        checkpoint
        truncate -s 5 big; rm link sparse lazy; mv dir/renamed moved; mkdir -p new/dir; chmod 500 new; echo 3 > dir/3
        echo outside > ../outside
        exit 3"#;
    let (output, errors) = site.run("run --state job --restarts 1", Some(script), 0);
    assert_eq!(output, "outside\n");
    assert!(errors.contains("exited with status 3") && errors.matches(RESTART).count() == 1, "{errors}");
    let stat = site.sandbox.json(&["stat", &site.sandbox.path("n1/job/big")]);
    assert_eq!(stat["replicas"], 2, "the results are replicated");
}

#[test]
fn checkpoint_is_atomic_although_threads_and_children_keep_writing() {
    let site = Site::for_scripts("job-writers", 1);
    let (output, errors) = site.run("run --state job --restarts 5 -- ./program 5", None, 0);
    assert_eq!(output, "consistent\n".repeat(5));
    assert_eq!(errors.matches("the cluster has only one node").count(), 1, "{errors}");
}

#[test]
fn job_runs_on_the_clients_of_a_single_member() {
    let mut site = Site::for_scripts("job-clients", 1);
    site.nodes = vec!["c0".into(), "c1".into()];
    for client in &site.nodes {
        site.sandbox.join(client, "n0", &format!("{OPTIONS},role=client"));
    }
    let (output, errors) = site.run("run --state job", Some("echo done > file; checkpoint; cat file"), 0);
    assert_eq!(output, "done\ndone\n");
    assert!(errors.contains("only one node that is not a client"), "{errors}");
}

#[test]
fn checkpoints_and_rollbacks_do_not_fill_the_holes_of_a_sparse_file() {
    let site = Site::for_scripts("job-sparse", 1);
    let script = "
        [ -e sparse ] || { truncate -s 100G sparse; head -c 20M /dev/urandom 1<> sparse; }
        for round in 1 2 3; do checkpoint; done
        python3 -c 'import os; print(os.lseek(os.open(\"sparse\", 0), 0, os.SEEK_HOLE) >> 20)'
        [ $SCIFS_RESTARTS = 1 ]";
    assert_eq!(site.run("run --state job", Some(script), 0).0, "20\n20\n");
}

#[test]
fn files_keep_their_addresses_although_they_are_deleted_or_others_create_files() {
    let site = Site::for_scripts("job-addresses", 1);
    let script = r#"
        addresses() { python3 -c 'import os; print([os.getxattr(f"f{n}", "user.scifs.address") for n in range(8)])'; }
        [ -e f0 ] || { for n in 0 1 2 3 4 5 6 7; do echo data > f$n; done; addresses > ../expected; checkpoint; }
        addresses | diff ../expected - || touch ../moved
        [ $SCIFS_RESTARTS = 2 ]"#;
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..10_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                fs::write(site.sandbox.path(&format!("n0/other{number}")), "").unwrap();
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        site.run("run --state job", Some(script), 0);
        is_done.store(true, Ordering::Relaxed);
    });
    let script = "[ $SCIFS_RESTARTS = 1 ] || { echo a > f1; echo b > f2; checkpoint; rm f1 f2; exit 1; }";
    let (_, errors) = site.run("run --state deleter", Some(script), 0);
    assert!(!errors.contains("addresses") && !Path::new(&site.sandbox.path("n0/moved")).exists(), "{errors}");
}

#[test]
fn results_inputs_and_last_words_are_kept() {
    let site = Site::for_scripts("job-kept", 2);
    let script =
        "[ $SCIFS_RANK = 1 ] || { echo result > result; echo x > unreadable; chmod 200 unreadable; }";
    let (_, errors) = site.run("run --state a", Some(script), 0);
    assert!(errors.contains("have no replicas") && !errors.contains(RESTART), "{errors}");
    assert_eq!(site.read("n0/a/result"), "result\n");

    let line = "run --state b --restarts 0 --hold-output";
    let script = "[ $SCIFS_RANK = 1 ] || cat input 2> /dev/null || { echo no input; exit 5; }";
    let (output, errors) = site.run(line, Some(script), 5);
    assert!(output.is_empty() && errors.contains("has ended with:\nno input"), "{output}{errors}");
    fs::write(site.sandbox.path("n0/b/input"), "supplied\n").unwrap();
    assert_eq!(site.run(line, Some(script), 0).0, "supplied\n");
}

#[test]
fn program_that_exits_cleanly_on_a_signal_has_not_succeeded() {
    let site = Site::for_scripts("job-preempted", 1);
    let script = "
        [ ! -e file ] || { cat file; exit; }
        echo whole > file; checkpoint
        trap 'exit 0' TERM; echo half > file; sleep 1000 & echo ready; wait";
    let launcher = site.launch(0, "run --state job", Some(script));
    site.wait_for_text("stdout", "ready", 1);
    signal(launcher.0.id(), Signal::TERM);
    site.finish([launcher], 143);
    let (output, errors) = site.run("run --state job", Some(script), 0);
    assert!(output == "whole\n" && errors.contains("resuming the job"), "{output}{errors}");
}

#[test]
fn job_stays_in_its_directory_and_ends_if_its_checkpoint_is_deleted() {
    let site = Site::for_scripts("job-moved", 1);
    let script = "
        [ $SCIFS_RESTARTS = 0 ] || exit 0
        echo saved > file; checkpoint; echo changed > file
        mv ../job ../moved; mkdir ../job; echo other > ../job/file; exit 1";
    site.run("run --state job", Some(script), 0);
    assert_eq!([site.read("n0/moved/file"), site.read("n0/job/file")], ["saved\n", "other\n"]);

    let (_, errors) =
        site.run("run --state wiped --restarts 1", Some("find . -type f -delete; sleep 1000"), FAILED);
    assert!(errors.contains("no restarts left"), "{errors}");
}

#[test]
fn exhausted_restarts_keep_the_checkpoint_and_its_output_for_the_next_run() {
    let site = Site::for_scripts("job-exhausted", 2);
    let script = "
        [ -e $SCIFS_RANK ] || { echo first $SCIFS_RANK; echo saved > $SCIFS_RANK; checkpoint; }
        echo second $SCIFS_RANK $(cat $SCIFS_RANK) > /dev/stdout
        echo changed > $SCIFS_RANK
        [ -e ../repaired ] || exit 7";
    let line = "run --state job --restarts 2 --hold-output";
    let (output, errors) = site.run(line, Some(script), 7);
    assert_eq!(output, "first 0\nfirst 1\n");
    assert!(errors.matches(RESTART).count() == 2 && errors.contains("no restarts left"), "{errors}");
    assert_eq!(site.read("n0/job/1"), "saved\n");
    fs::write(site.sandbox.path("n0/repaired"), "").unwrap();
    assert_eq!(site.run(line, Some(script), 0).0, "second 0 saved\nsecond 1 saved\n");
    let after_success = site.run(line, Some(script), 0).0;
    assert_eq!(after_success, "second 0 changed\nsecond 1 changed\n", "results are never rolled back");
}

#[test]
fn failures_during_a_rollback_lead_to_another() {
    let mut site = Site::for_scripts("job-twice", 3);
    let script = "
        [ -e $SCIFS_RANK ] || { mkdir $SCIFS_RANK; seq 20 | (cd $SCIFS_RANK; split -l 2); checkpoint; }
        echo running $SCIFS_RANK $(cat $SCIFS_RANK/* | cksum)
        [ $SCIFS_RESTARTS -ge 2 ] || sleep 1000";
    let mut launchers = site.launch_all("run --state job", Some(script));
    site.wait_for_text("stdout", "running", 3);
    drop(launchers.pop());
    site.wait_for("the rollback", || {
        let files = fs::read_dir(site.sandbox.path("n1/job/0")).map_or(0, Iterator::count);
        (files < 10 || site.read("stdout").lines().count() > 3).then_some(())
    });
    // This is the node of the launcher that leads the job and replaces the files.
    site.kill_node(0);
    site.nodes.remove(0);
    let (output, errors) = site.finish(launchers.pop(), 0);
    let mut lines: Vec<_> = output.lines().collect();
    lines.sort_unstable();
    lines.dedup();
    assert!(lines.len() == 3 && output.lines().count() >= 6, "{output}{errors}");
}

#[test]
fn output_appears_once_although_a_pause_ends_after_the_job_has_failed() {
    /// Many times the interval at which an agent polls. A shorter wait could only make the test pass.
    const AGENT_DELAY: Duration = Duration::from_millis(500);
    let site = Site::for_scripts("job-late-pause", 2);
    let script = r#"
        case $SCIFS_RESTARTS/$SCIFS_RANK in
            0/0) until [ -e ../go ]; do sleep 0.1; done ;;
            0/1) echo $PPID > ../supervisor ;;
            1/0) echo once ;;
        esac
        checkpoint"#;
    let mut launchers = site.launch_all("run --state job --restarts 1 --hold-output", Some(script));
    site.wait_for_attribute("rank-1", r#""waiting":1"#);
    let supervisor = site.read("n0/supervisor").trim().parse().unwrap();
    signal(supervisor, Signal::STOP);
    fs::write(site.sandbox.path("n0/go"), "").unwrap();
    site.wait_for_attribute(".", "Pausing");
    std::thread::sleep(AGENT_DELAY);
    // The other launcher takes rank 0 over.
    drop(launchers.remove(0));
    site.wait_for_attribute(".", "Stopping");
    std::thread::sleep(AGENT_DELAY);
    signal(supervisor, Signal::CONT);
    let (output, errors) = site.finish(launchers, 0);
    assert_eq!(output, "once\n", "{errors}");
}

#[test]
fn launcher_rejoins_after_its_node_is_expelled_or_mounted_again() {
    let site = Site::for_scripts("job-rejoin", 3);
    let script = "echo started; until [ -e ../done ]; do sleep 0.1; done";
    let launchers = site.launch_all("run --state job --restarts 9", Some(script));
    site.wait_for_text("stdout", "started", 3);
    let daemon = site.sandbox.pid("n0").unwrap();
    signal(daemon, Signal::STOP);
    site.sandbox.expel("n0");
    site.wait_for_text("stdout", "started", 6);
    signal(daemon, Signal::CONT);
    site.wait_for_text("stderr", "rank 0 has rejoined", 1);
    site.wait_until_repaired();
    site.kill_node(1);
    unmount(site.sandbox.path("n1"), UnmountFlags::DETACH).unwrap();
    site.sandbox.join("n1", "n2", OPTIONS);
    site.wait_for_text("stderr", "rank 1 has rejoined", 1);
    fs::write(site.sandbox.path("n2/done"), "").unwrap();
    site.finish(launchers, 0);
}

#[test]
fn directories_of_others_are_refused_and_stay_unchanged() {
    let site = Site::for_scripts("job-refusals", 1);
    let refuse = |line: &str, message: &str| {
        let (_, errors) = site.finish([site.spawn(line, None)], 1);
        assert!(errors.contains(message), "{line}: {errors}");
    };
    fs::write(site.sandbox.mkdir("n0/full") + "/file", "").unwrap();
    refuse("run --state n0/full -- true", "belongs to another user");
    assert_success(
        &Command::new("chown").arg("nobody").arg(site.sandbox.path("n0/full")).output().unwrap(),
        "chown",
    );
    std::os::unix::fs::symlink(site.sandbox.mkdir("disk"), site.sandbox.path("n0/link")).unwrap();
    refuse("run --state n0/link -- true", "is not on a SciFS mount");
    refuse("run --state n0/full -- true", "is not empty");
    assert_eq!(fs::read_dir(site.sandbox.path("n0/full")).unwrap().count(), 1);
    refuse("run --state local -- true", "is not on a SciFS mount");
    refuse("run --nodes 2 --state /job -- true", "pass a relative path");
    refuse("java --mount n0 --restarts 2 Main", "--state");
    refuse("java --mount n0 --state job --heap-file heap Main", "would not be rolled back");
    let alone = Command::new(site.sandbox.path("program")).output().unwrap();
    assert!(String::from_utf8_lossy(&alone.stderr).contains("start it with scifs run"), "{alone:?}");

    let script = "echo mine > file; sleep 1000 & echo $! > ../pid; wait";
    let running = site.launch(0, "run --state job", Some(script));
    site.wait_for_text("n0/pid", "\n", 1);
    refuse("run --state n0/job --timeout 1 -- true", "is in use by rank 0 of job test");
    refuse("run --state n0/job --timeout 1 --job test -- true", "is in use by rank 0 of job test");
    signal(running.0.id(), Signal::TERM);
    assert_eq!(ChildGuard::wait_for_exit(&mut { running }), Some(143));
    assert!(!is_running(site.read("n0/pid").trim().parse().unwrap()));
    refuse("run --state n0/job -- true", "pass --job test");
    assert_eq!(site.read("n0/job/file"), "mine\n");
}

#[test]
fn mistakes_that_a_restart_cannot_fix_end_the_job_at_once() {
    let site = Site::for_scripts("job-mistakes", 2);
    for (line, script, code, message) in [
        ("run --state a -- ./missing", None, 127, "cannot run ./missing"),
        ("run --state b", Some("[ $SCIFS_RANK = 0 ] || checkpoint"), FAILED, "equally often"),
    ] {
        let (_, errors) = site.run(line, script, code);
        assert!(errors.contains(message) && !errors.contains(RESTART), "{errors}");
    }
    let (_, errors) = site.finish([site.launch(0, "run --state c --timeout 1 -- true", None)], FAILED);
    assert!(errors.contains("rank 1 of job test did not arrive"), "{errors}");
}

#[test]
fn temporary_cluster_runs_a_rank_on_each_node_and_is_removed() {
    let sandbox = Sandbox::new("job-nodes");
    let script = "[ $SCIFS_RESTARTS = 1 ] && echo $SCIFS_RANK/$SCIFS_SIZE ${SCIFS_STATE#$TMPDIR/*/}";
    let mut command =
        sandbox.command(&["run", "--nodes=2", "-o", "memory=64M", "--state=job", "--hold-output"]);
    let output = command.args(["--", "sh", "-c", script]).env("TMPDIR", sandbox.mkdir("tmp")).output();
    assert_eq!(assert_success(&output.unwrap(), "scifs run"), "0/2 n1/job\n1/2 n2/job\n");
    assert_eq!(fs::read_dir(sandbox.path("tmp")).unwrap().count(), 0);
}

#[test]
fn only_rank_0_of_a_temporary_cluster_has_the_standard_input() {
    let sandbox = Sandbox::new("job-input");
    fs::write(sandbox.path("input"), "all of it\n").unwrap();
    // Rank 1 reads first, so it would take the input if it could.
    let script = "cd $SCIFS_STATE; [ $SCIFS_RANK = 1 ] || until [ -e read ]; do sleep 0.05; done
        echo $SCIFS_RANK $(cat); touch read";
    let mut command = sandbox.command(&["run", "--nodes=2", "-o", "memory=64M", "--state=job"]);
    command.args(["--", "sh", "-c", script]).stdin(File::open(sandbox.path("input")).unwrap());
    let output = command.env("TMPDIR", sandbox.mkdir("tmp")).output();
    assert_eq!(assert_success(&output.unwrap(), "scifs run"), "1\n0 all of it\n");
}

#[test]
fn jobs_do_not_share_barriers_even_if_they_have_the_same_name() {
    let site = Site::for_scripts("job-barriers", 2);
    let script = "
        [ $SCIFS_RANK = 0 ] || { until [ -e ../go ]; do sleep 0.05; done; touch arrived; }
        $SANDBOX/program step 2
        [ -e arrived ]";
    let jobs =
        ["a", "b"].map(|state| site.launch_all(&format!("run --state {state} --restarts 0"), Some(script)));
    site.wait_for("both first ranks", || (site.sandbox.status("n0")["mount"]["waiting"] == 2).then_some(()));
    fs::write(site.sandbox.path("n0/go"), "").unwrap();
    site.finish(jobs.into_iter().flatten(), 0);
}

#[test]
fn job_takes_the_ranks_that_with_cluster_was_given() {
    let site = Site::new("job-nested", 0);
    let launchers = [0, 1].map(|rank| {
        let outer = format!("with-cluster --job j --rank {rank} --size 2 --shared-dir . -o memory=64M");
        let line = format!("{outer} -- {} run --state job --hold-output", site.scifs);
        site.spawn(&line, Some("echo $SCIFS_RANK/$SCIFS_SIZE"))
    });
    assert_eq!(site.finish(launchers, 0).0, "0/2\n1/2\n");
}

#[test]
fn checkpoint_pauses_processes_that_wait_for_a_child_a_mapping_or_a_lock() {
    let site = Site::for_scripts("job-helpers", 1);
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/cli/jobs_helper.c");
    let helper = site.sandbox.path("helper");
    scifs_harness::run(Command::new("gcc").args(["-static", "-pthread", source, "-o", &helper])).unwrap();
    let script = "
        $SANDBOX/scifs exec -- $SANDBOX/helper &
        until [ -s file ]; do sleep 0.05; done
        for round in $(seq 10); do checkpoint; done
        kill $!";
    site.run("run --state job --restarts 0", Some(script), 0);
}

//! Tests of `scifs top` on real mounts, and in tmux.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use rustix::process::Signal;
use scifs_harness::{Sandbox, assert_success, free_port, signal, wait_for};
use serde_json::{Value, json};

use super::hot::alternate;
use super::programs::{Driver, LOCK_READ, LOCK_WRITE, PROT_READ_WRITE, Pair};

/// Tries to set the terminal's title, to clear its screen and to reverse the text after it.
const HOSTILE_NAME: &str = "\u{1b}]2;owned\u{7}\u{9b}2J\u{202e}";

fn top(sandbox: &Sandbox, mountpoint: &str) -> Value {
    serde_json::from_str(&sandbox.ok(&["top", mountpoint, "--json", "--interval", "0.1"])).unwrap()
}

/// Starts a process that takes a `flock`, and echoes lines once it has.
pub(super) fn flock(path: &str) -> Driver {
    let mut command = Command::new("flock");
    command.args(["--no-fork", path, "cat"]);
    Driver::start(command)
}

pub(super) fn hold_flock(path: &str) -> Driver {
    let mut holder = flock(path);
    holder.call("locked");
    holder
}

/// Waits until the locks are exactly the given ones: the lock, whether it is awaited, the node and the PID.
fn wait_for_locks(pair: &Pair, expected: &[(&Value, bool, &str, u32)]) {
    let row = |&(lock, waiting, node, pid): &(&Value, bool, &str, u32)| {
        let mut row = json!({ "inode": 2, "path": "file", "waiting": waiting, "node": node, "pid": pid });
        row.as_object_mut().unwrap().extend(lock.as_object().unwrap().clone());
        row
    };
    let expected: Value = expected.iter().map(row).collect();
    wait_for(&format!("the locks {expected}"), || {
        let locks = top(&pair.sandbox, &pair.ant)["locks"].take();
        println!("{locks}");
        (locks == expected).then_some(())
    });
}

#[test]
fn holders_and_waiters_of_each_kind_of_lock_are_listed_with_node_and_pid() {
    let pair = Pair::new("top-locks");
    let holder = hold_flock(&pair.files()[1]);
    let waiter = flock(&pair.files()[0]);
    let lock = json!({ "type": "flock", "exclusive": true });
    wait_for_locks(&pair, &[(&lock, false, "bee", holder.pid()), (&lock, true, "ant", waiter.pid())]);
    drop((waiter, holder));

    let [mut ant, mut bee] = pair.programs();
    let ant_pid = ant.pid();
    let bee_pid = bee.pid();
    let at = ant.number(&format!("map {} {PROT_READ_WRITE}", pair.files()[0]));
    assert_eq!(bee.number(&format!("map {} {PROT_READ_WRITE}", pair.files()[1])), at);
    ant.call(&format!("lock {} 100 {LOCK_READ}", at + 50));
    bee.send(&format!("lock {at} 60 {LOCK_WRITE}"));
    let held = json!({ "type": "record", "first": 50, "last": 149, "exclusive": false });
    let wanted = json!({ "type": "record", "first": 0, "last": 59, "exclusive": true });
    wait_for_locks(&pair, &[(&held, false, "ant", ant_pid), (&wanted, true, "bee", bee_pid)]);
    ant.call(&format!("unlock {} 100 {LOCK_READ}", at + 50));
    bee.recv();
    bee.call(&format!("unlock {at} 60 {LOCK_WRITE}"));

    assert_eq!(bee.call(&format!("mutex_lock {}", at + 4096)), "0");
    ant.send(&format!("mutex_lock {}", at + 4096));
    let mutex = json!({ "type": "mutex", "offset": 4096 });
    wait_for_locks(&pair, &[(&mutex, false, "bee", bee_pid), (&mutex, true, "ant", ant_pid)]);
    bee.kill();
    ant.recv();

    let [mut party, _] = pair.programs();
    party.call(&format!("map {} {PROT_READ_WRITE}", pair.files()[1]));
    party.send("barrier start 2");
    ant.send(&format!("wait {} 0 4 -1", at + 12));
    let barrier = json!({ "type": "named_barrier", "name": "start", "uid": 0, "inode": null, "path": null });
    let futex = json!({ "type": "futex", "offset": 12 });
    wait_for_locks(&pair, &[(&barrier, true, "bee", party.pid()), (&futex, true, "ant", ant_pid)]);
    drop((ant, party));
    wait_for_locks(&pair, &[]);
}

#[test]
fn faults_traffic_and_hot_files_of_other_nodes_are_reported() {
    let pair = Pair::new("top-rates");
    let mut drivers = pair.programs();
    let at =
        [0, 1].map(|node| drivers[node].number(&format!("map {} {PROT_READ_WRITE}", pair.files()[node])));
    let report = wait_for("a sample with faults", || {
        std::thread::scope(|scope| {
            let sampling = scope.spawn(|| top(&pair.sandbox, &pair.ant));
            for node in [0, 1].into_iter().cycle().take_while(|_| !sampling.is_finished()) {
                drivers[node].call(&format!("store {} 1", at[node]));
            }
            Some(sampling.join().unwrap()).filter(|report| {
                let faults = report["nodes"][1]["activity"]["remote_faults_per_second"].as_f64();
                report["health"] == "ok" && faults > Some(50.0) && report["hot_files"] != json!([])
            })
        })
    });
    let bee = &report["nodes"][1];
    let hot = &report["hot_files"][0];
    let number = |value: &Value| value.as_f64().unwrap_or_else(|| panic!("{report:#}"));
    // Each fault brings a page, although it may be counted in the next sample.
    let faults = number(&bee["activity"]["remote_faults_per_second"]);
    assert!(number(&bee["received_from"]["1"]) > faults * 2048.0, "{report:#}");
    assert!(number(&bee["activity"]["latency_p99_ns"]) >= number(&bee["activity"]["latency_p50_ns"]));
    assert_eq!((&bee["name"], &bee["activity"]["budget_bytes"]), (&json!("bee"), &json!(64 << 20)));
    assert_eq!((&hot["path"], &hot["pages"]), (&json!("file"), &json!(1)), "{report:#}");

    fs::create_dir(format!("{}/dir", pair.ant)).unwrap();
    fs::rename(&pair.files()[0], format!("{}/dir/{HOSTILE_NAME}", pair.ant)).unwrap();
    let path = json!(format!("dir/{HOSTILE_NAME}"));
    wait_for("the new path", || {
        (top(&pair.sandbox, &pair.bee)["hot_files"][0]["path"] == path).then_some(())
    });
    for format in ["--once", "--json"] {
        let text = pair.sandbox.ok(&["top", &pair.bee, format, "--interval", "0.1"]);
        assert!(text.contains("owned") && !text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
    }
}

#[test]
fn users_learn_neither_names_nor_pids_from_files_that_they_cannot_read() {
    assert!(rustix::process::geteuid().is_root(), "requires root");
    let Pair { sandbox, ant, bee } = &Pair::new("top-private");
    fs::create_dir(format!("{ant}/private")).unwrap();
    let holders = ["file", "private/name", "unreadable", "deleted"].map(|name| {
        let paths = [ant, bee].map(|mountpoint| format!("{mountpoint}/{name}"));
        File::create(&paths[0]).unwrap();
        alternate(&paths, [0, 8], 8);
        hold_flock(&paths[1])
    });
    fs::remove_file(format!("{ant}/deleted")).unwrap();
    for name in ["private", "unreadable"] {
        fs::set_permissions(format!("{ant}/{name}"), PermissionsExt::from_mode(0o200)).unwrap();
    }
    let column = |rows: &Value, key| rows.as_array().unwrap().iter().map(|row| row[key].clone()).collect();
    let answered = |report: Value| Some(report).filter(|report| report["health"] == "ok");
    // This also fills the daemon's cache of paths.
    let paths: Value = column(&wait_for("a sample", || answered(top(sandbox, ant)))["locks"], "path");
    assert_eq!(paths, json!(["file", "private/name", "unreadable", null]));

    let report = wait_for("a sample", || {
        let mut command = without_capabilities(sandbox, &["top", ant, "--json", "--interval", "0.1"]);
        answered(serde_json::from_str(&assert_success(&command.output().unwrap(), "top")).unwrap())
    });
    assert_eq!(column(&report["locks"], "pid"), json!([holders[0].pid()]));
    assert_eq!((column(&report["hot_files"], "path"), &report["rows_hidden"]), (json!(["file"]), &json!(6)));
}

/// Prepares to run `scifs` as the daemon's user, but subject to file permissions.
pub(super) fn without_capabilities(sandbox: &Sandbox, arguments: &[&str]) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--bounding-set=-dac_override,-dac_read_search", scifs_harness::scifs_program()]);
    command.args(arguments).env("SCIFS_RUNTIME_DIR", sandbox.runtime());
    command
}

/// A shell in a private tmux server.
struct Tmux<'a>(&'a Sandbox);

impl Tmux<'_> {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("tmux");
        command.args(["-u", "-f", "/dev/null", "-S", &self.0.path("tmux")]).args(arguments);
        command.env("SCIFS_RUNTIME_DIR", self.0.runtime());
        command
    }

    fn run(&self, arguments: &[&str]) -> String {
        assert_success(&self.command(arguments).output().expect("requires tmux"), "tmux")
    }

    /// Waits for a line with these words, whatever the spaces between them.
    fn wait_for(&self, words: &str) {
        wait_for(&format!("{words:?} on the screen"), || {
            let screen = self.run(&["capture-pane", "-p"]);
            let mut lines = screen.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
            lines.any(|line| line.contains(words)).then_some(())
        });
    }
}

impl Drop for Tmux<'_> {
    fn drop(&mut self) {
        let _ = self.command(&["kill-server"]).output();
    }
}

#[test]
fn screen_follows_paused_nodes_and_is_restored_on_exit() {
    let sandbox = Sandbox::new("top-screen");
    let ant = sandbox.mount("ant", "failure_timeout_ms=60000");
    let bee = sandbox.join("bee", "ant", "failure_timeout_ms=60000");
    let holder = hold_flock(&format!("{bee}/{HOSTILE_NAME}"));
    let tmux = Tmux(&sandbox);
    let top = format!("{} top {ant} --interval 0.1", scifs_harness::scifs_program());
    let script = format!(
        "mode=$(stty -g); {top}; sh -c 'echo $$ > {}; exec {top}' && \
         [ $mode = $(stty -g) ] && echo restored; cat",
        sandbox.path("pid")
    );
    tmux.run(&["new-session", "-d", "-x", "120", "-y", "30", "sh", "-c", &script]);
    tmux.wait_for("2 of 2 nodes up");
    tmux.wait_for(&format!("holds bee {} flock write {HOSTILE_NAME:?}", holder.pid()));
    assert!(!tmux.run(&["display-message", "-p", "#{pane_title}"]).contains("owned"));

    let pause = |node, expected: &[&str]| {
        let daemon = sandbox.pid(node).unwrap();
        signal(daemon, Signal::STOP);
        for words in expected.iter() {
            tmux.wait_for(words);
        }
        signal(daemon, Signal::CONT);
        tmux.wait_for("HEALTHY");
    };
    pause("bee", &["no answer from: bee", &format!("holds bee (silent) {}", holder.pid())]);
    pause("ant", &["the local node does not answer"]);

    for (width, height) in [("3", "2"), ("80", "8")] {
        tmux.run(&["resize-window", "-x", width, "-y", height]);
    }
    tmux.wait_for("↑0 ↓1");
    tmux.run(&["send-keys", "Down"]);
    tmux.wait_for("↑1 ↓0");
    tmux.run(&["send-keys", "q"]);
    let pid =
        wait_for("the second run", || fs::read_to_string(sandbox.path("pid")).ok()?.trim().parse().ok());
    tmux.wait_for("↑0 ↓1");
    signal(pid, Signal::TERM);
    tmux.wait_for("restored");
    assert_eq!(tmux.run(&["display-message", "-p", "#{alternate_on} #{cursor_flag}"]), "0 1\n");
}

#[test]
fn invalid_arguments_are_usage_errors() {
    let sandbox = Sandbox::new("top-usage");
    let plain = sandbox.mkdir("plain");
    for command in ["top", "dashboard"] {
        for (interval, expected) in
            [("1", "not on a SciFS mount"), ("0", "0.1 to 3600"), ("NaN", "0.1 to 3600")]
        {
            let output = sandbox.scifs(&[command, &plain, "--interval", interval]);
            assert_eq!((output.status.code(), &output.stdout[..]), (Some(1), &[][..]), "{output:?}");
            assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
        }
    }
}

#[test]
fn a_node_that_is_restarted_under_another_name_replaces_its_failed_predecessor() {
    let sandbox = Sandbox::new("top-restart");
    let ant = sandbox.mount("ant", "");
    let options = format!("join={},listen={}", sandbox.address("ant"), free_port());
    sandbox.mount("host-0001", &options);
    sandbox.crash("host-0001");
    wait_for("the failure", || (top(&sandbox, &ant)["nodes"][1]["state"] == "failed").then_some(()));
    sandbox.mount("host-0002", &options);
    wait_for("the recovery", || (top(&sandbox, &ant)["health"] == "ok").then_some(()));
    assert!(sandbox.ok(&["drain", &ant, "host"]).starts_with("host-0002 has handed over"));
}

#[test]
fn a_file_below_too_many_directories_is_listed_without_its_path() {
    let Pair { sandbox, ant, .. } = &Pair::new("top-deep");
    let path = |depth: usize| format!("{}lock", "d/".repeat(depth - 1));
    fs::create_dir_all(format!("{ant}/{}", "d/".repeat(64))).unwrap();
    let _holders = [64, 65].map(|depth| hold_flock(&format!("{ant}/{}", path(depth))));
    wait_for("both locks", || {
        let locks = top(sandbox, ant)["locks"].take();
        (locks[0]["path"] == path(64) && locks[1]["type"] == "flock" && locks[1]["path"].is_null())
            .then_some(())
    });
}

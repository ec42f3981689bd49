//! Unmodified watchers on the first node, which must see the changes made on the second.

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use rustix::fs::{CWD, RenameFlags, XattrFlags, renameat_with, setxattr};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use scifs_harness::{Cluster, Daemon, process::thread_states, wait_for};

use super::programs::Driver;
use super::unprivileged::AS_NOBODY;
use crate::mount::map::{Map, PAGE};

const FAILURES: &str = "scifs_inotify_failures_total";
const REPLAYS: &str = "scifs_inotify_replays_total";
const MARKER: &str = ".scifs-OVERFLOW";

fn mark(directory: &Path, value: &str) -> Result<(), Errno> {
    setxattr(directory, "user.scifs.inotify", value.as_bytes(), XattrFlags::empty())
}

fn marked_cluster() -> Cluster {
    let cluster = Cluster::new(2);
    mark(cluster.mountpoint(0), "1").unwrap();
    cluster
}

fn start(directory: &Path, script: &str) -> Driver {
    let mut command = Command::new("bash");
    command.current_dir(directory).args(["-c", &format!("exec 2>&1; {script}")]);
    Driver::start(command)
}

/// Reads lines up to the given one.
#[track_caller]
fn skip_to(program: &mut Driver, expected: &str) {
    while program.recv() != expected {}
}

#[track_caller]
fn expect(program: &mut Driver, lines: &[&str]) {
    for line in lines {
        assert_eq!(program.recv(), *line);
    }
}

fn inotifywait(directory: &Path, prefix: &str, arguments: &str) -> Driver {
    let mut program =
        start(directory, &format!("exec {prefix} inotifywait --monitor --format '%e %w%f' {arguments}"));
    skip_to(&mut program, "Watches established.");
    program
}

const NAME_EVENTS: &str = "-e create,delete,move,attrib,close_write,delete_self,move_self";

#[test]
fn inotifywait_reports_remote_changes_like_local_ones() {
    let cluster = marked_cluster();
    for directory in ["d", "d/sub", "elsewhere"] {
        fs::create_dir(cluster.path(0, directory)).unwrap();
    }
    let mut watcher = inotifywait(cluster.mountpoint(0), "", &format!("{NAME_EVENTS} d d/sub"));
    for node in [0, 1] {
        let path = |name| cluster.path(node, name);
        fs::write(path("d/a"), "data").unwrap();
        fs::set_permissions(path("d/a"), Permissions::from_mode(0o600)).unwrap();
        fs::rename(path("d/a"), path("d/sub/b")).unwrap();
        fs::hard_link(path("d/sub/b"), path("d/link")).unwrap();
        fs::remove_file(path("d/link")).unwrap();
        symlink("/etc/passwd", path("d/link")).unwrap();
        fs::create_dir(path("d/new")).unwrap();
        renameat_with(CWD, path("d/link"), CWD, path("d/new"), RenameFlags::EXCHANGE).unwrap();
        fs::remove_dir(path("d/link")).unwrap();
        fs::rename(path("d/sub/b"), path("d/new")).unwrap();
        fs::rename(path("d/new"), path("elsewhere/c")).unwrap();

        expect(
            &mut watcher,
            &["CREATE d/a", "CLOSE_WRITE,CLOSE d/a", "ATTRIB d/a", "MOVED_FROM d/a", "MOVED_TO d/sub/b"],
        );
        expect(&mut watcher, &["CREATE d/link", "DELETE d/link", "CREATE d/link", "CREATE,ISDIR d/new"]);
        expect(
            &mut watcher,
            &["MOVED_FROM d/link", "MOVED_TO d/new", "MOVED_FROM,ISDIR d/new", "MOVED_TO,ISDIR d/link"],
        );
        expect(
            &mut watcher,
            &["DELETE,ISDIR d/link", "MOVED_FROM d/sub/b", "MOVED_TO d/new", "MOVED_FROM d/new"],
        );
    }
    fs::remove_dir_all(cluster.path(1, "d")).unwrap();
    let mut last = [(); 3].map(|()| watcher.recv());
    last.sort();
    assert_eq!(last, ["DELETE,ISDIR d/sub", "DELETE_SELF d/", "DELETE_SELF d/sub/"]);
    assert_eq!(fs::read(cluster.path(0, "elsewhere/c")).unwrap(), b"data");
    assert_eq!(cluster.counter(0, FAILURES), 0);
}

#[test]
fn modification_is_reported_before_the_close() {
    let cluster = marked_cluster();
    cluster.open(0, "log");
    let mut watcher = inotifywait(cluster.mountpoint(0), "", "-e modify,close_write,attrib log");
    let mut log = cluster.open(1, "log");
    log.write_all(b"line").unwrap();
    log.sync_all().unwrap();
    log.set_permissions(Permissions::from_mode(0o600)).unwrap();
    assert_eq!(watcher.recv(), "MODIFY log");
    let after = std::iter::repeat_with(|| watcher.recv()).find(|line| line != "MODIFY log");
    assert_eq!(after.unwrap(), "ATTRIB log");
    drop(log);
    skip_to(&mut watcher, "CLOSE_WRITE,CLOSE log");
}

#[test]
fn tail_follows_appends_and_a_rotation() {
    let cluster = marked_cluster();
    fs::write(cluster.path(1, "log"), "first\n").unwrap();
    let mut tail = start(cluster.mountpoint(0), "exec tail -F log");
    assert_eq!(tail.recv(), "first");
    let mut log = File::options().append(true).open(cluster.path(1, "log")).unwrap();
    log.write_all(b"second\n").unwrap();
    assert_eq!(tail.recv(), "second");
    fs::rename(cluster.path(1, "log"), cluster.path(1, "log.1")).unwrap();
    fs::write(cluster.path(1, "log"), "third\n").unwrap();
    skip_to(&mut tail, "third");
}

#[test]
fn entr_runs_after_a_write_and_after_a_replacement() {
    let cluster = marked_cluster();
    fs::write(cluster.path(0, "source"), "first\n").unwrap();
    let mut entr = start(cluster.mountpoint(0), "exec entr -n cat source <<< source");
    assert_eq!(entr.recv(), "first");
    // entr ignores the changes that it finds when its command has just exited.
    let change_until = |entr: &mut Driver, text: &str, change: &dyn Fn(String)| {
        wait_for(text, || {
            change(format!("{text}\n"));
            entr.recv_timeout(std::time::Duration::from_secs(1)).filter(|line| line == text)
        })
    };
    change_until(&mut entr, "second", &|text| fs::write(cluster.path(1, "source"), text).unwrap());
    change_until(&mut entr, "third", &|text| {
        fs::write(cluster.path(1, "source.new"), text).unwrap();
        fs::rename(cluster.path(1, "source.new"), cluster.path(1, "source")).unwrap();
    });
}

#[test]
fn python_watchdog_follows_a_tree() {
    const PROGRAM: &str = "
from watchdog.events import FileSystemEventHandler
from watchdog.observers import Observer
class Printer(FileSystemEventHandler):
    def on_any_event(self, event):
        print(event.event_type, event.src_path, flush=True)
observer = Observer()
observer.schedule(Printer(), \".\", recursive=True)
observer.start()
print(type(observer).__name__, flush=True)
observer.join()";
    let cluster = marked_cluster();
    let mut watchdog = start(cluster.mountpoint(0), &format!("exec /usr/bin/python3 -c '{PROGRAM}'"));
    skip_to(&mut watchdog, "InotifyObserver");
    fs::create_dir(cluster.path(1, "d")).unwrap();
    skip_to(&mut watchdog, "created ./d");
    fs::write(cluster.path(1, "d/a"), "data").unwrap();
    fs::rename(cluster.path(1, "d/a"), cluster.path(1, "d/b")).unwrap();
    fs::remove_dir_all(cluster.path(1, "d")).unwrap();
    for line in
        ["created ./d/a", "modified ./d/a", "closed ./d/a", "moved ./d/a", "deleted ./d/b", "deleted ./d"]
    {
        skip_to(&mut watchdog, line);
    }
}

#[test]
fn java_watch_service_sees_remote_changes() {
    let cluster = marked_cluster();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/Watcher.java");
    let mut java = start(cluster.mountpoint(0), &format!("exec java -XX:TieredStopAtLevel=1 {source} ."));
    skip_to(&mut java, "ready");
    fs::write(cluster.path(1, "a"), "data").unwrap();
    expect(&mut java, &["ENTRY_CREATE a", "ENTRY_MODIFY a"]);
    fs::remove_file(cluster.path(1, "a")).unwrap();
    skip_to(&mut java, "ENTRY_DELETE a");
}

#[test]
fn program_in_a_watched_directory_runs_right_after_another_node_has_written_it() {
    let cluster = marked_cluster();
    let _watcher = inotifywait(cluster.mountpoint(0), "", ".");
    let script = r#"for i in $(seq 200); do cp /bin/true "$1/$i" && "$0/$i" || exit; done"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).args([cluster.mountpoint(0), cluster.mountpoint(1)]);
    assert!(shell.status().unwrap().success());
    assert!(cluster.counter(0, REPLAYS) > 0);
    assert_eq!(cluster.counter(0, FAILURES), 0);
}

#[test]
fn only_changes_below_a_marked_directory_are_replayed() {
    let cluster = Cluster::with_options(2, "memory=64M,allow_other");
    for directory in ["plain", "marked", "marked/old", "marked/exempt"] {
        fs::create_dir(cluster.path(0, directory)).unwrap();
    }
    assert_eq!(mark(&cluster.path(0, "marked"), "yes"), Err(Errno::INVAL));
    mark(&cluster.path(0, "marked"), "1").unwrap();
    mark(&cluster.path(0, "marked/exempt"), "0").unwrap();
    fs::create_dir(cluster.path(0, "marked/new")).unwrap();
    let mut watcher = inotifywait(cluster.mountpoint(0), AS_NOBODY, "-r -e create .");
    for name in ["plain/a", "marked/exempt/b", "marked/old/c", "marked/new/d"] {
        fs::write(cluster.path(1, name), "data").unwrap();
    }
    expect(&mut watcher, &["CREATE ./marked/old/c", "CREATE ./marked/new/d"]);
    assert!(mark(&cluster.path(0, "plain/a"), "1").is_err());
}

#[test]
fn replays_do_not_disturb_the_users_of_new_names() {
    let cluster = marked_cluster();
    for directory in ["new", "run"] {
        fs::create_dir(cluster.path(0, directory)).unwrap();
    }
    let mut watcher = inotifywait(cluster.mountpoint(0), "", "-e moved_to run");
    let mut opened = Vec::new();
    for round in 0..scios::sample_size(120, 900) {
        let from = cluster.path(1, ["new/job", "run/job"][round % 2]);
        let to = format!("run/{round}");
        if round % 3 == 0 {
            fs::write(&from, "data").unwrap();
        } else {
            fs::create_dir(&from).unwrap();
        }
        fs::rename(from, cluster.path(1, &to)).unwrap();
        opened.push((File::open(cluster.path(0, &to)).unwrap(), to));
    }
    fs::rename(cluster.path(1, "new"), cluster.path(1, "run/end")).unwrap();
    let events: Vec<_> =
        std::iter::repeat_with(|| watcher.recv()).take_while(|event| !event.ends_with("end")).collect();
    for (file, name) in &opened {
        // The kernel merges equal events, so one marker can stand for several names.
        assert!(events.iter().any(|event| event.ends_with(name) || event.ends_with(MARKER)), "{name}");
        // This shows the dentry, from which getcwd(2) and ".." follow too.
        let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap();
        assert_eq!(path, cluster.path(0, name));
    }
    assert_eq!(cluster.counter(0, FAILURES), 0);
}

#[test]
fn directory_that_is_filled_and_renamed_keeps_its_watch() {
    let cluster = marked_cluster();
    fs::create_dir(cluster.path(0, "draft")).unwrap();
    let mut watcher = inotifywait(cluster.mountpoint(0), "", "-e move,move_self . draft");
    for number in 0..20 {
        fs::write(cluster.path(1, &format!("draft/{number}")), "data").unwrap();
    }
    fs::rename(cluster.path(1, "draft"), cluster.path(1, "final")).unwrap();
    expect(&mut watcher, &["MOVED_FROM,ISDIR ./draft", "MOVED_TO,ISDIR ./final"]);
    assert!(watcher.recv().starts_with("MOVE_SELF"));
}

#[test]
fn changes_that_an_expelled_node_has_missed_are_reported() {
    let cluster = Cluster::with_options(3, "memory=64M,failure_timeout_ms=3000,inotify=all");
    for name in ["kept", "removed", "written"] {
        fs::write(cluster.path(2, name), "").unwrap();
    }
    wait_for("the voters", || (cluster.status(0)["voters_settled"] == true).then_some(()));
    let mut watcher = inotifywait(cluster.mountpoint(2), "", "-e create,delete,modify,moved_to .");
    cluster.signal(2, Signal::STOP);
    wait_for("the expulsion", || (cluster.status(0)["members"].as_array()?.len() == 2).then_some(()));
    fs::remove_file(cluster.path(0, "removed")).unwrap();
    fs::write(cluster.path(0, "written"), "data").unwrap();
    fs::create_dir(cluster.path(0, "created")).unwrap();
    cluster.signal(2, Signal::CONT);
    expect(&mut watcher, &["DELETE ./removed", "MODIFY ./written", "CREATE,ISDIR ./created"]);
    assert_eq!(watcher.recv(), format!("MOVED_TO ./{MARKER}"));
}

#[test]
fn failed_replay_is_reported_with_every_kind_of_event() {
    let cluster = marked_cluster();
    for directory in ["covered", "d"] {
        fs::create_dir(cluster.path(0, directory)).unwrap();
    }
    fs::write(cluster.path(0, "covered/file"), "").unwrap();
    scifs_harness::run(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(cluster.path(0, "covered")))
        .unwrap();
    let mut watcher = inotifywait(cluster.mountpoint(0), "", &format!("{NAME_EVENTS},modify d"));
    fs::rename(cluster.path(1, "covered/file"), cluster.path(1, "d/file")).unwrap();
    for kind in ["CREATE", "MODIFY", "ATTRIB", "CLOSE_WRITE,CLOSE", "MOVED_FROM", "MOVED_TO", "DELETE"] {
        assert_eq!(watcher.recv().trim_end_matches('~'), format!("{kind} d/{MARKER}"));
    }
    assert_eq!(fs::read_dir(cluster.path(0, "d")).unwrap().count(), 1);
}

/// Adds a node whose daemon has a PID namespace of its own, as in a container.
fn mount_in_pid_namespace(cluster: &Cluster, options: &str) -> Daemon {
    let wrapper = ["unshare", "--pid", "--kill-child"].map(String::from);
    let options = format!("memory=64M,listen=127.0.0.1:0,join={},{options}", cluster.nodes()[0].address);
    let mut daemon = Daemon::mount(cluster.sandbox(), "contained", &options, &wrapper).unwrap();
    daemon.wait_until_ready().unwrap();
    daemon
}

#[test]
fn inotify_all_serves_watchers_outside_the_pid_namespace_of_the_daemon() {
    let cluster = Cluster::with_options(1, "memory=64M");
    let daemon = mount_in_pid_namespace(&cluster, "inotify=all");
    let mut watcher = inotifywait(daemon.mountpoint(), "", "-e create .");
    fs::write(cluster.path(0, "file"), "data").unwrap();
    assert_eq!(watcher.recv(), "CREATE ./file");
}

#[test]
fn replay_never_reaches_a_file_system_that_is_mounted_on_top() {
    let cluster = marked_cluster();
    for directory in ["d", "marker"] {
        fs::create_dir(cluster.path(0, directory)).unwrap();
    }
    fs::write(cluster.path(0, "d/file"), "below").unwrap();
    let mut watcher = inotifywait(cluster.mountpoint(0), "", "-e delete,create d marker");
    scifs_harness::run(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(cluster.path(0, "d")))
        .unwrap();
    fs::write(cluster.path(0, "d/file"), "above").unwrap();

    fs::remove_file(cluster.path(1, "d/file")).unwrap();
    fs::create_dir(cluster.path(1, "marker/done")).unwrap();
    assert_eq!(watcher.recv(), "CREATE,ISDIR marker/done");
    assert_eq!(fs::read(cluster.path(0, "d/file")).unwrap(), b"above");
    assert_eq!(cluster.counter(0, FAILURES), 1);
}

#[test]
fn replay_never_reaches_a_file_system_that_replaces_the_mount() {
    let mut cluster = Cluster::with_options(1, "inotify=all");
    // The client keeps the first node running after its unmount.
    cluster.set_options("role=client");
    cluster.add();
    fs::write(cluster.path(1, "file"), "below").unwrap();
    assert_eq!(fs::read(cluster.path(0, "file")).unwrap(), b"below");
    fs::create_dir(cluster.path(1, "marker")).unwrap();
    wait_for("a replay", || (cluster.counter(0, REPLAYS) > 0).then_some(()));
    // A replay may be using the mount.
    wait_for("the unmount", || unmount(cluster.mountpoint(0), UnmountFlags::empty()).ok());
    // This usually gets the same device number.
    scifs_harness::run(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(cluster.mountpoint(0)))
        .unwrap();
    fs::write(cluster.path(0, "file"), "above").unwrap();

    let failures = cluster.counter(0, FAILURES);
    fs::remove_file(cluster.path(1, "file")).unwrap();
    wait_for("the refusal", || (cluster.counter(0, FAILURES) > failures).then_some(()));
    assert_eq!(fs::read(cluster.path(0, "file")).unwrap(), b"above");
    unmount(cluster.mountpoint(0), UnmountFlags::DETACH).unwrap();
}

#[test]
fn replays_lose_no_store_and_do_not_keep_a_killed_daemon_alive() {
    let rounds = scios::sample_size(10, 500);
    let cluster = Cluster::with_options(2, "memory=128M,inotify=all");
    let remote = cluster.open(1, "grown");
    let local = cluster.open(0, "grown");
    let map = Map::new(&local, rounds * PAGE);
    let replace = |round: usize| {
        fs::write(cluster.path(1, "new"), round.to_string()).unwrap();
        fs::rename(cluster.path(1, "new"), cluster.path(1, "current")).unwrap();
    };
    for round in 0..rounds {
        remote.write_all_at(&[1; PAGE], (round * PAGE) as u64).unwrap();
        remote.set_permissions(Permissions::from_mode(0o644)).unwrap();
        map.store(round * PAGE, &round.to_le_bytes());
        replace(round);
        assert_eq!(fs::read_to_string(cluster.path(0, "current")).unwrap(), round.to_string());
    }
    for (round, page) in fs::read(cluster.path(1, "grown")).unwrap().chunks(PAGE).enumerate() {
        assert!(page[..8] == round.to_le_bytes() && page[8..] == [1; PAGE - 8], "page {round}");
    }
    assert_eq!(fs::read_dir(cluster.mountpoint(0)).unwrap().count(), 2);
    assert!(cluster.counter(0, REPLAYS) > 0);

    // The replaying thread can outlive the others only if it shares their `/dev/fuse`.
    let threads =
        fs::read_dir(cluster.proc_dir(0).join("task")).unwrap().map(|thread| thread.unwrap().path());
    let replayer =
        { threads }.find(|thread| fs::read(thread.join("comm")).is_ok_and(|name| name == b"fuse-replay\n"));
    let descriptors = fs::read_dir(replayer.unwrap().join("fd")).unwrap().flatten();
    assert!(
        descriptors
            .filter_map(|entry| fs::read_link(entry.path()).ok())
            .all(|target| target != Path::new("/dev/fuse"))
    );
    // After the kill, the other node has no quorum, and a close would wait for one.
    drop((map, local, remote));
    replace(0);
    cluster.signal(0, Signal::KILL);
    wait_for("the daemon to exit", || (thread_states(cluster.nodes()[0].pid()) == "Z").then_some(()));
}

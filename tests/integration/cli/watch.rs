//! `scifs watch`, and the watches of libscifs.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::process::Signal;
use scifs_client::watch::{Event, Kind, Options, Watch};
use scifs_client::{Access, Error, Segment};
use scifs_harness::{Cluster, TIMEOUT, libraries, wait_for};
use serde_json::Value;

use super::programs::{Driver, install};
use super::unprivileged::AS_NOBODY;
use crate::mount::map::{Map, PAGE};

const RECURSIVE: Options = Options { recursive: true, since: None };

/// A running `scifs watch`.
struct Watcher {
    output: Driver,
    since: u64,
}

impl Watcher {
    /// Runs a command line in `directory`, and waits until it is watching.
    fn start(directory: &Path, line: &str) -> Self {
        let mut command = Command::new("sh");
        command.current_dir(directory).args(["-c", &format!("exec {line} 2>&1")]);
        let mut output = Driver::start(command);
        let ready = output.recv();
        let (_, since) = ready.split_once(" from revision ").expect(&ready);
        Self { since: since.parse().unwrap(), output }
    }

    /// Asserts the next lines, apart from their revisions.
    #[track_caller]
    fn expect(&mut self, lines: &[&str]) {
        for expected in lines {
            assert_eq!(self.output.recv().split_once(' ').unwrap().1, *expected);
        }
    }
}

fn chmod(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn next(watch: &Watch) -> Event {
    watch.next(Some(TIMEOUT)).unwrap().expect("an event")
}

#[test]
fn command_reports_each_kind_of_change_within_its_scope() {
    let cluster = Cluster::new(2);
    let scifs = install(cluster.sandbox());
    let remote = |name| cluster.path(1, name);
    fs::create_dir(remote("d")).unwrap();
    fs::write(remote("d/b"), "old").unwrap();
    let mut tree = Watcher::start(cluster.mountpoint(0), &format!("{scifs} watch --recursive d"));
    let mut flat = Watcher::start(cluster.mountpoint(1), &format!("{scifs} watch d"));
    let mut file = Watcher::start(cluster.mountpoint(0), &format!("{scifs} watch d/b"));

    fs::create_dir(remote("d/sub")).unwrap();
    fs::write(remote("d/sub/a"), "data").unwrap();
    fs::rename(remote("d/sub/a"), remote("d/b")).unwrap();
    chmod(cluster.path(0, "d/b"), 0o600);
    symlink("b", remote("d/new\nline")).unwrap();
    renameat_with(CWD, remote("d/new\nline"), CWD, remote("d/sub"), RenameFlags::EXCHANGE).unwrap();
    fs::rename(remote("d/b"), remote("outside")).unwrap();
    fs::write(remote("outside"), "more").unwrap();
    fs::remove_dir_all(remote("d/new\nline")).unwrap();
    fs::remove_dir_all(remote("d")).unwrap();

    tree.expect(&["create d/sub", "create d/sub/a", "write d/sub/a", "rename d/sub/a -> d/b"]);
    flat.expect(&["create d/sub", "create d/b"]);
    for mut watcher in [tree, flat] {
        watcher.expect(&["attrib d/b", r#"create "d/new\nline""#, r#"exchange "d/new\nline" -> d/sub"#]);
        watcher.expect(&["remove d/b", r#"remove "d/new\nline""#, "remove d/sub", "remove d"]);
        assert!(watcher.output.wait().success());
    }
    file.expect(&["create d/b", "attrib d/b", "remove d/b"]);
}

#[test]
fn write_is_reported_when_its_writer_closes_or_unmaps_the_file() {
    let cluster = Cluster::new(2);
    let mut file = cluster.open(1, "file");
    let watch = Watch::open(cluster.mountpoint(0), RECURSIVE).unwrap();
    let expect_only = |kinds: &[Kind]| {
        for kind in kinds {
            assert_eq!(next(&watch).kind, *kind);
        }
        chmod(cluster.mountpoint(1), 0o755);
        assert_eq!(next(&watch).path, cluster.mountpoint(0));
    };

    file.write_all(&[1; PAGE]).unwrap();
    file.sync_all().unwrap();
    assert!(Command::new("true").stdout(file.try_clone().unwrap()).status().unwrap().success());
    // That was a close by the writer too, because the test has closed its duplicate.
    expect_only(&[Kind::Write]);
    file.write_all(&[1; PAGE]).unwrap();
    assert!(Command::new("true").status().unwrap().success());
    fs::read(cluster.path(1, "file")).unwrap();
    expect_only(&[]);
    drop(file);
    drop(cluster.open(1, "file"));
    expect_only(&[Kind::Write]);

    Map::new(&cluster.open(1, "file"), PAGE).store(0, b"stored");
    expect_only(&[Kind::Write]);
    let segment = Segment::map_anywhere(cluster.path(1, "file"), Access::ReadWrite).unwrap();
    segment.long_word(0).unwrap().store(7, Ordering::SeqCst);
    drop(segment);
    expect_only(&[Kind::Write]);

    drop(cluster.open(1, "marker"));
    expect_only(&[Kind::Create, Kind::Write]);
}

#[test]
fn watch_resumes_on_another_node_from_a_revision() {
    let cluster = Cluster::new(2);
    let scifs = install(cluster.sandbox());
    let mut first = Watcher::start(cluster.mountpoint(0), &format!("{scifs} watch --json ."));
    fs::create_dir(cluster.path(0, "a")).unwrap();
    fs::rename(cluster.path(1, "a"), cluster.path(1, "b")).unwrap();
    let lines = [first.output.recv(), first.output.recv()];
    let inode = fs::metadata(cluster.path(0, "b")).unwrap().ino();
    let expected = serde_json::json!({
        "revision": first.since + 2, "event": "rename", "path": "./a", "new_path": "./b",
        "inode": inode, "is_directory": true,
    });
    assert_eq!(serde_json::from_str::<Value>(&lines[1]).unwrap(), expected);

    for (since, line) in [(first.since + 1, &lines[1]), (0, &lines[0])] {
        let mut second =
            Watcher::start(cluster.mountpoint(1), &format!("{scifs} watch --json --since {since} ."));
        assert_eq!(second.output.recv(), *line);
    }
    cluster.assert_fails("watch", &["--since", "1"], "revision 1 has expired");
    cluster.assert_fails("watch", &["--since", &(first.since + 3).to_string()], "has not reached revision");
    cluster.sandbox().fails(&["watch", "/proc"], 1, "not on a SciFS mount");
}

#[test]
fn user_sees_only_what_they_may_list() {
    let cluster = Cluster::with_options(2, "memory=128M,allow_other");
    let scifs = install(cluster.sandbox());
    let remote = |name: &str| cluster.path(1, name);
    let as_user = |prefix: &str, arguments: &str| {
        Watcher::start(cluster.mountpoint(0), &format!("{prefix} {scifs} watch {arguments}"))
    };
    for (name, mode) in [("private", 0o700), ("unlisted", 0o711), ("team", 0o750), ("closed", 0o755)] {
        fs::create_dir(remote(name)).unwrap();
        chmod(remote(name), mode);
        fs::create_dir(remote(&format!("{name}/inner"))).unwrap();
    }
    chown(remote("team"), Some(1), Some(4242)).unwrap();
    chown(remote("private"), Some(1), Some(1)).unwrap();
    chown(remote("unlisted"), Some(1), Some(1)).unwrap();
    chmod(remote("closed"), 0o700);
    fs::create_dir_all(remote("removed/inner")).unwrap();
    chmod(remote("removed"), 0o700);
    fs::remove_dir_all(remote("removed")).unwrap();
    chown(remote("closed"), Some(1), Some(1)).unwrap();

    let strangers =
        [AS_NOBODY, &format!("{AS_NOBODY} unshare --map-root-user"), "setpriv --bounding-set=-all"];
    let strangers = strangers.map(|prefix| as_user(prefix, "--recursive ."));
    let mut colleague = as_user("setpriv --reuid=65534 --regid=65534 --groups=4242", "--recursive .");
    for directory in ["private", "unlisted", "team", "closed"] {
        fs::write(remote(&format!("{directory}/inner/secret")), "data").unwrap();
    }
    fs::remove_file(remote("private/inner/secret")).unwrap();
    fs::rename(remote("private/inner"), remote("published")).unwrap();
    fs::hard_link(remote("team/inner/secret"), remote("link")).unwrap();
    fs::rename(remote("link"), remote("private/hidden")).unwrap();
    fs::create_dir(remote("published/last")).unwrap();

    let public = ["create ./published", "create ./link", "remove ./link", "create ./published/last"];
    for mut stranger in strangers {
        stranger.expect(&public);
    }
    colleague.expect(&["create ./team/inner/secret", "write ./team/inner/secret"]);
    colleague.expect(&public);

    // The history reveals neither what was private at the time, nor what is private now.
    as_user(AS_NOBODY, "--since 0 published").expect(&["create published/last"]);
    let mut history = as_user(AS_NOBODY, "--since 0 --recursive .");
    let lines = std::iter::repeat_with(|| history.output.recv()).take_while(|line| !line.ends_with("last"));
    let lines: Vec<_> = lines.filter(|line| line.matches('/').count() > 1).collect();
    assert!(lines.is_empty(), "{lines:?}");

    for directory in ["private", "unlisted"] {
        let line = format!("{AS_NOBODY} {scifs} watch {}", cluster.path(0, directory).display());
        let output = super::programs::command(&line).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("Permission denied"), "{output:?}");
    }
}

#[test]
fn slow_watcher_is_told_of_the_gap_and_delays_no_other() {
    let cluster = Cluster::new(1);
    // A long path makes each change take more of the journal.
    let deep: PathBuf = std::iter::repeat_n("d".repeat(250), 15).collect();
    let deep = cluster.mountpoint(0).join(deep);
    fs::create_dir_all(&deep).unwrap();
    fs::create_dir(cluster.path(0, "quiet")).unwrap();
    let [slow, prompt, quiet] =
        [&deep, &deep, &cluster.path(0, "quiet")].map(|path| Watch::open(path, RECURSIVE).unwrap());
    let directory = fs::File::open(&deep).unwrap();
    for count in 1..=1000 {
        directory.set_permissions(Permissions::from_mode(0o755)).unwrap();
        assert_eq!(next(&prompt).revision, prompt.since() + count);
    }

    let gap = next(&slow);
    assert_eq!((gap.kind, gap.revision), (Kind::Gap, slow.since() + 1000));
    assert_eq!(cluster.counter(0, "scifs_watch_gaps_total"), 1);
    assert_eq!(quiet.next(Some(Duration::ZERO)), Ok(None));
    fs::create_dir(deep.join("after")).unwrap();
    assert_eq!(next(&slow).kind, Kind::Create);
    let expired = Watch::open(&deep, Options { since: Some(slow.since()), ..RECURSIVE });
    assert_eq!(expired.unwrap_err(), Error::RevisionExpired { revision: slow.since() });
}

#[test]
fn watches_are_limited_for_each_user() {
    let cluster = Cluster::with_options(1, "memory=64M,allow_other");
    let open = || Watch::open(cluster.mountpoint(0), RECURSIVE);
    let mut watches: Vec<_> = (0..128).map(|_| open().unwrap()).collect();
    cluster.assert_fails("watch", &[], "too many watches");
    Watcher::start(cluster.mountpoint(0), &format!("{AS_NOBODY} {} watch .", install(cluster.sandbox())));
    watches.pop();
    wait_for("the watch to end", || open().ok());
}

#[test]
fn c_program_waits_for_events_with_epoll() {
    let cluster = Cluster::new(2);
    fs::create_dir(cluster.path(1, "d")).unwrap();
    let program = cluster.sandbox().path("watch");
    let mut gcc = Command::new("gcc");
    gcc.current_dir(env!("CARGO_MANIFEST_DIR")).args([
        "-Wall",
        "-Werror",
        "-I../../bindings/c/include",
        "-o",
        &program,
    ]);
    scifs_harness::run(gcc.arg("cli/watch.c").arg(libraries().join("libscifs.so"))).unwrap();
    let mut command = Command::new(program);
    command.env("LD_LIBRARY_PATH", libraries());
    command.arg(cluster.path(0, "d"));
    let mut program = Driver::start(command);
    assert_eq!(program.recv(), "0 ready");
    fs::create_dir(cluster.path(1, "d/a")).unwrap();
    assert_eq!(program.recv(), "1 1 [a] []");
    fs::rename(cluster.path(1, "d/a"), cluster.path(1, "d/b")).unwrap();
    assert_eq!(program.recv(), "3 1 [a] [b]");
    fs::remove_dir_all(cluster.path(1, "d")).unwrap();
    assert_eq!([program.recv(), program.recv()], ["2 1 [b] []", "2 3 [] []"]);
    assert!(program.wait().success());
}

/// The inode and the type of each path below a directory.
type Tree = BTreeMap<PathBuf, (u64, bool)>;

fn list(directory: &Path) -> Tree {
    let mut tree = Tree::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let metadata = path.symlink_metadata().unwrap();
        if metadata.is_dir() {
            tree.extend(list(&path));
        }
        tree.insert(path, (metadata.ino(), metadata.is_dir()));
    }
    tree
}

/// Removes a path and everything below it, and returns that as it would be at `destination`.
fn take(tree: &mut Tree, path: &Path, destination: &Path) -> Tree {
    let below = tree.extract_if(.., |other, _| other.starts_with(path));
    let moved =
        |old: &Path| destination.components().chain(old.strip_prefix(path).unwrap().components()).collect();
    below.map(|(old, file)| (moved(&old), file)).collect()
}

fn apply(tree: &mut Tree, event: &Event) {
    let file = (event.inode, event.is_directory);
    let expected = (event.kind != Kind::Create).then_some(&file);
    assert_eq!(tree.get(&event.path), expected, "{event:?}");
    match (event.kind, &event.new_path) {
        (Kind::Create, _) => drop(tree.insert(event.path.clone(), file)),
        (Kind::Remove, _) => drop(tree.remove(&event.path)),
        (kind, Some(new_path)) => {
            let moved = take(tree, &event.path, new_path);
            let displaced = take(tree, new_path, &event.path);
            tree.extend(moved);
            if kind == Kind::Exchange {
                tree.extend(displaced);
            }
        }
        (_, None) => {}
    }
}

/// Performs a random operation on a few names, so that the nodes often conflict. Most operations fail.
fn change_at_random(root: &Path, state: &mut u64) -> std::io::Result<()> {
    let mut below = |bound: u64| {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (*state >> 33) % bound
    };
    let mut path = || (0..=below(3)).fold(root.to_owned(), |path, _| path.join(below(3).to_string()));
    let first = path();
    let second = path();
    match below(10) {
        0..3 => fs::create_dir(first),
        3 => fs::write(first, "data"),
        4 => fs::hard_link(first, second),
        5 => fs::remove_file(first),
        6 => fs::remove_dir(first),
        7 => fs::rename(first, second),
        8 => Ok(renameat_with(CWD, first, CWD, second, RenameFlags::EXCHANGE)?),
        _ => fs::set_permissions(first, Permissions::from_mode(0o755)),
    }
}

#[test]
fn tree_rebuilt_from_the_events_of_three_nodes_equals_the_real_one_across_a_failure() {
    let changes_per_phase = scios::sample_size(150, 2000);
    let cluster = Cluster::with_options(3, "memory=64M");
    let watches = [1, 2].map(|node| Watch::open(cluster.mountpoint(node), RECURSIVE).unwrap());
    let seed = u64::from(std::process::id());
    println!("seed {seed}");

    let changes = AtomicUsize::new(0);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for node in 0..3 {
            let (root, changes, is_done) = (cluster.mountpoint(node), &changes, &is_done);
            scope.spawn(move || {
                let mut state = seed * 3 + node as u64;
                while !is_done.load(Ordering::Relaxed) {
                    match change_at_random(root, &mut state) {
                        Ok(()) => drop(changes.fetch_add(1, Ordering::Relaxed)),
                        Err(error) if error.kind() == std::io::ErrorKind::NotConnected => return,
                        Err(_) => {}
                    }
                }
            });
        }
        let reach = |count| {
            scifs_harness::try_wait_for("the workload", || {
                (changes.load(Ordering::Relaxed) >= count).then_some(())
            })
        };
        let before = reach(changes_per_phase);
        // The first node is the leader.
        cluster.signal(0, Signal::KILL);
        let after = cluster.expel_during(0, || {
            let after = reach(changes.load(Ordering::Relaxed) + changes_per_phase);
            is_done.store(true, Ordering::Relaxed);
            after
        });
        before.and(after).unwrap();
    });
    fs::create_dir(cluster.path(1, "end")).unwrap();

    let mut orders = Vec::new();
    for (watch, node) in watches.iter().zip([1, 2]) {
        let mut tree = Tree::new();
        let mut order = Vec::new();
        while !tree.contains_key(&cluster.path(node, "end")) {
            let event = next(watch);
            apply(&mut tree, &event);
            order.push((event.revision, event.kind, event.inode));
        }
        assert_eq!(tree, list(cluster.mountpoint(node)));
        orders.push(order);
    }
    assert_eq!(orders[0], orders[1]);
}

#[test]
fn watch_reports_a_gap_after_its_node_was_expelled() {
    let cluster = Cluster::with_options(2, "memory=64M");
    let watch = Watch::open(cluster.mountpoint(1), RECURSIVE).unwrap();
    cluster.signal(1, Signal::STOP);
    cluster.expel(1);
    fs::create_dir(cluster.path(0, "missed")).unwrap();
    cluster.signal(1, Signal::CONT);
    assert_eq!(next(&watch).kind, Kind::Gap);
    fs::create_dir(cluster.path(0, "seen")).unwrap();
    assert_eq!(next(&watch).path, cluster.path(1, "seen"));
}

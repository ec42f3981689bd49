//! The cache of names and attributes, and the attributes that the creator of a file defers.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, fchown};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::{Signal, Uid};
use rustix::thread::set_thread_uid;
use scifs_harness::{Cluster, assert_success, wait_for};
use scios::sample_size;

use super::map::PAGE;
use super::process::{EIO, Process, Reply, Spawn, TIMEOUT, value};

pub(super) const NOBODY: u32 = 65_534;
const EACCES: Reply = Reply::Errno(13);
const REPETITIONS: u64 = 20;

/// Repeats an access, and counts the requests that no lease covers meanwhile.
fn count_misses<T>(cluster: &Cluster, node: usize, mut access: impl FnMut() -> T) -> u64 {
    let before = cluster.nodes()[node].cache_misses();
    for _ in 0..REPETITIONS {
        access();
    }
    cluster.nodes()[node].cache_misses() - before
}

/// Repeats an access until leases cover it. The kernel then has its attributes too.
#[track_caller]
fn warm<T>(cluster: &Cluster, node: usize, mut access: impl FnMut() -> T) {
    wait_for("the node to cache", || (count_misses(cluster, node, &mut access) == 0).then_some(()));
}

pub(super) fn leases(cluster: &Cluster, node: usize) -> u64 {
    cluster.status(node)["mount"]["cache_leases"].as_u64().unwrap()
}

/// Reads up to four pages. Unlike `read_to_end`, this makes no fstat(2), which would correct the kernel's
/// size.
fn pread(file: &File, offset: usize) -> Vec<u8> {
    let mut data = vec![0; 4 * PAGE];
    let length = file.read_at(&mut data, offset as u64).unwrap();
    data.truncate(length);
    data
}

pub(super) fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

pub(super) fn open_to_append(path: &Path) -> File {
    File::options().append(true).open(path).unwrap()
}

#[test]
fn repeated_accesses_need_the_leader_only_with_cache_off() {
    let mut cluster = Cluster::new(2);
    cluster.set_options("memory=128M,cache=off");
    cluster.add();
    fs::write(cluster.path(0, "file"), b"data").unwrap();
    for (node, setting) in [(1, "on"), (2, "off")] {
        assert_eq!(cluster.status(node)["mount"]["cache"], setting);
        let text = assert_success(&cluster.command("status", node, &[]), "status");
        assert!(text.contains(&format!("cache {setting}")), "{text}");
        let file = File::open(cluster.path(node, "file")).unwrap();
        let accesses: [&dyn Fn(); 3] = [
            &|| assert_eq!(fs::metadata(cluster.path(node, "file")).unwrap().len(), 4),
            &|| assert!(!cluster.path(node, "absent").try_exists().unwrap()),
            &|| assert_eq!(file.metadata().unwrap().len(), 4),
        ];
        for access in accesses {
            if setting == "on" {
                warm(&cluster, node, access);
            } else {
                assert!(count_misses(&cluster, node, access) >= REPETITIONS);
                assert_eq!(leases(&cluster, node), 0);
            }
        }
        if setting == "on" {
            wait_for("the kernel to answer fstat(2) itself", || {
                let before = cluster.nodes()[node].metadata_requests();
                file.metadata().unwrap();
                (cluster.nodes()[node].metadata_requests() == before).then_some(())
            });
        }
    }
    // A node without a cache still has to recall the leases of the others.
    warm(&cluster, 1, || cluster.path(1, "file").exists());
    fs::remove_file(cluster.path(2, "file")).unwrap();
    assert!(!cluster.path(1, "file").try_exists().unwrap());
}

#[test]
fn directory_that_keeps_changing_is_looked_up_without_the_leader() {
    let cluster = Cluster::new(2);
    let spool = cluster.path(0, "spool");
    fs::create_dir(&spool).unwrap();
    // O_PATH asks for the name, but not for the attributes.
    let look_up =
        || rustix::fs::open(cluster.path(1, "spool"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
    let change = || {
        fs::create_dir(spool.join("job")).unwrap();
        fs::remove_dir(spool.join("job")).unwrap();
    };
    under_load(&[&change], || warm(&cluster, 1, look_up));
}

/// Each contender has the directory locked in its kernel while it waits for the leases of the other node.
#[test]
fn contenders_for_a_cached_name_wait_for_no_timeout() {
    // An outdated name in the kernel would hold up a call for one or two seconds in most rounds. A busy
    // machine can do that too, but not again and again.
    const STALL: Duration = Duration::from_secs(1);
    const ROUNDS: usize = 12;
    let cluster = Cluster::new(2);
    let mut stalled_rounds = 0;
    for round in 0..ROUNDS {
        fs::create_dir(cluster.path(0, &round.to_string())).unwrap();
        let lock_on = |node| cluster.path(node, &format!("{round}/lock"));
        for node in [0, 1] {
            warm(&cluster, node, || lock_on(node).exists());
        }
        let contend = |node| {
            let times = (0..20).map(|_| {
                let started = Instant::now();
                match fs::create_dir(lock_on(node)) {
                    Ok(()) => fs::remove_dir(lock_on(node)).unwrap(),
                    Err(error) => assert_eq!(error.kind(), ErrorKind::AlreadyExists),
                }
                started.elapsed()
            });
            times.max().unwrap()
        };
        let longest = thread::scope(|scope| {
            let contenders = [0, 1, 0, 1].map(|node| scope.spawn(move || contend(node)));
            contenders.map(|contender| contender.join().unwrap())
        });
        stalled_rounds += usize::from(longest.iter().any(|time| *time >= STALL));
    }
    assert!(stalled_rounds <= 1, "{stalled_rounds} of {ROUNDS} rounds have stalled");
}

#[test]
fn remote_chmod_and_chown_lock_another_user_out_at_once() {
    let cluster = Cluster::with_options(2, "memory=128M,allow_other");
    chmod(cluster.mountpoint(0), 0o755);
    for directory in ["a", "b", "c", "d"] {
        let file = cluster.path(0, directory).join("file");
        fs::create_dir(cluster.path(0, directory)).unwrap();
        fs::write(&file, b"secret").unwrap();
        for path in [cluster.path(0, directory), file] {
            chmod(&path, 0o700);
            chown(&path, Some(NOBODY), None).unwrap();
        }
    }
    let mut user = cluster.spawn(1);
    user.run(&format!("become {NOBODY}"));
    let mut assert_locks_out = |directory: &str, change: &dyn Fn()| {
        let open = format!("open file {}/file r", cluster.path(1, directory).display());
        warm(&cluster, 1, || [user.run(&open), user.run("close file")]);
        change();
        assert_eq!(user.try_run(&open), EACCES, "{directory}");
    };
    assert_locks_out("a", &|| chmod(&cluster.path(0, "a"), 0o000));
    assert_locks_out("b", &|| chmod(&cluster.path(0, "b/file"), 0o000));
    assert_locks_out("c", &|| chown(cluster.path(0, "c"), Some(0), None).unwrap());
    assert_locks_out("d", &|| chown(cluster.path(0, "d/file"), Some(0), None).unwrap());
}

#[test]
fn former_owner_cannot_change_the_mode_through_a_descriptor() {
    let cluster = Cluster::with_options(2, "memory=128M,allow_other");
    let file = cluster.open(1, "file");
    let set_mode_as_nobody = |mode| {
        let call = || {
            set_thread_uid(Uid::from_raw(NOBODY)).unwrap();
            rustix::fs::fchmod(&file, Mode::from_raw_mode(mode))
        };
        thread::scope(|scope| scope.spawn(call).join().unwrap())
    };
    fchown(&file, Some(NOBODY), None).unwrap();
    assert_eq!(set_mode_as_nobody(0o600), Ok(()));
    chown(cluster.path(0, "file"), Some(0), None).unwrap();
    assert_eq!(set_mode_as_nobody(0o4777), Err(Errno::PERM));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o7777, 0o600);
}

/// chown(2) asks for the attributes while it holds the inode's lock, so the daemon must not wait for that
/// lock.
#[test]
fn chown_beside_other_changes_holds_up_no_append() {
    let cluster = Cluster::new(2);
    append_beside_changes(&cluster, &cluster.open(0, "log"));
}

/// Without its mount point, the daemon cannot learn that the kernel has applied a reply while chown(2) waits.
#[test]
fn chown_on_a_detached_mount_holds_up_no_append() {
    let cluster = Cluster::new(2);
    let file = cluster.open(0, "log");
    unmount(cluster.mountpoint(0), UnmountFlags::DETACH).unwrap();
    append_beside_changes(&cluster, &file);
}

fn append_beside_changes(cluster: &Cluster, file: &File) {
    let log = open_to_append(&cluster.path(1, "log"));
    let loads: [&(dyn Fn() + Sync); 3] =
        [&|| file.set_modified(UNIX_EPOCH).unwrap(), &|| file.set_len(10).unwrap(), &|| {
            fchown(file, None, None).unwrap()
        }];
    under_load(&loads, || {
        for _ in 0..sample_size(200, 5000) {
            (&log).write_all(b"more").unwrap();
        }
    });
}

/// The rename holds the lock that the daemon needs to find the directory under its new name.
#[test]
fn directory_can_be_renamed_after_another_node_has_moved_it_and_changed_its_owner() {
    let cluster = Cluster::new(2);
    fs::create_dir_all(cluster.path(0, "parent/old")).unwrap();
    let _in_use = File::open(cluster.path(0, "parent/old")).unwrap();
    fs::rename(cluster.path(1, "parent/old"), cluster.path(1, "parent/new")).unwrap();
    chown(cluster.path(1, "parent/new"), Some(NOBODY), None).unwrap();
    fs::rename(cluster.path(0, "parent/new"), cluster.path(0, "outside")).unwrap();
}

#[test]
fn stopped_client_delays_no_change_of_what_it_does_not_cache() {
    let mut cluster = Cluster::with_options(1, "memory=128M,failure_timeout_ms=30000");
    cluster.set_options("memory=128M,failure_timeout_ms=30000,role=client");
    cluster.add();
    for name in ["cached", "sibling"] {
        fs::write(cluster.path(0, name), b"data").unwrap();
    }
    // A client checks the permissions of a directory on each walk, so only fstat(2) needs no request at all.
    let file = File::open(cluster.path(1, "cached")).unwrap();
    warm(&cluster, 1, || file.metadata().unwrap());
    drop(file);
    cluster.signal(1, Signal::STOP);
    chmod(&cluster.path(0, "sibling"), 0o400);
    fs::write(cluster.path(0, "old"), b"data").unwrap();
    fs::rename(cluster.path(0, "old"), cluster.path(0, "new")).unwrap();
    fs::remove_file(cluster.path(0, "new")).unwrap();
    // A change that waited for the client would have returned only after its expulsion.
    assert_eq!(cluster.nodes()[0].members().len(), 2);
}

#[test]
fn idle_node_returns_its_leases() {
    let cluster = Cluster::new(2);
    fs::write(cluster.path(0, "file"), b"data").unwrap();
    wait_for("a lease", || (cluster.path(1, "file").exists() && leases(&cluster, 1) > 0).then_some(()));
    wait_for("the leases to be returned", || (leases(&cluster, 1) == 0).then_some(()));
}

/// A process that repeats one command, whose result is 8 before the file changes and 16 afterwards.
struct Reader {
    process: Process,
    command: String,
}

/// Caches a file on the last node, lets that fail, changes the file, and then sends each reader's command.
fn read_after_failure(cluster: &mut Cluster, fail: impl FnOnce(&mut Cluster)) -> [Reader; 3] {
    fs::write(cluster.path(0, "file"), 8_u64.to_le_bytes()).unwrap();
    let stat = format!("stat {}", cluster.path(2, "file").display());
    let mut readers = [stat.as_str(), "size file", "pread file 0"].map(|command| {
        let mut process = cluster.spawn(2);
        process.open_as("file", "r");
        Reader { process, command: command.into() }
    });
    // A read always reaches the daemon, which has a copy of the page from now on.
    let [cached @ .., direct] = &mut readers;
    assert_eq!(direct.process.run(&direct.command), "8");
    warm(cluster, 2, || {
        for Reader { process, command } in cached.iter_mut() {
            assert_eq!(process.run(command), "8");
        }
    });
    fail(cluster);
    cluster.expel_during(2, || {
        wait_for("the change", || cluster.open(0, "file").write_all_at(&16_u128.to_le_bytes(), 0).ok());
    });
    for Reader { process, command } in &mut readers {
        process.send(command);
    }
    readers
}

#[test]
fn caches_do_not_outlive_the_lease_of_a_stopped_daemon() {
    let mut cluster = Cluster::new(3);
    let mut readers = read_after_failure(&mut cluster, |cluster| cluster.signal(2, Signal::STOP));
    for Reader { process, command } in &mut readers {
        assert_eq!(process.recv(Duration::from_millis(100)), Reply::Pending, "{command}");
    }
    cluster.signal(2, Signal::CONT);
    for Reader { process, command } in &mut readers {
        let reply = process.recv(TIMEOUT);
        assert!(reply == EIO || reply == value(16), "{command}: {reply:?}");
        let reply =
            wait_for("the node to rejoin", || Some(process.try_run(command)).filter(|reply| *reply != EIO));
        assert_eq!(reply, value(16), "{command}");
    }
}

#[test]
fn caches_do_not_outlive_a_killed_daemon() {
    let mut cluster = Cluster::new(3);
    for Reader { mut process, command } in read_after_failure(&mut cluster, |cluster| cluster.kill(2)) {
        let reply = process.recv(TIMEOUT);
        assert!(matches!(reply, Reply::Errno(_)), "{command}: {reply:?}");
    }
}

#[derive(Clone, Copy, Debug)]
enum Edit {
    Overwrite,
    Append,
    Resize(usize),
}

impl Edit {
    fn apply(self, path: &Path, expected: &mut Vec<u8>) {
        let open = || File::options().write(true).open(path).unwrap();
        match self {
            Self::Overwrite => {
                expected.fill(2);
                open().write_all_at(expected, 0).unwrap();
            }
            Self::Append => {
                expected.extend([3; 100]);
                open_to_append(path).write_all(&[3; 100]).unwrap();
            }
            Self::Resize(size) => {
                expected.resize(size, 0);
                open().set_len(size as u64).unwrap();
            }
        }
    }
}

#[test]
fn open_descriptor_follows_remote_and_local_edits() {
    use Edit::{Append, Overwrite, Resize};
    let edits = [Overwrite, Append, Resize(PAGE + 50), Append, Resize(3 * PAGE + 7), Resize(0), Append];
    let cluster = Cluster::new(2);
    for writer in [0, 1] {
        // Only the first edit of a file meets cached attributes, so each is the first in one case.
        let names: Vec<_> = (0..edits.len()).map(|first| format!("{writer}/{first}")).collect();
        let original = vec![1; 2 * PAGE + 500];
        fs::create_dir(cluster.path(1, &writer.to_string())).unwrap();
        for name in &names {
            fs::write(cluster.path(1, name), &original).unwrap();
            // This ends the creator's delegation, under which the file cannot be leased.
            fs::metadata(cluster.path(0, name)).unwrap();
        }
        for (first, name) in names.iter().enumerate() {
            let mut expected = original.clone();
            let file = File::open(cluster.path(1, name)).unwrap();
            assert!(pread(&file, 0) == expected);
            warm(&cluster, 1, || file.metadata().unwrap());
            for edit in &edits[first..] {
                edit.apply(&cluster.path(writer, name), &mut expected);
                // A read that ends within the old size does not make the node ask for the new one.
                let beyond = file.read_at(&mut [0], expected.len() as u64).unwrap();
                assert_eq!(beyond, 0, "{name} has data beyond its end after {edit:?}");
                assert!(pread(&file, 0) == expected, "{name} differs after {edit:?}");
            }
        }
    }
}

#[test]
fn followers_of_a_shared_log_never_read_zeros() {
    const RECORD: [u8; 100] = [7; 100];
    let records: usize = sample_size(300, 30_000);
    let cluster = Cluster::new(3);
    fs::write(cluster.path(0, "log"), RECORD).unwrap();
    // One follower shares its kernel with a writer, and the other does not.
    let followers = [1, 2].map(|node| {
        let file = File::open(cluster.path(node, "log")).unwrap();
        warm(&cluster, node, || file.metadata().unwrap());
        file
    });
    let writers = [0, 1].map(|node| {
        let mut log = open_to_append(&cluster.path(node, "log"));
        thread::spawn(move || {
            for _ in 0..records {
                log.write_all(&RECORD).unwrap();
            }
        })
    });
    let follow = |file: &File| {
        let mut offset = 0;
        loop {
            let is_complete = writers.iter().all(|writer| writer.is_finished());
            let data = pread(file, offset);
            assert_eq!(data.iter().position(|byte| *byte != RECORD[0]), None, "in the read at {offset}");
            offset += data.len();
            if is_complete && data.is_empty() {
                break;
            }
        }
        assert_eq!(offset, (2 * records + 1) * RECORD.len());
    };
    thread::scope(|scope| {
        scope.spawn(|| follow(&followers[0]));
        follow(&followers[1]);
    });
}

/// Repeats each of the `loads` on a thread of its own while `test` runs.
pub(super) fn under_load(loads: &[&(dyn Fn() + Sync)], test: impl FnOnce()) {
    thread::scope(|scope| {
        // The senders are dropped even if the test panics.
        let mut running = Vec::new();
        for load in loads {
            let (sender, receiver) = mpsc::channel::<()>();
            running.push(sender);
            scope.spawn(move || {
                while receiver.recv_timeout(Duration::from_micros(100)) == Err(RecvTimeoutError::Timeout) {
                    load();
                }
            });
        }
        test();
    });
}

#[test]
fn chmod_takes_effect_at_once_on_a_file_that_keeps_growing() {
    let cluster = Cluster::with_options(3, "memory=128M,allow_other");
    chmod(cluster.mountpoint(0), 0o755);
    fs::write(cluster.path(0, "log"), b"data").unwrap();
    let log = open_to_append(&cluster.path(0, "log"));
    let mut users = [0, 1].map(|node| cluster.spawn(node));
    for user in &mut users {
        user.run(&format!("become {NOBODY}"));
    }
    under_load(&[&|| (&log).write_all(b"more").unwrap()], || {
        for mode in [0o644, 0o600].repeat(sample_size(30, 1000)) {
            chmod(&cluster.path(2, "log"), mode);
            for (node, user) in users.iter_mut().enumerate() {
                let reply = user.try_run(&format!("open log {} r", cluster.path(node, "log").display()));
                assert_eq!(reply == EACCES, mode == 0o600, "node {node}: {reply:?}");
                if reply != EACCES {
                    user.run("close log");
                }
            }
        }
    });
}

#[test]
fn chmod_locks_a_user_out_even_if_the_daemon_cannot_reach_its_mount() {
    let cluster = Cluster::with_options(2, "memory=128M,allow_other");
    chmod(cluster.mountpoint(0), 0o755);
    fs::write(cluster.path(1, "file"), b"data").unwrap();
    let file = cluster.open(1, "file");
    let root = File::open(cluster.mountpoint(1)).unwrap();
    let open_as_nobody = || {
        set_thread_uid(Uid::from_raw(NOBODY)).unwrap();
        openat(&root, "file", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).map(drop)
    };
    let mut results = Vec::new();
    mount("tmpfs", cluster.mountpoint(1), "tmpfs", MountFlags::empty(), None).unwrap();
    // Each write makes the kernel ignore the attributes that it has asked for.
    under_load(&[&|| file.write_all_at(b"data", 0).unwrap()], || {
        for _ in 0..sample_size(30, 1000) {
            file.set_permissions(Permissions::from_mode(0o644)).unwrap();
            let before = thread::scope(|scope| scope.spawn(open_as_nobody).join().unwrap());
            chmod(&cluster.path(0, "file"), 0o600);
            let after = thread::scope(|scope| scope.spawn(open_as_nobody).join().unwrap());
            results.push([before, after]);
        }
    });
    unmount(cluster.mountpoint(1), UnmountFlags::DETACH).unwrap();
    assert!(results.iter().all(|result| *result == [Ok(()), Err(Errno::ACCESS)]), "{results:?}");
}

#[test]
fn no_call_fails_while_a_log_is_truncated_under_its_readers() {
    let cluster = Cluster::new(2);
    fs::write(cluster.path(0, "log"), [1; 2 * PAGE]).unwrap();
    let readers = [0, 1].map(|node| File::open(cluster.path(node, "log")).unwrap());
    let writers = [0, 1].map(|node| open_to_append(&cluster.path(node, "log")));
    let append = || (&writers[0]).write_all(&[1; 700]).unwrap();
    under_load(&[&append, &|| drop(pread(&readers[0], 0)), &|| drop(pread(&readers[1], 0))], || {
        for round in 0..sample_size(40_usize, 2000) {
            (&writers[1]).write_all(&[1; PAGE]).unwrap();
            writers[round % 2].set_len(if round % 3 == 0 { 100 } else { 0 }).unwrap();
        }
    });
    let reopened = pread(&cluster.open(1, "log"), 0);
    assert!(readers.iter().all(|reader| pread(reader, 0) == reopened));
}

#[test]
fn reader_beside_an_appender_gets_no_zeros_from_remote_truncations() {
    let cluster = Cluster::new(2);
    fs::write(cluster.path(0, "log"), [1; 100]).unwrap();
    let reader = File::open(cluster.path(0, "log")).unwrap();
    let log = open_to_append(&cluster.path(0, "log"));
    let append = || {
        // Without a pause, each append takes its offset from the size that the previous one has left.
        for _ in 0..20 {
            (&log).write_all(&[1; 100]).unwrap();
        }
    };
    let read = || assert_eq!(pread(&reader, 0).iter().position(|byte| *byte == 0), None);
    under_load(&[&append, &read, &read, &read], || {
        for _ in 0..sample_size(100, 2000) {
            wait_for("the log to grow", || (log.metadata().unwrap().len() > 1000).then_some(()));
            // The other node does not open the file, so that the appender can get the size delegation.
            nix::unistd::truncate(&cluster.path(1, "log"), 0).unwrap();
        }
    });
}

#[test]
fn readers_get_no_zeros_in_place_of_truncated_pages() {
    let cluster = Cluster::new(3);
    fs::write(cluster.path(0, "file"), [1; 4 * PAGE]).unwrap();
    let read_only = File::open(cluster.path(1, "file")).unwrap();
    let writable = cluster.open(2, "file");
    let writer = open_to_append(&cluster.path(0, "file"));
    let read = |file| assert_eq!(pread(file, 0).iter().position(|byte| *byte == 0), None);
    // These writes keep the readers fetching, so that some of their requests cross a truncation.
    let overwriter = cluster.open(0, "file");
    under_load(&[&|| read(&read_only), &|| read(&writable)], || {
        for _ in 0..sample_size(150, 5000) {
            overwriter.write_all_at(&[1; 4 * PAGE], 0).unwrap();
            writer.set_len(PAGE as u64).unwrap();
            (&writer).write_all(&[1; 3 * PAGE]).unwrap();
        }
    });
}

#[test]
fn truncation_zeroes_its_last_page_only_when_all_nodes_know_the_size() {
    let cluster = Cluster::new(2);
    let writer = File::create(cluster.path(0, "file")).unwrap();
    let reader = cluster.open(1, "file");
    let read = || {
        // A read within the size that its node knows does not ask for a newer one.
        let mut data = [1; 200];
        let length = reader.read_at(&mut data, 0).unwrap();
        assert!(!data[..length].contains(&0));
    };
    for _ in 0..sample_size(30, 1000) {
        writer.write_all_at(&[1; PAGE], 0).unwrap();
        under_load(&[&read], || writer.set_len(100).unwrap());
    }
}

#[test]
fn fast_path_still_write_protects_pages_after_a_read() {
    let cluster = Cluster::new(2);
    fs::write(cluster.path(1, "file"), [1; 4 * PAGE]).unwrap();
    let file = File::open(cluster.path(0, "file")).unwrap();
    assert!(pread(&file, 0) == [1; 4 * PAGE]);
    drop(file);
    let [mut writer, mut reader] = [0, 1].map(|node| {
        let mut process = cluster.spawn(node);
        process.open("file");
        process.run("share file 4");
        process
    });
    for round in 0..10 {
        writer.run(&format!("store file 1 {round}"));
        assert_eq!(reader.try_run("load file 1"), value(round));
    }
    assert!(cluster.counter(0, "scifs_program_pages_protected_total") > 0);
}

#[test]
fn mount_below_the_mountpoint_survives_remote_changes_around_it() {
    let changes: [fn(&Path); 5] = [
        |parent| chown(parent, Some(NOBODY), None).unwrap(),
        |parent| chown(parent.join("below"), Some(NOBODY), None).unwrap(),
        |parent| assert_eq!(fs::remove_dir(parent).unwrap_err().kind(), ErrorKind::DirectoryNotEmpty),
        |parent| fs::rename(parent.join("sibling"), parent.join("renamed")).unwrap(),
        |parent| fs::remove_dir(parent.join("sibling")).unwrap(),
    ];
    let cluster = Cluster::new(2);
    for (case, change) in changes.into_iter().enumerate() {
        let name = format!("parent-{case}");
        let below = cluster.path(1, &name).join("below");
        fs::create_dir_all(&below).unwrap();
        fs::create_dir(below.with_file_name("sibling")).unwrap();
        // Detaching the node's mount detaches this one too.
        mount("tmpfs", &below, "tmpfs", MountFlags::empty(), None).unwrap();
        fs::write(below.join("marker"), b"").unwrap();
        warm(&cluster, 1, || [below.join("marker").exists(), below.with_file_name("sibling").exists()]);
        change(&cluster.path(0, &name));
        assert!(below.join("marker").try_exists().unwrap(), "case {case}");
    }
}

/// What tar(1) does between creating a file and closing it.
const EXTRACTION: [fn(&File); 4] = [
    |file| file.write_all_at(b"data", 0).unwrap(),
    |file| file.set_modified(UNIX_EPOCH + Duration::from_secs(1000)).unwrap(),
    |file| fchown(file, Some(NOBODY), Some(NOBODY)).unwrap(),
    |file| file.set_permissions(Permissions::from_mode(0o644)).unwrap(),
];

/// Creates a file and takes the first steps of [`EXTRACTION`].
fn extract(path: &Path, steps: usize) -> File {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path).unwrap();
    for step in &EXTRACTION[..steps] {
        step(&file);
    }
    file
}

#[track_caller]
fn assert_extracted(path: &Path, steps: usize) {
    let found = fs::metadata(path).unwrap();
    let is_owned = [found.uid(), found.gid()] == [NOBODY; 2];
    let effects = [found.len() == 4, found.mtime() == 1000, is_owned, found.mode() & 0o777 == 0o644];
    assert_eq!(effects, [0, 1, 2, 3].map(|step| step < steps), "{found:?}");
}

#[test]
fn extracting_a_file_takes_two_commits() {
    const FILES: u64 = 100;
    let cluster = Cluster::new(2);
    let applied = || cluster.status(1)["applied"].as_u64().unwrap();
    let before = applied();
    for number in 0..FILES {
        extract(&cluster.path(1, &number.to_string()), EXTRACTION.len());
    }
    // Leases and the periodic flush add a few commits.
    let commits = applied() - before;
    assert!((FILES..2 * FILES + FILES / 2).contains(&commits), "{commits} commits for {FILES} files");
    assert_extracted(&cluster.path(0, "0"), EXTRACTION.len());
}

#[test]
fn deferred_attributes_are_visible_everywhere_before_the_close() {
    let cluster = Cluster::new(2);
    // The other node's stat(2) ends the deferral, so each step needs a new file.
    for steps in 1..=EXTRACTION.len() {
        let name = steps.to_string();
        let _open = extract(&cluster.path(1, &name), steps);
        for node in [1, 0] {
            assert_extracted(&cluster.path(node, &name), steps);
        }
    }
}

#[test]
fn narrowing_fchmod_survives_the_death_of_its_node() {
    let mut cluster = Cluster::new(3);
    let file = extract(&cluster.path(2, "file"), 1);
    file.set_permissions(Permissions::from_mode(0o400)).unwrap();
    cluster.kill(2);
    let stat = || fs::metadata(cluster.path(0, "file")).ok();
    let found = cluster.expel_during(2, || wait_for("the expulsion", stat));
    assert_eq!(found.mode() & 0o777, 0o400);
}

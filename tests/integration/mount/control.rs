//! The control file: keyed waits and notifications, and claims.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use rustix::io::Errno;
use rustix::process::Signal;
use scifs_client::abi::CONTROL_NAME;
use scifs_harness::{Cluster, wait_for};

use super::process::{EAGAIN, EBADF, EINVAL, EIO, ENOTTY, Process, Reply, SIGBUS, Spawn, TIMEOUT, value};

const EACCES: Reply = Reply::Errno(13);
const ENOLCK: Reply = Reply::Errno(37);
const ESTALE: Reply = Reply::Errno(116);

/// Starts a process that has opened the control file and `file`, and has fetched its key.
fn start(cluster: &Cluster, node: usize) -> Process {
    let mut process = cluster.spawn(node);
    process.open_as(CONTROL_NAME, "r");
    process.open("file");
    process.run("truncate file 65536");
    process.run("key file");
    process
}

fn wait_for_reply(process: &mut Process, command: &str, expected: &Reply) {
    wait_for(command, || (process.try_run(command) == *expected).then_some(()));
}

#[test]
fn control_file_exists_in_every_directory_and_cannot_be_changed() {
    let cluster = Cluster::new(1);
    let directory = cluster.path(0, "directory");
    let file = cluster.path(0, "file");
    fs::create_dir(&directory).unwrap();
    fs::write(&file, "data").unwrap();
    let control = directory.join(CONTROL_NAME);
    let metadata = fs::metadata(&control).unwrap();
    assert_eq!((metadata.mode(), metadata.len()), (0o100_444, 0));
    assert_eq!(metadata.ino(), fs::metadata(cluster.path(0, CONTROL_NAME)).unwrap().ino());
    assert_eq!(fs::read(&control).unwrap(), b"");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
    let attempts = [
        (fs::create_dir(&control), Errno::EXIST),
        (symlink("file", &control), Errno::EXIST),
        (fs::hard_link(&file, &control), Errno::EXIST),
        (fs::hard_link(&control, directory.join("link")), Errno::PERM),
        (fs::rename(&file, &control), Errno::PERM),
        (fs::rename(&control, &file), Errno::PERM),
        (fs::remove_file(&control), Errno::PERM),
        (fs::write(&control, "data"), Errno::PERM),
        (fs::set_permissions(&control, fs::Permissions::from_mode(0o666)), Errno::PERM),
    ];
    for (index, (result, errno)) in attempts.into_iter().enumerate() {
        assert_eq!(Errno::from_io_error(&result.unwrap_err()), Some(errno), "attempt {index}");
    }
    assert_eq!(fs::read(&file).unwrap(), b"data");
    let _open = fs::File::open(&control).unwrap();
    fs::remove_dir(&directory).unwrap();
}

#[test]
fn control_file_works_on_a_read_only_mount() {
    let cluster = Cluster::with_options(1, "memory=128M,ro");
    let mut process = cluster.spawn(0);
    process.open_as(CONTROL_NAME, "r");
    process.run("info .scifs-control");
    assert_eq!(process.try_run("barrier .scifs-control alone 1"), value(1));
    process.run("pin .scifs-control");
}

#[test]
fn keys_work_while_an_unlinked_file_is_only_mapped() {
    let cluster = Cluster::new(2);
    let [mut waiter, mut notifier] = [0, 1].map(|node| start(&cluster, node));
    waiter.run("share file 16");
    waiter.run("close file");
    fs::remove_file(cluster.path(1, "file")).unwrap();
    assert_eq!(waiter.try_run("keyed_wait file 8 1"), EAGAIN);
    assert_eq!(waiter.try_run("claim file exclusive 1"), value(0));
    for notify in ["keyed_notify file 8 1", "notify file 8 1"] {
        waiter.run_until_blocked("keyed_wait file 8 0");
        wait_for_reply(&mut notifier, notify, &value(1));
        assert_eq!(waiter.recv(TIMEOUT), value(0));
    }
    notifier.run("close file");
    wait_for_reply(&mut notifier, "keyed_notify file 8 1", &ESTALE);
}

#[test]
fn invalid_requests_are_rejected() {
    let cluster = Cluster::new(2);
    let [mut process, mut remote] = [0, 1].map(|node| start(&cluster, node));
    let too_large = format!("claim file shared {}", 1_u64 << 62);
    for (command, expected) in [
        (too_large.as_str(), EINVAL),
        ("claim file unknown 1", EINVAL),
        ("claim file test 1 1", EINVAL),
        ("keyed_wait file 4 0", EINVAL),
        ("keyed_wait file 0 0 2", EINVAL),
        ("keyed_wait file 65536 0", EINVAL),
        ("keyed_notify file 2 1", EINVAL),
        ("key .scifs-control", ENOTTY),
        ("wait .scifs-control 0 0", ENOTTY),
        ("attach .scifs-control", ENOTTY),
        ("raw_ioctl file 0x4020F50A", ENOTTY),
        ("flock .scifs-control shared try", ENOLCK),
    ] {
        assert_eq!(process.try_run(command), expected, "{command}");
    }
    process.run(&format!("set_key file {}", remote.run("key file")));
    for command in ["keyed_wait file 0 0", "keyed_notify file 0 1", "claim file test 1"] {
        assert_eq!(process.try_run(command), EACCES, "{command} with another node's key");
    }
    process.open_as("file", "w");
    assert_eq!(process.try_run("key file"), EBADF);
}

#[test]
fn arriving_at_a_barrier_in_a_file_needs_write_access() {
    let cluster = Cluster::new(1);
    let mut process = start(&cluster, 0);
    assert_eq!(process.try_run("keyed_barrier file 0 1"), EACCES);
    process.run("key file write_key");
    assert_eq!(process.run("keyed_barrier file 0 1"), "1");
    assert_eq!(process.try_run("keyed_barrier file 0 0"), EINVAL);
    process.open_as("file", "r");
    assert_eq!(process.try_run("key file write_key"), EBADF);
}

#[test]
fn claims_conflict_only_with_claims_and_end_with_their_process() {
    let mut cluster = Cluster::new(2);
    let [mut holder, mut local, mut remote] = [0, 0, 1].map(|node| start(&cluster, node));
    holder.run("claim file exclusive 1");
    holder.run("claim file shared 2");
    assert_eq!(holder.try_run("claim file test 1"), value(0), "its own claim");
    holder.run("pin .scifs-control");
    holder.run("close file");
    cluster.add();
    for other in [&mut local, &mut remote] {
        assert_eq!([1, 2, 3].map(|number| other.run(&format!("claim file test {number}"))), ["1", "1", "0"]);
        assert_eq!(other.try_run("claim file shared 1"), EAGAIN);
        assert_eq!(other.try_run("claim file exclusive 2"), EAGAIN);
        other.run("claim file shared 2");
        assert_eq!(other.run("lock file posix get write 0 0"), "none 0 0");
    }
    remote.run("lock file posix try write 0 0");
    remote.run("flock file exclusive try");
    local.run("claim file exclusive 3");
    assert!(holder.kill());
    wait_for_reply(&mut local, "claim file test 1", &value(0));
    remote.run("claim file exclusive 1");
}

#[test]
fn lost_claims_fence_the_file_and_the_control_file_survives_a_rejoin() {
    let cluster = Cluster::new(3);
    let [mut survivor, mut holder] = [0, 2].map(|node| start(&cluster, node));
    survivor.run("claim file exclusive 1");
    holder.run("claim file exclusive 2");
    holder.run("share file 16");
    cluster.signal(2, Signal::STOP);
    cluster.expel_during(2, || {
        wait_for_reply(&mut survivor, "claim file test 2", &value(0));
    });
    cluster.signal(2, Signal::CONT);
    wait_for_reply(&mut holder, "pread file 0", &EIO);
    wait_for_reply(&mut holder, "claim file test 1", &value(1));
    assert_eq!(holder.try_run("keyed_wait file 0 1"), EIO);
    assert_eq!(holder.try_run("keyed_notify file 0 1"), value(0));
    assert_eq!(holder.try_run("pread file 0"), EIO);
    assert_eq!(holder.try_run("load file 0"), SIGBUS);
}

#[test]
fn syncing_fails_after_an_expulsion_has_discarded_lazy_stores() {
    let cluster = Cluster::with_options(3, "memory=128M,consistency=lazy");
    let [mut home, mut writer] = [0, 2].map(|node| start(&cluster, node));
    home.run("fill file 0 1 7");
    // Both copies stay in use, and the last store needs no fault.
    for process in [&mut writer, &mut home] {
        process.run("share file 16");
        process.run("load file 0");
        process.run("store file 0 1");
    }
    // Otherwise the home's diff could overwrite the writer's stores, and leave none to discard.
    home.run("fsync file");
    writer.run("store file 0 2");
    cluster.signal(2, Signal::STOP);
    writer.run("store file 0 3");
    cluster.expel(2);
    wait_for("the expulsion", || home.run("info file").contains("nodes=2").then_some(()));
    cluster.signal(2, Signal::CONT);
    wait_for("the rejoin", || home.run("info file").contains("nodes=3").then_some(()));
    for command in ["fsync file", "keyed_release file", "raw_ioctl file 0xF50D", "close file"] {
        assert_eq!(writer.try_run(command), EIO, "{command}");
    }
}

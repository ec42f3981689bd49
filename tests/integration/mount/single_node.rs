//! Basic file operations on a single-node cluster.

use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{Mode, OFlags, XattrFlags, setxattr};
use rustix::io::Errno;
use scifs_harness::{Cluster, wait_for};

use super::map::{Map, PAGE};

#[test]
fn file_can_be_created_written_read_and_removed() {
    let cluster = Cluster::new(1);
    let path = cluster.path(0, "file");
    fs::write(&path, b"one line\n").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"one line\n");
    assert_eq!(fs::metadata(&path).unwrap().len(), 9);
    let names: Vec<_> =
        fs::read_dir(cluster.path(0, "")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["file"]);
    fs::remove_file(&path).unwrap();
    assert!(!path.exists());
}

#[test]
fn a_lock_conflict_does_not_wait_for_a_statx_that_was_refused() {
    let cluster = Cluster::new(1);
    fs::write(cluster.path(0, "file"), b"data").unwrap();
    let [holder, rival] = [0, 0].map(|node| cluster.open(node, "file"));
    // This asks for the time of birth, for which the kernel sends STATX instead of GETATTR.
    holder.metadata().unwrap();
    holder.lock().unwrap();
    assert!(rival.try_lock().is_err());
    assert_eq!(cluster.counter(0, "scifs_waits_expired_total"), 0);
}

#[test]
fn expired_waits_end_in_errors_and_are_counted() {
    let cluster = Cluster::new(1);
    let expiries = || cluster.counter(0, "scifs_waits_expired_total");
    let path = cluster.path(0, "file");
    fs::write(&path, b"data").unwrap();
    let file = cluster.open(0, "file");
    assert_eq!(setxattr(&path, "user.scifs.consistency", b"lazy", XattrFlags::empty()), Err(Errno::BUSY));
    assert_eq!(expiries(), 1);
    drop(file);

    // This descriptor stands for a lookup whose open is late. The daemon does not know of it.
    let looked_up = rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
    fs::remove_file(&path).unwrap();
    assert_eq!(wait_for("the deletion", || rustix::fs::fstat(&looked_up).err()), Errno::STALE);
    assert!(expiries() > 1);
}

#[test]
fn mappings_are_coherent_with_read_and_write() {
    let cluster = Cluster::new(1);
    let file = cluster.open(0, "file");
    file.set_len(16 * PAGE as u64).unwrap();
    let memory = Map::new(&file, 16 * PAGE);
    memory.store(5000, b"stored");
    let mut bytes = [0; 6];
    file.read_exact_at(&mut bytes, 5000).unwrap();
    assert_eq!(&bytes, b"stored");
    file.write_all_at(b"written", 5000).unwrap();
    assert_eq!(memory.load(5000, 7), b"written");
    assert_eq!(memory.load(0, 3), [0; 3]);
}

/// The writeback of an earlier store must not overwrite an explicitly set mtime.
#[test]
fn mtime_set_after_a_store_is_preserved() {
    let cluster = Cluster::new(1);
    let file = cluster.open(0, "file");
    file.set_len(PAGE as u64).unwrap();
    let memory = Map::new(&file, PAGE);
    memory.store(0, b"stored");
    let mtime = UNIX_EPOCH + Duration::from_secs(1000);
    file.set_modified(mtime).unwrap();
    drop((memory, file));
    assert_eq!(fs::metadata(cluster.path(0, "file")).unwrap().modified().unwrap(), mtime);
}

#[test]
fn large_file_reads_back_correctly() {
    let cluster = Cluster::new(1);
    let mut file = cluster.open(0, "file");
    let bytes: Vec<u8> = (0..3_000_000_u32).map(|n| (n * 7 + n / 4096) as u8).collect();
    file.write_all(&bytes).unwrap();
    file.seek(SeekFrom::Start(0)).unwrap();
    let mut read = Vec::new();
    file.read_to_end(&mut read).unwrap();
    assert!(read == bytes);
}

#[test]
fn truncated_data_reads_as_zeros_after_extension() {
    let cluster = Cluster::new(1);
    let file = cluster.open(0, "file");
    file.write_all_at(&[7; 3 * PAGE], 0).unwrap();
    let memory = Map::new(&file, 3 * PAGE);
    memory.store(100, &[8; 100]);
    memory.store(2 * PAGE, &[8; 100]);
    file.set_len(150).unwrap();
    file.set_len(3 * PAGE as u64).unwrap();
    let mut bytes = vec![0; 3 * PAGE];
    file.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(bytes[..100], [7; 100]);
    assert_eq!(bytes[100..150], [8; 50]);
    assert!(bytes[150..].iter().all(|byte| *byte == 0));
    assert_eq!(memory.load(0, 3 * PAGE), bytes);
}

#[test]
fn an_unlinked_open_file_lives_until_its_last_close() {
    let cluster = Cluster::new(1);
    let file = cluster.open(0, "file");
    file.write_all_at(b"still here", 0).unwrap();
    fs::remove_file(cluster.path(0, "file")).unwrap();
    let mut bytes = [0; 10];
    file.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(&bytes, b"still here");
    assert_eq!(file.metadata().unwrap().nlink(), 0);
}

#[test]
fn directories_links_and_permissions_work() {
    let cluster = Cluster::new(1);
    let at = |name: &str| cluster.path(0, name);
    fs::create_dir_all(at("a/b")).unwrap();
    fs::write(at("a/b/file"), b"x").unwrap();
    fs::hard_link(at("a/b/file"), at("a/other")).unwrap();
    assert_eq!(fs::metadata(at("a/other")).unwrap().nlink(), 2);
    std::os::unix::fs::symlink("b/file", at("a/link")).unwrap();
    assert_eq!(fs::read(at("a/link")).unwrap(), b"x");
    fs::rename(at("a/other"), at("moved")).unwrap();
    assert_eq!(fs::read(at("moved")).unwrap(), b"x");
    fs::set_permissions(at("moved"), fs::Permissions::from_mode(0o640)).unwrap();
    assert_eq!(fs::metadata(at("moved")).unwrap().permissions().mode() & 0o7777, 0o640);
    assert_eq!(fs::remove_dir(at("a")).unwrap_err().raw_os_error(), Some(39));
    fs::remove_dir_all(at("a")).unwrap();
    assert!(!at("a").exists());
}

#[test]
fn appending_writes_at_the_end() {
    let cluster = Cluster::new(1);
    let path = cluster.path(0, "log");
    let mut file = fs::OpenOptions::new().append(true).create(true).open(&path).unwrap();
    for line in 0..20 {
        writeln!(file, "{line}").unwrap();
    }
    let expected: String = (0..20).map(|line| format!("{line}\n")).collect();
    assert_eq!(fs::read_to_string(&path).unwrap(), expected);
}

#[test]
fn hole_of_2_mib_frees_its_memory() {
    use rustix::fs::{FallocateFlags, fallocate};
    const HOLE: u64 = 2 << 20;
    let cluster = Cluster::new(1);
    let used = || cluster.status(0)["memory"]["segments_bytes"].as_u64().unwrap();
    std::fs::write(cluster.path(0, "file"), vec![1; 3 * HOLE as usize]).unwrap();
    let before = used();
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(cluster.open(0, "file"), flags, HOLE, HOLE).unwrap();
    scifs_harness::wait_for("the memory to be freed", || (used() <= before - HOLE).then_some(()));
}

#[test]
fn only_root_and_members_of_its_group_can_change_a_file_and_keep_its_setgid_bit() {
    const OUTSIDER: &[&str] = &["--reuid=65534", "--regid=65534", "--clear-groups"];
    const MEMBER: &[&str] = &["--reuid=65534", "--regid=65534", "--groups=4242"];
    let cluster = Cluster::with_options(1, "memory=64M,allow_other");
    let path = cluster.path(0, "f");
    for change in ["fallocate -l 8192 f", "truncate -s 1 f", "echo >>f", "echo 1<>f", "chgrp 65534 f"] {
        for (user, before, after) in [
            (OUTSIDER, 0o6666, 0o666),
            (OUTSIDER, 0o2666, 0o666),
            (MEMBER, 0o6666, 0o2666),
            (&[], 0o2666, 0o2666),
        ] {
            fs::write(&path, b"data").unwrap();
            std::os::unix::fs::chown(&path, Some(65534), Some(4242)).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(before)).unwrap();
            let mut command = Command::new("setpriv");
            command.args(user).args(["sh", "-c", change]).current_dir(cluster.mountpoint(0));
            assert!(command.status().unwrap().success(), "{command:?}");
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, after, "{command:?} on {before:o}");
        }
    }
}

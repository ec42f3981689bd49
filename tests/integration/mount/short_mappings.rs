//! A truncation must not report that it has extended a file while another node's kernel has the old size. That
//! kernel would drop a store beyond the old end.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::thread;

use rustix::fs::{AtFlags, StatxFlags, ftruncate, statx};
use rustix::io::Errno;
use scifs_harness::{Cluster, wait_for};

use super::caches::open_to_append;
use super::map::{Map, PAGE};
use super::process::Spawn;

const OLD_END: usize = PAGE + 200;
const NEW_END: usize = PAGE + 300;
/// A stalled machine can let the withheld page go before the truncation begins.
const ATTEMPTS_MAX: usize = 5;

/// The file on two nodes, just after node 0 has tried to extend it from `OLD_END` to `NEW_END`.
struct Extension<'a> {
    cluster: &'a Cluster,
    result: Result<(), Errno>,
    /// The descriptor on node 0.
    file: &'a File,
    /// The mapping on node 1.
    remote_map: &'a Map,
}

/// Runs `check` after an extension during which the kernel of node 1 cannot take the new size.
///
/// That kernel is dropping all pages after a truncation of its own, and waits for one that a fault has locked.
/// The fault waits for node 0, which withholds the page for some seconds. Without the failpoint, the kernel of
/// node 0 withholds it until its truncation returns.
fn check_blocked_extension(check: impl Fn(Extension<'_>)) {
    for _ in 0..ATTEMPTS_MAX {
        let cluster = Cluster::in_environment(2, "memory=128M", &[("SCIFS_WITHHELD", "invalidate:40")]);
        let file = cluster.open(0, "file");
        file.set_len(PAGE as u64).unwrap();
        let remote_file = cluster.open(1, "file");
        let [map, remote_map] = [&file, &remote_file].map(|file| Map::new(file, 2 * PAGE));
        let mut reader = cluster.spawn(1);
        reader.open("file");
        reader.run("map file 1");

        map.store(0, b"dirty");
        reader.send("load file 0");
        let log = cluster.sandbox().path("n1.log");
        let is_withheld = || fs::read_to_string(&log).unwrap().contains("failed to invalidate");
        wait_for("node 0 to withhold the page", || is_withheld().then_some(()));

        let result = thread::scope(|scope| {
            scope.spawn(|| remote_file.set_len(OLD_END as u64).unwrap());
            wait_for("node 1 to apply its truncation", || is_truncated(&remote_file).then_some(()));
            // Unlike `set_len`, this does not repeat the call after EINTR.
            let result = ftruncate(&file, NEW_END as u64);
            check(Extension { cluster: &cluster, result, file: &file, remote_map: &remote_map });
            result
        });
        if result.is_err() {
            assert!(cluster.counter(1, "scifs_waits_expired_total") > 0);
            return;
        }
    }
    panic!("no extension has met a blocked kernel");
}

/// Returns whether the kernel has applied the reply to the truncation to `OLD_END`. That reply marks `ctime`.
fn is_truncated(file: &File) -> bool {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let inode = statx(file, "", flags, StatxFlags::BASIC_STATS).unwrap();
    inode.stx_size == OLD_END as u64 && inode.stx_ctime.tv_nsec == 999_999_999
}

#[test]
fn store_beyond_the_old_end_survives_once_an_extension_has_succeeded() {
    check_blocked_extension(|Extension { result, file, remote_map, .. }| {
        if let Err(errno) = result {
            assert_eq!(errno, Errno::INTR);
            file.set_len(NEW_END as u64).unwrap();
        }
        remote_map.store(OLD_END, b"kept");
        let mut found = [0; 4];
        file.read_exact_at(&mut found, OLD_END as u64).unwrap();
        assert_eq!(&found, b"kept");
    });
}

#[test]
fn repeating_an_interrupted_extension_cuts_off_no_append() {
    check_blocked_extension(|Extension { cluster, result, file, .. }| {
        let path = cluster.path(0, "file");
        open_to_append(&path).write_all(b"appended").unwrap();
        if result == Err(Errno::INTR) {
            assert_eq!(ftruncate(file, NEW_END as u64), Err(Errno::IO));
        }
        assert_eq!(&fs::read(&path).unwrap()[NEW_END..], b"appended");
        // The caller has been told, so a further call is a new truncation.
        file.set_len(NEW_END as u64).unwrap();
    });
}

//! The size, the mode, the link count and the last page in the kernel's inode stay right, in whichever order
//! the kernel applies or ignores the daemon's replies.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt, chown};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::SystemTime;

use rustix::fs::{Access, AtFlags, StatxFlags, accessat, statx};
use rustix::io::Errno;
use rustix::process::Uid;
use rustix::thread::set_thread_uid;
use scifs_harness::{Daemon, Sandbox, wait_for};
use scios::sample_size;

use super::caches::{NOBODY, chmod, open_to_append, under_load};
use super::map::{Map, PAGE};

/// A user who owns neither the files nor a daemon.
const STRANGER: u32 = 65_533;

/// Lets `nobody` mount with `allow_other` in a new mount namespace, and runs the daemon as that user. `$0` is
/// an empty directory. The copies of other tests' mounts must go, or they would keep their daemons alive.
const RUN_AS_NOBODY: &str = r#"
    umount --all --lazy --no-canonicalize --types fuse.scifs
    set -e
    mount -t tmpfs tmpfs "$0"
    cd "$0"
    mknod -m 666 fuse c 10 229
    mkdir etc
    echo user_allow_other > etc/fuse.conf
    touch scifs
    mount --bind fuse /dev/fuse
    mount -t overlay -o "lowerdir=$0/etc:/etc" overlay /etc
    mount --bind "$1" scifs
    mountpoint -q /sys/fs/fuse/connections || mount -t fusectl fusectl /sys/fs/fuse/connections
    shift
    export HOME="$0" SCIFS_FORCE_WRITEBACK_BARRIER=1
    exec setpriv --reuid=65534 --regid=65534 --clear-groups "$0/scifs" "$@"
"#;

/// The user of the daemons. Only root can open an inode by its handle, without a name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RunAs {
    Root,
    /// These daemons also use the writeback barrier on every kernel.
    Nobody,
}

/// Two nodes. The tests examine the kernel's inodes on the local one.
struct Pair {
    remote: Daemon,
    local: Daemon,
    _sandbox: Sandbox,
}

impl Pair {
    fn new(user: RunAs) -> Self {
        let sandbox = Sandbox::new("inodes");
        let mut wrapper = Vec::new();
        if user == RunAs::Nobody {
            for directory in ["run", "remote", "local"] {
                chown(sandbox.mkdir(directory), Some(NOBODY), Some(NOBODY)).unwrap();
            }
            wrapper.extend(["unshare", "--mount", "sh", "-c", RUN_AS_NOBODY].map(String::from));
            wrapper.push(sandbox.mkdir("home"));
        }
        let mount = |name, join: &str| {
            let options =
                format!("listen=127.0.0.1:0,failure_timeout_ms=10000,memory=128M,allow_other{join}");
            let mut daemon = Daemon::mount(&sandbox, name, &options, &wrapper).unwrap();
            daemon.wait_until_ready().unwrap();
            daemon
        };
        let remote = mount("remote", "");
        let local = mount("local", &format!(",join={}", remote.address));
        let pair = Self { remote, local, _sandbox: sandbox };
        chmod(&pair.remote(""), 0o755);
        pair
    }

    fn remote(&self, name: &str) -> PathBuf {
        path_on(&self.remote, name)
    }

    fn local(&self, name: &str) -> PathBuf {
        path_on(&self.local, name)
    }

    /// Creates a file of one page on the remote node, and opens it on the local one.
    fn create(&self, name: &str) -> File {
        fs::write(self.remote(name), [1; PAGE]).unwrap();
        File::options().read(true).write(true).open(self.local(name)).unwrap()
    }
}

/// Returns a path that leads into the mount namespace of a daemon.
fn path_on(daemon: &Daemon, name: &str) -> PathBuf {
    format!("/proc/{}/root{}/{name}", daemon.pid(), daemon.mountpoint().display()).into()
}

/// A reply that changes `i_size` makes the kernel zero the rest of the last page, which may already have the
/// next append. A store to that page would make the zeros permanent.
fn assert_appends_survive(bystander: fn(&File)) {
    const RECORD: [u8; 100] = [1; 100];
    let records: usize = sample_size(1000, 20_000);
    let pair = Pair::new(RunAs::Root);
    for (name, appender) in [("remote-log", &pair.remote), ("local-log", &pair.local)] {
        let file = pair.create(name);
        let mut log = open_to_append(&path_on(appender, name));
        let mark_last_byte = || {
            let size = file.metadata().unwrap().len() as usize;
            let mapping = Map::new(&file, size);
            assert!(mapping.try_store(size - 1, &[2]), "SIGBUS below the size {size}");
        };
        under_load(&[&mark_last_byte, &|| bystander(&file), &|| bystander(&file)], || {
            for _ in 0..records {
                log.write_all(&RECORD).unwrap();
                log.sync_all().unwrap();
            }
        });
        let data = fs::read(pair.remote(name)).unwrap();
        assert_eq!(data.len(), PAGE + records * RECORD.len());
        assert_eq!(data.iter().position(|byte| *byte == 0), None, "{name} has zeros");
    }
}

#[test]
fn stat_beside_a_mapped_store_erases_no_append() {
    assert_appends_survive(|file| assert!(file.metadata().unwrap().is_file()));
}

#[test]
fn utime_beside_a_mapped_store_erases_no_append() {
    assert_appends_survive(|file| file.set_modified(SystemTime::now()).unwrap());
}

#[test]
fn link_succeeds_after_an_unlink_that_raced_with_stat() {
    let pair = Pair::new(RunAs::Root);
    let file = pair.create("file");
    // The kernel subtracts one after an UNLINK, even from a count that a GETATTR has already lowered.
    let stat = || assert_ne!(file.metadata().unwrap().nlink(), 0);
    under_load(&[&stat, &stat], || {
        for _ in 0..sample_size(1500, 30_000) {
            fs::hard_link(pair.local("file"), pair.local("link")).unwrap();
            fs::remove_file(pair.local("link")).unwrap();
        }
    });
}

/// Opens and closes `name` to other users from the remote node, while local threads check their access. The
/// kernel ignores the reply to one thread's GETATTR if it has applied an older one meanwhile.
fn assert_chmods_take_effect(pair: &Pair, name: &str, chmods: u64) {
    let root = File::open(pair.local("")).unwrap();
    chmod(&pair.remote(name), 0o755);
    // This counts the starts and the returns of the chmods, so it is odd while one is running.
    let phase = AtomicU64::new(0);
    let check = || {
        set_thread_uid(Uid::from_raw(STRANGER)).unwrap();
        for _ in 0..3 {
            let before = phase.load(Ordering::SeqCst);
            let found = accessat(&root, name, Access::READ_OK, AtFlags::empty());
            if before.is_multiple_of(2) && before == phase.load(Ordering::SeqCst) {
                let expected = if before.is_multiple_of(4) { Ok(()) } else { Err(Errno::ACCESS) };
                assert_eq!(found, expected, "after {} chmods of {name}", before / 2);
            }
        }
    };
    under_load(&[&check, &check, &check, &check, &check], || {
        for number in 0..chmods {
            phase.fetch_add(1, Ordering::SeqCst);
            chmod(&pair.remote(name), if number.is_multiple_of(2) { 0o700 } else { 0o755 });
            phase.fetch_add(1, Ordering::SeqCst);
            thread::scope(|scope| scope.spawn(check).join().unwrap());
        }
    });
}

fn assert_directory_chmods_take_effect(user: RunAs) {
    let pair = Pair::new(user);
    fs::create_dir(pair.remote("directory")).unwrap();
    assert_chmods_take_effect(&pair, "directory", sample_size(1500, 30_000));
}

#[test]
fn remote_chmod_of_a_busy_directory_takes_effect_at_once() {
    assert_directory_chmods_take_effect(RunAs::Root);
}

#[test]
fn remote_chmod_of_a_busy_directory_takes_effect_at_once_with_an_unprivileged_daemon() {
    assert_directory_chmods_take_effect(RunAs::Nobody);
}

/// lseek(2) uses `i_size`, and the kernel ignores the size that it has asked for if a page is invalidated
/// meanwhile. That happens whenever the remote reader takes the page from the local writers.
fn assert_seeks_follow_shrinks(pair: &Pair, name: &str, mut file: &File) {
    let remote = File::options().read(true).write(true).open(pair.remote(name)).unwrap();
    let writer = file.try_clone().unwrap();
    let write = || writer.write_all_at(b"data", 0).unwrap();
    let mapping = Map::new(file, PAGE);
    let store = || assert!(mapping.try_store(0, b"data"));
    let read = || remote.read_exact_at(&mut [0], 0).unwrap();
    under_load(&[&write, &store, &read], || {
        for size in [20_000, 10_000].repeat(sample_size(300, 10_000)) {
            remote.set_len(size).unwrap();
            assert_eq!(file.seek(SeekFrom::End(0)).unwrap(), size);
        }
    });
}

#[test]
fn seek_to_the_end_follows_a_remote_shrink_beside_a_writer() {
    let pair = Pair::new(RunAs::Root);
    assert_seeks_follow_shrinks(&pair, "file", &pair.create("file"));
}

#[test]
fn seek_to_the_end_follows_a_remote_shrink_beside_a_writer_with_an_unprivileged_daemon() {
    let pair = Pair::new(RunAs::Nobody);
    assert_seeks_follow_shrinks(&pair, "file", &pair.create("file"));
}

/// What a user puts into the dentry cache, under a name by which the daemon might open another file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Decoy {
    Absent,
    File,
}

impl Decoy {
    /// Creates the decoy for `victim`, gives the local node the chance to cache it, and returns its path.
    fn plant(self, pair: &Pair, victim: &File) -> PathBuf {
        let name = format!(".scifs-barrier-{}", victim.metadata().unwrap().ino());
        let control = format!("control{name}");
        if self == Self::File {
            for name in [&name, &control] {
                fs::write(pair.remote(name), b"decoy").unwrap();
            }
        }
        let look_up = |name| assert_eq!(pair.local(name).try_exists().unwrap(), self == Self::File);
        // The daemon may refuse to have the decoy cached, so an ordinary name shows when it would be.
        wait_for("the node to cache", || {
            look_up(&name);
            look_up(&control);
            let before = pair.local.cache_misses();
            look_up(&control);
            (pair.local.cache_misses() == before).then_some(())
        });
        look_up(&name);
        pair.local(&name)
    }
}

#[test]
fn decoy_name_keeps_no_mode_or_size_from_the_kernel() {
    for user in [RunAs::Root, RunAs::Nobody] {
        let pair = Pair::new(user);
        for (name, decoy) in [("first", Decoy::Absent), ("second", Decoy::File)] {
            let file = pair.create(name);
            let path = decoy.plant(&pair, &file);
            let keep_cached = || assert_eq!(path.try_exists().unwrap(), decoy == Decoy::File);
            under_load(&[&keep_cached, &|| file.write_all_at(b"data", 0).unwrap()], || {
                assert_chmods_take_effect(&pair, name, sample_size(50, 1000));
                assert_seeks_follow_shrinks(&pair, name, &file);
            });
        }
    }
}

#[test]
fn decoy_file_does_not_keep_the_daemon_busy() {
    for user in [RunAs::Root, RunAs::Nobody] {
        let pair = Pair::new(user);
        let file = pair.create("file");
        Decoy::File.plant(&pair, &file);
        let before = pair.local.metadata_requests();
        open_to_append(&pair.remote("file")).set_len(0).unwrap();
        chmod(&pair.remote("file"), 0o604);
        let found = file.metadata().unwrap();
        assert_eq!((found.len(), found.mode() & 0o777), (0, 0o604));
        // A daemon that takes the decoy for the file keeps refreshing it, on a thread that other users need.
        let requests = pair.local.metadata_requests() - before;
        assert!(requests < 100, "one fstat(2) has caused {requests} requests");
    }
}

#[test]
fn decoy_lookup_does_not_fail_the_writeback_barrier() {
    let pair = Pair::new(RunAs::Nobody);
    let file = pair.create("file");
    Decoy::Absent.plant(&pair, &file);
    let mapping = Map::new(&file, PAGE);
    assert!(mapping.try_store(0, &[2]));
    assert_eq!(fs::read(pair.remote("file")).unwrap()[0], 2);
}

#[test]
fn writeback_barrier_does_not_open_a_decoy_file() {
    let pair = Pair::new(RunAs::Nobody);
    let file = pair.create("file");
    let decoy = Decoy::File.plant(&pair, &file);
    let mapping = Map::new(&file, PAGE);
    assert!(mapping.try_store(0, &[2]));
    // A barrier on the wrong inode loses stores only on old kernels, so this inspects the descriptors.
    let unwanted = fs::metadata(&decoy).unwrap();
    for descriptor in fs::read_dir(format!("/proc/{}/fd", pair.local.pid())).unwrap() {
        if let Ok(found) = fs::metadata(descriptor.unwrap().path()) {
            assert_ne!((found.dev(), found.ino()), (unwanted.dev(), unwanted.ino()));
        }
    }
    assert_eq!(fs::read(pair.remote("file")).unwrap()[0], 2);
    assert_eq!(fs::read(&decoy).unwrap(), b"decoy");
}

/// The daemon waits for this mark while chown(2) holds the inode's lock. An extension changes the inode while
/// its SETATTR is under way, and the kernel then takes only some of the attributes from the reply.
#[test]
fn kernel_keeps_the_mark_of_a_reply_that_extends_the_file() {
    let pair = Pair::new(RunAs::Root);
    let file = pair.create("file");
    for pages in 2..5 {
        file.metadata().unwrap();
        file.set_len(pages * PAGE as u64).unwrap();
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let inode = statx(&file, "", flags, StatxFlags::BASIC_STATS).unwrap();
        assert_eq!(inode.stx_ctime.tv_nsec, 999_999_999);
        assert_ne!(file.metadata().unwrap().ctime_nsec(), 999_999_999);
    }
}

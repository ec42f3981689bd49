//! Tests the FUSE session against the real kernel, with a one-file file system whose locks always block.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, Generation, INodeNo, IoctlFlags, KernelConfig,
    LockOwner, LockType, OpenFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl,
    Request, RequestId,
};
use rustix::process::{Pid, Signal, kill_process};
use scifs::fuse::{KernelMountOptions, Session, negotiate};

/// Exceeds the startup time of a process on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const TTL: Duration = Duration::from_secs(60);

const FILE: INodeNo = INodeNo(2);
const CONTENT: &[u8] = b"one page, or less\n";

/// An ioctl that reverses eight bytes.
const REVERSE: u32 = nix::request_code_readwrite!(0xF5, 0, 8) as u32;
/// An ioctl that blocks until it is interrupted.
const WAIT: u32 = nix::request_code_none!(0xF5, 1) as u32;

type FailRequest = Box<dyn FnOnce(Errno) + Send>;

/// Requests that stay pending until the kernel interrupts them.
#[derive(Default)]
struct Blocked {
    waiting: Mutex<HashMap<u64, FailRequest>>,
    interrupts: Mutex<u32>,
    changed: Condvar,
}

struct TestFs(Arc<Blocked>);

fn attr(ino: INodeNo) -> FileAttr {
    let (kind, size) =
        if ino == FILE { (FileType::RegularFile, CONTENT.len() as u64) } else { (FileType::Directory, 0) };
    FileAttr {
        ino,
        kind,
        size,
        blocks: 1,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        perm: 0o755,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

impl Filesystem for TestFs {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        negotiate(config)
    }

    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if name == "file" {
            reply.entry(&TTL, &attr(FILE), Generation(0))
        } else {
            reply.error(Errno::ENOENT)
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &attr(ino));
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        _size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        reply.data(CONTENT.get(offset as usize..).unwrap_or_default());
    }

    fn readdir(&self, _: &Request, _: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        if offset == 0 {
            assert!(!reply.add(FILE, 1, FileType::RegularFile, "file"));
        }
        reply.ok();
    }

    fn flock(
        &self,
        req: &Request,
        _: INodeNo,
        _: FileHandle,
        _: LockOwner,
        _: LockType,
        _pid: u32,
        _wait: bool,
        reply: ReplyEmpty,
    ) {
        self.0.insert(req, Box::new(|errno| reply.error(errno)));
    }

    fn ioctl(
        &self,
        req: &Request,
        _: INodeNo,
        _: FileHandle,
        flags: IoctlFlags,
        command: u32,
        input: &[u8],
        out_size: u32,
        reply: ReplyIoctl,
    ) {
        match command {
            REVERSE => {
                let mut output: Vec<_> = input.iter().rev().copied().collect();
                output[0] = u8::from(flags.contains(IoctlFlags::FUSE_IOCTL_DIR));
                assert_eq!(out_size as usize, output.len());
                reply.ioctl(42, &output);
            }
            WAIT => self.0.insert(req, Box::new(|errno| reply.error(errno))),
            _ => reply.error(Errno::ENOTTY),
        }
    }

    fn interrupt(&self, _: &Request, id: RequestId) -> Result<(), Errno> {
        // The interrupt may overtake its request; EAGAIN has it delivered again.
        let fail = self.0.waiting.lock().unwrap().remove(&id.0).ok_or(Errno::EAGAIN)?;
        // Count before replying, so that the count is final when the process exits.
        *self.0.interrupts.lock().unwrap() += 1;
        fail(Errno::EINTR);
        Ok(())
    }
}

/// A mount on a temporary directory. Dropping it unmounts and removes the directory.
struct Mounted {
    directory: PathBuf,
    session: Option<Session>,
    blocked: Arc<Blocked>,
}

impl Mounted {
    fn new() -> Self {
        // Removed with rmdir instead of recursively, which also proves that the mount is gone.
        let directory = tempfile::tempdir().unwrap().keep();
        let options = KernelMountOptions {
            source: "scifs".into(),
            read_only: false,
            nosuid: true,
            nodev: true,
            noexec: false,
            noatime: false,
            allow_other: false,
            default_permissions: true,
        };
        let blocked = Arc::default();
        let session =
            Session::mount(&directory, &options, 2, TestFs(Arc::clone(&blocked)), |_| Ok(())).unwrap();
        Self { directory, session: Some(session), blocked }
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        drop(self.session.take());
        std::fs::remove_dir(&self.directory).unwrap();
    }
}

#[test]
fn kernel_readahead_is_disabled() {
    let mounted = Mounted::new();
    let minor = rustix::fs::minor(std::fs::metadata(&mounted.directory).unwrap().dev());
    assert_eq!(std::fs::read_to_string(format!("/sys/class/bdi/0:{minor}/read_ahead_kb")).unwrap(), "0\n");
}

#[test]
fn mount_serves_entries_and_data_until_unmounted() {
    let mounted = Mounted::new();
    let names: Vec<_> =
        std::fs::read_dir(&mounted.directory).unwrap().map(|e| e.unwrap().file_name()).collect();
    assert_eq!(names, ["file"]);
    assert_eq!(std::fs::read(mounted.directory.join("file")).unwrap(), CONTENT);
    assert!(std::fs::read(mounted.directory.join("none")).is_err());
    let directory = mounted.directory.clone();
    drop(mounted);
    assert!(!directory.exists());
}

#[test]
fn process_blocked_on_a_lock_can_be_interrupted_and_killed() {
    let mounted = Mounted::new();
    for (round, signal) in [(1, Signal::TERM), (2, Signal::KILL)] {
        let mut command = Command::new("flock");
        command.arg(mounted.directory.join("file")).arg("true");
        mounted.blocked.assert_interruptible(command, signal, round);
    }
}

#[test]
fn ioctl_transfers_data_and_a_result_on_files_and_directories() {
    let mounted = Mounted::new();
    let script =
        &format!("data = bytearray(b'abcdefgh'); print(fcntl.ioctl(file, {REVERSE}, data), data.decode())");
    let run = |name: &str, script: &str| {
        let output = python(&mounted.directory.join(name), script).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(run("file", script), "42 \0gfedcba\n");
    assert_eq!(run("", script), "42 \x01gfedcba\n");
    let unknown = "
try: fcntl.ioctl(file, 0xF577)
except OSError as error: print(error.errno)";
    assert_eq!(run("file", unknown), "25\n");
}

#[test]
fn process_blocked_in_an_ioctl_can_be_interrupted_and_killed() {
    let mounted = Mounted::new();
    for (round, signal) in [(1, Signal::TERM), (2, Signal::KILL)] {
        let command = python(&mounted.directory.join("file"), &format!("fcntl.ioctl(file, {WAIT})"));
        mounted.blocked.assert_interruptible(command, signal, round);
    }
}

fn python(path: &Path, code: &str) -> Command {
    let mut command = Command::new("python3");
    let open = format!("import fcntl, os\nfile = os.open({path:?}, os.O_RDONLY)\n");
    command.arg("-c").arg(open + code);
    command
}

impl Blocked {
    fn insert(&self, req: &Request, fail: FailRequest) {
        self.waiting.lock().unwrap().insert(req.request_id().0, fail);
        self.changed.notify_all();
    }

    /// Runs `command`, signals it once it has blocked, and checks that it exits through an interrupt.
    fn assert_interruptible(&self, mut command: Command, signal: Signal, interrupts: u32) {
        let mut child = command.stdin(Stdio::null()).spawn().unwrap();
        let waiting = self.waiting.lock().unwrap();
        let (waiting, _) = self.changed.wait_timeout_while(waiting, TIMEOUT, |list| list.is_empty()).unwrap();
        assert_eq!(waiting.len(), 1, "the request never arrived");
        drop(waiting);
        kill_process(Pid::from_child(&child), signal).unwrap();
        assert!(!child.wait().unwrap().success());
        assert_eq!(*self.interrupts.lock().unwrap(), interrupts);
    }
}

//! Holds a rank's standard output in memory until a checkpoint takes it.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{MemfdFlags, memfd_create};

const CHUNK_BYTES: usize = 64 << 10;
const TAIL_BYTES: usize = 8 << 10;

pub(super) struct HeldOutput(Arc<Shared>);

struct Shared {
    /// The rank does not get the file itself, which `> /dev/stdout` would truncate.
    pipe: PipeReader,
    /// Becomes the error after which the file is incomplete.
    file: Mutex<Result<File, io::ErrorKind>>,
}

impl HeldOutput {
    /// Also returns the rank's end of the pipe.
    pub(super) fn new() -> io::Result<(Self, PipeWriter)> {
        let (pipe, writer) = io::pipe()?;
        rustix::io::ioctl_fionbio(&pipe, true)?;
        let file = File::from(memfd_create("scifs-output", MemfdFlags::CLOEXEC)?);
        let shared = Arc::new(Shared { pipe, file: Mutex::new(Ok(file)) });
        thread::spawn({
            let shared = Arc::clone(&shared);
            move || {
                while shared.drain() {
                    // After a signal, the loop merely finds the pipe empty.
                    let _ = poll(&mut [PollFd::new(&shared.pipe, PollFlags::IN)], None);
                }
            }
        });
        Ok((Self(shared), writer))
    }

    /// Returns the path of a file with all output so far. The writers must be paused.
    pub(super) fn collect(&self) -> io::Result<PathBuf> {
        self.0.drain();
        let descriptor = self.0.file.lock().as_ref().map_err(|kind| *kind)?.as_raw_fd();
        Ok(format!("/proc/{}/fd/{descriptor}", std::process::id()).into())
    }

    /// Returns the end of the output, for a message, unless there is none.
    pub(super) fn tail(&self) -> Option<String> {
        self.0.drain();
        let file = self.0.file.lock();
        let file = file.as_ref().ok()?;
        let mut bytes = [0; TAIL_BYTES];
        let start = file.metadata().ok()?.len().saturating_sub(TAIL_BYTES as u64);
        let length = file.read_at(&mut bytes, start).ok()?;
        (length > 0).then(|| String::from_utf8_lossy(&bytes[..length]).trim_end().into())
    }

    /// Forgets the output that was collected. The writers must still be paused.
    pub(super) fn clear(&self) -> io::Result<()> {
        let mut file = self.0.file.lock();
        let file = file.as_mut().map_err(|kind| *kind)?;
        file.set_len(0)?;
        file.rewind()
    }
}

impl Shared {
    /// Empties the pipe, and returns whether it still has writers.
    fn drain(&self) -> bool {
        let mut file = self.file.lock();
        let mut chunk = [0; CHUNK_BYTES];
        loop {
            let length = match (&self.pipe).read(&mut chunk) {
                Ok(0) => return false,
                Ok(length) => length,
                Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
            };
            if let Ok(open) = &mut *file
                && let Err(error) = open.write_all(&chunk[..length])
            {
                *file = Err(error.kind());
            }
        }
    }
}

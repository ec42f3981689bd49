//! The hub's side of the [roster](scifs_channel::roster).

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crossbeam_channel::bounded;
use nix::fcntl::{FcntlArg, fcntl};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use scifs_channel::roster::{BELL_FILE, Presence, ROSTER_FILE, Roster};

/// An evacuation that takes longer is reported.
const EVACUATION_TIME_USUAL: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) enum Evacuation {
    Slow,
    Ended(io::Result<()>),
}

#[derive(Debug)]
pub(super) struct Attendance {
    roster: Roster,
    bell: File,
    bell_path: PathBuf,
}

impl Attendance {
    pub(super) fn create(runtime: &Path, ranks: u32) -> io::Result<Self> {
        let mut options = File::options();
        options.read(true).write(true).create_new(true).mode(0o600);
        let mut file = options.open(runtime.join(ROSTER_FILE))?;
        // No later change can then fail for lack of space.
        file.write_all(&vec![Presence::Present as u8; ranks as usize])?;
        let bell_path = runtime.join(BELL_FILE);
        mknodat(CWD, &bell_path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
        Ok(Self { roster: Roster(file), bell: open_bell(&bell_path)?, bell_path })
    }

    pub(super) fn are_hosts_dispensable(&self) -> bool {
        self.roster.are_hosts_dispensable()
    }

    pub(super) fn presence(&self, rank: u32) -> Presence {
        self.roster.presence(rank as usize)
    }

    pub(super) fn set_presence(&self, rank: u32, presence: Presence) -> io::Result<()> {
        self.roster.set_presence(rank as usize, presence)?;
        // This happens at most twice for each rank, so the FIFO never fills.
        if presence.is_given_up() { (&self.bell).write_all(&[0]) } else { Ok(()) }
    }

    /// Waits on other threads until nothing runs on a rank that is leaving.
    pub(super) fn await_evacuation(&self, rank: u32, report: impl Fn(Evacuation) + Send + 'static) {
        let bell = open_bell(&self.bell_path);
        let lock = libc::flock {
            l_type: libc::F_WRLCK as i16,
            l_whence: libc::SEEK_SET as i16,
            l_start: rank.into(),
            l_len: 1,
            l_pid: 0,
        };
        let wait = move |bell: File| loop {
            match fcntl(&bell, FcntlArg::F_OFD_SETLKW(&lock)) {
                Err(nix::Error::EINTR) => {}
                result => return Ok(result.map(drop)?),
            }
        };
        let (sender, ended) = bounded(1);
        thread::spawn(move || sender.send(bell.and_then(wait)));
        thread::spawn(move || {
            let result = ended.recv_timeout(EVACUATION_TIME_USUAL).or_else(|_| {
                report(Evacuation::Slow);
                ended.recv()
            });
            report(Evacuation::Ended(result.unwrap_or_else(|error| Err(io::Error::other(error)))));
        });
    }
}

/// One description for both directions never blocks an open, and never causes SIGPIPE.
fn open_bell(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}

//! Cleans up after an owner that cannot, because it has been killed or hangs.
//!
//! The janitor is a shell that waits for the end of its standard input, a pipe that the kernel closes when the
//! owner dies. It finds the foreground daemons through their PID files.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

/// Takes the sandbox's directory, and its lifetime in seconds or 0.
const SCRIPT: &str = r#"
timeout --foreground "$2" cat
status=$?
kill -KILL $(cat "$1"/run/*.pid)
findmnt --raw --noheadings --output TARGET | grep -F "$1/" | sort -r | while read -r mountpoint; do
    umount --no-canonicalize --force --lazy "$mountpoint" || fusermount3 -uz "$mountpoint"
done
# After a timeout the owner is still alive. It prints the logs and then deletes them.
[ $status = 124 ] || rm -rf --one-file-system "$1"
"#;

/// A waiting janitor. Dropping it ends the wait without cleaning up.
#[derive(Debug)]
pub(crate) struct Janitor {
    shell: Child,
    expiry: Option<Instant>,
}

impl Janitor {
    /// Starts a janitor. After `lifetime` it kills the daemons, which unblocks an owner that hangs on a mount.
    pub(crate) fn start(dir: &Path, lifetime: Option<Duration>) -> io::Result<Self> {
        let seconds = lifetime.map_or(0, |lifetime| lifetime.as_secs());
        let expiry = lifetime.map(|lifetime| Instant::now() + lifetime);
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT, "janitor"]).arg(dir).arg(seconds.to_string());
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // Its own process group shields it from Ctrl-C, and from a test runner that kills the test's group.
        Ok(Self { shell: shell.current_dir("/").process_group(0).spawn()?, expiry })
    }

    /// Returns whether the lifetime has ended.
    pub(crate) fn has_expired(&self) -> bool {
        self.expiry.is_some_and(|expiry| Instant::now() >= expiry)
    }
}

impl Drop for Janitor {
    fn drop(&mut self) {
        // The ID cannot have been reused, because the leader has not been reaped.
        let _ = kill_process_group(Pid::from_child(&self.shell), Signal::KILL);
        let _ = self.shell.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;
    use crate::wait_for;

    /// Starts a stand-in for a daemon.
    fn sleeper(dir: &Path) -> Child {
        let child = Command::new("sleep").arg("100").spawn().unwrap();
        std::fs::create_dir(dir.join("run")).unwrap();
        std::fs::write(dir.join("run/n1.pid"), format!("{}\n", child.id())).unwrap();
        child
    }

    #[test]
    fn closing_the_pipe_kills_the_daemons_and_deletes_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let mut sleeper = sleeper(dir.path());
        let mut janitor = Janitor::start(dir.path(), None).unwrap();
        drop(janitor.shell.stdin.take());
        assert_eq!(sleeper.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
        wait_for("the deletion", || (!dir.path().exists()).then_some(()));
    }

    #[test]
    fn the_end_of_the_lifetime_kills_the_daemons() {
        let dir = tempfile::tempdir().unwrap();
        let mut sleeper = sleeper(dir.path());
        let janitor = Janitor::start(dir.path(), Some(Duration::from_secs(1))).unwrap();
        assert_eq!(sleeper.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
        assert!(janitor.has_expired());
        assert!(dir.path().exists());
    }
}

//! Locates external programs and spawns companion processes.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

/// The running executable. This path remains valid after the file is deleted or replaced.
pub const SELF_EXE: &str = "/proc/self/exe";

const STANDARD_DIRS: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// Finds an executable, falling back to the bare name so that spawning it reports the error.
///
/// The standard directories are searched before `PATH`, which mount(8) resets and systemd keeps short.
pub fn find(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let in_path = || std::env::split_paths(&path).map(|dir| dir.join(name)).find(|it| is_executable(it));
    find_standard(name).or_else(in_path).unwrap_or_else(|| name.into())
}

/// Finds an executable in the standard directories.
pub fn find_standard(name: &str) -> Option<PathBuf> {
    STANDARD_DIRS.iter().map(|dir| Path::new(dir).join(name)).find(|program| is_executable(program))
}

/// Spawns this executable as a process that outlives the daemon.
///
/// Returns a `SOCK_SEQPACKET` socket connected to the child's standard input, and the child.
pub fn start_companion(arguments: &[OsString]) -> io::Result<(OwnedFd, Child)> {
    let (parent_end, child_end) =
        socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    // The child's process name becomes `exe`, so `pkill -9 scifs` does not match it.
    let child = Command::new(SELF_EXE)
        .args(arguments)
        .current_dir("/")
        // Shield it from signals sent to the daemon's process group, such as Ctrl-C.
        .process_group(0)
        .stdin(child_end)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    Ok((parent_end, child))
}

fn is_executable(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_returns_an_absolute_path_or_the_bare_name() {
        assert!(find("sh").is_absolute());
        assert_eq!(find("no-such-program-anywhere"), Path::new("no-such-program-anywhere"));
    }
}

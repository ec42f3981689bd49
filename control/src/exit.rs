//! Exit codes of `scifs`. They follow mount(8), which runs `scifs` as a mount helper.
//!
//! Scripts and systemd units depend on these values, so they must not change.

use std::process::ExitCode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The command succeeded. For a mount, the file system is ready.
    Success = 0,
    /// Invalid arguments, configuration or permissions. Nothing was started.
    Usage = 1,
    /// A system resource is unavailable, such as memory, file descriptors or `/dev/fuse`.
    System = 2,
    /// A bug in scifs.
    Internal = 4,
    /// Interrupted by a signal.
    Interrupted = 8,
    /// The command was valid, but the mount, join or request failed.
    Failed = 32,
}

impl Exit {
    /// Each code and its description, for `--help` and the manual page.
    pub const TABLE: [(Self, &str); 6] = [
        (Self::Success, "success (when mounting: the file system is ready)"),
        (Self::Usage, "invalid arguments, configuration or permissions; nothing was started"),
        (Self::System, "system error: out of memory, no /dev/fuse, cannot fork"),
        (Self::Internal, "internal error (a bug in scifs)"),
        (Self::Interrupted, "interrupted by the user"),
        (Self::Failed, "the mount, join or request failed"),
    ];

    pub fn code(self) -> u8 {
        self as u8
    }

    /// Converts a numeric exit code, or returns `None` if `scifs` does not use it.
    pub fn from_code(code: u8) -> Option<Self> {
        Self::TABLE.iter().map(|(exit, _)| *exit).find(|exit| exit.code() == code)
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_match_mount() {
        let codes: Vec<_> = Exit::TABLE.iter().map(|(exit, _)| exit.code()).collect();
        assert_eq!(codes, [0, 1, 2, 4, 8, 32]);
        assert!(Exit::TABLE.iter().all(|(exit, _)| Exit::from_code(exit.code()) == Some(*exit)));
        assert_eq!(Exit::from_code(3), None);
    }
}

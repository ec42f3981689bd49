//! How many seeds, iterations and faults the tests use.

use std::process::Command;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scale {
    Small,
    Full,
}

impl Scale {
    /// Chooses the size of a test, such as its number of iterations.
    pub(super) fn pick<T>(self, small: T, full: T) -> T {
        if self == Self::Full { full } else { small }
    }

    /// Passes the scale on to Cargo, and to tests that call `scios::sample_size`. A full run uses optimized
    /// code: it repays the longer build, and the fairness thresholds describe a production daemon.
    pub(super) fn export(self, command: &mut Command) -> &mut Command {
        if self == Self::Full {
            command.env("CARGO_PROFILE_DEV_OPT_LEVEL", "3").env("CARGO_INCREMENTAL", "0");
        }
        command.env("SCIFS_FULL", self.pick("0", "1"))
    }
}

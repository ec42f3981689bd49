//! How much a run tests.

use std::process::Command;

/// `Quick` and `Rest` divide the tests between them. Both use a sample of each test's seeds and iterations.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scale {
    /// Some tests of every kind.
    Quick,
    /// The tests that `Quick` leaves out.
    Rest,
    /// All tests, with all their seeds and iterations.
    Full,
}

impl Scale {
    /// Returns whether the run includes the tests of a quick run.
    pub(super) fn has_quick(self) -> bool {
        self != Self::Rest
    }

    /// Returns whether the run includes the tests that a quick run leaves out.
    pub(super) fn has_rest(self) -> bool {
        self != Self::Quick
    }

    /// Returns the cases that the run includes.
    pub(super) fn select<T: Clone>(self, quick: &[T], rest: &[T]) -> Vec<T> {
        match self {
            Self::Quick => quick.to_vec(),
            Self::Rest => rest.to_vec(),
            Self::Full => [quick, rest].concat(),
        }
    }

    /// Chooses the size of a test, such as its number of iterations.
    pub(super) fn pick<T>(self, sample: T, full: T) -> T {
        if self == Self::Full { full } else { sample }
    }

    /// Passes the scale on to Cargo, and to tests that call `scios::sample_size`. A full run uses optimized
    /// code: it repays the longer build, and the fairness thresholds describe a production daemon.
    pub(super) fn export(self, command: &mut Command) -> &mut Command {
        if self == Self::Full {
            command.env("CARGO_PROFILE_DEV_OPT_LEVEL", "3").env("CARGO_INCREMENTAL", "0");
        }
        command.env("SCIFS_FULL", self.pick("0", "1"))
    }

    /// Returns the command that starts such a run.
    pub(super) fn command(self) -> &'static str {
        match self {
            Self::Quick => "cargo xtask test",
            Self::Rest => "cargo xtask test --rest",
            Self::Full => "cargo xtask test --full",
        }
    }
}

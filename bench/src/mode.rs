//! Whether receive threads busy-poll or block.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    Spinning,
    Blocking,
}

pub(crate) const MODES: [Mode; 2] = [Mode::Spinning, Mode::Blocking];

impl Mode {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Spinning => "spinning",
            Self::Blocking => "blocking",
        }
    }

    /// Returns the polling time for this mode: `spinning_us` or zero.
    pub(crate) fn spin_us(self, spinning_us: u64) -> u64 {
        match self {
            Self::Spinning => spinning_us,
            Self::Blocking => 0,
        }
    }

    /// Returns the full workload name that `--only` matches against.
    pub(crate) fn label(self, comparison: &str) -> String {
        format!("{comparison} {}", self.name())
    }
}

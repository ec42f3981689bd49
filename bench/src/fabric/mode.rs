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

    /// Returns the full workload name that `--only` matches against.
    pub(crate) fn label(self, comparison: &str) -> String {
        format!("{comparison} {}", self.name())
    }
}

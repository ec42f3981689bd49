//! The `exec` step: Go, static, musl and Python programs under `scifs exec`, as an ordinary user.

use super::Scale;
use super::steps::nextest;
use super::tally::Tally;
use crate::error::Error;
use crate::setup::{self, Capability};

pub(super) fn exec(scale: Scale) -> Result<Tally, Error> {
    setup::ensure(&[Capability::Exec])?;
    // The litmus tests need a CPU for their threads to overlap.
    nextest(scale, &["--run-ignored=only", "--test-threads=2", "-E", "test(/^cli::intercept::/)"])
}

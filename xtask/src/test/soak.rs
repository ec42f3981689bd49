//! A run of the soak test in `tests/src/soak`.

use super::jvm;
use super::runner::Runner;
use crate::error::Error;

pub(super) fn soak(runner: &Runner) -> Result<(), Error> {
    jvm::prepare(runner)?;
    // Without any time, the test runs its minimum number of rounds.
    let options = runner.scale.pick("--minutes=0 --periods=2", "--minutes=30");
    runner.count(crate::soak::command()?.args(options.split(' ')))
}

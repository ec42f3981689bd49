//! Runs of the fault-injection test in `tests/src/chaos`.

use super::runner::Runner;
use super::rust::Tests;
use crate::error::Error;

fn inject(runner: &Runner, options: &str) -> Result<(), Error> {
    runner.count(crate::chaos::command()?.args(options.split(' ')))
}

pub(super) fn expulsions(runner: &Runner) -> Result<(), Error> {
    let faults = runner.scale.pick(3, 100);
    inject(runner, &format!("--replicas=2 --nodes=3 --kinds=expulsion --faults={faults}"))
}

pub(super) fn without_replicas(runner: &Runner) -> Result<(), Error> {
    // This seed injects each kind of fault about once.
    inject(runner, runner.scale.pick("--faults=16 --seed=1", "--faults=200"))
}

pub(super) fn two_replicas(runner: &Runner) -> Result<(), Error> {
    inject(runner, &format!("--replicas=2 --faults={}", runner.scale.pick(6, 200)))
}

pub(super) fn three_replicas(runner: &Runner) -> Result<(), Error> {
    inject(runner, &format!("--replicas=3 --faults={}", runner.scale.pick(4, 200)))
}

pub(super) fn checker(runner: &Runner, tests: Tests) -> Result<(), Error> {
    crate::chaos::install_packages()?;
    tests.run(runner, 1)
}

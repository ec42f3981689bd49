//! `cargo xtask test`: chooses suites from the table in `suites`, runs several at a time and reports.

mod changed;
mod chaos;
mod framework;
mod guests;
mod jvm;
mod layout;
mod manual;
mod mounts;
mod packaging;
mod posix;
mod python;
mod repeat;
mod runner;
mod rust;
mod scale;
mod schedule;
mod slurm;
mod soak;
mod sources;
mod suites;
mod tally;
mod tutorial;
mod vm;

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use crate::error::{Error, output_of};
use crate::python::Venv;
use crate::setup::{self, Capability};
use crate::tools::NEXTEST;
use crate::{guest, java, root};
use changed::Changes;
use runner::Outcome;
use scale::Scale;
use schedule::Shard;
use suites::{Group, SUITES, Suite};
use tally::Tally;

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("tier"))]
pub(crate) struct Options {
    /// Run only these suites; `vm` includes `vm/kills` (see --all --list)
    #[arg(conflicts_with_all = ["ci", "changed"])]
    suites: Vec<String>,
    /// Run every test once, instead of a sample
    #[arg(long, group = "tier")]
    all: bool,
    /// Run every test with large numbers of seeds, iterations and faults; needs an idle machine
    #[arg(long, group = "tier")]
    full: bool,
    /// Run what CI adds to the sample: the suites for every commit, and a shard of the remainder
    #[arg(long, group = "tier")]
    ci: bool,
    /// Run lint and the suites that the changes since BASE can affect, and repeat new and changed tests under
    /// load [default: origin/main, else the upstream branch, else HEAD]
    #[arg(long, value_name = "BASE", group = "tier")]
    changed: Option<Option<String>>,
    /// Run only part K of N parts that take about equally long
    #[arg(long, value_name = "K/N", requires = "tier")]
    shard: Option<Shard>,
    /// List the chosen suites with their usual times, and exit; with --changed, say why each was chosen
    #[arg(long)]
    list: bool,
    /// Install the packages and tools that the tests need, and exit
    #[arg(long)]
    prepare: bool,
}

/// What a run does.
struct Plan {
    suites: Vec<&'static Suite>,
    /// Why `--changed` has chosen each suite.
    reasons: BTreeMap<&'static str, String>,
    /// The names of the test functions that are repeated under load.
    changed_tests: BTreeSet<String>,
}

impl Plan {
    fn list(&self) {
        for Suite { name, group, seconds, about, .. } in &self.suites {
            let text = self.reasons.get(name).map_or(*about, String::as_str);
            println!("{name:<20} {:<12} {seconds:>4} s  {text}", group.label());
        }
        for test in &self.changed_tests {
            println!("repeated under load: {test}");
        }
    }
}

impl Options {
    fn scale(&self) -> Scale {
        if self.full { Scale::Full } else { Scale::Small }
    }

    fn is_sample(&self) -> bool {
        self.suites.is_empty() && !(self.all || self.full || self.ci || self.changed.is_some())
    }

    fn plan(&self) -> Result<Plan, Error> {
        let Some(base) = &self.changed else {
            return Ok(Plan {
                suites: self.choose()?,
                reasons: BTreeMap::new(),
                changed_tests: BTreeSet::new(),
            });
        };
        let changes = Changes::since(base.as_deref())?;
        println!("=== {} files have changed since {}", changes.file_count(), changes.base);
        let reasons = changes.affected_suites()?;
        let affected = SUITES.iter().filter(|suite| reasons.contains_key(suite.name)).collect();
        let suites = self.shard.unwrap_or(Shard::WHOLE).of(affected);
        Ok(Plan { suites, reasons, changed_tests: changes.tests() })
    }

    fn choose(&self) -> Result<Vec<&'static Suite>, Error> {
        let shard = self.shard.unwrap_or(Shard::WHOLE);
        let group = |group| SUITES.iter().filter(|suite| suite.group == group).collect::<Vec<_>>();
        if self.is_sample() {
            return Ok(group(Group::Sample));
        }
        if self.ci {
            return Ok([group(Group::EveryCommit), shard.of(group(Group::Remainder))].concat());
        }
        for name in &self.suites {
            if !SUITES.iter().any(|suite| suite.is_called(name)) {
                let hint = "`cargo xtask test --all --list` shows the suites";
                return Err(Error::Usage(format!("there is no test suite {name:?}; {hint}")));
            }
        }
        let is_wanted =
            |suite: &&Suite| self.suites.is_empty() || self.suites.iter().any(|name| suite.is_called(name));
        Ok(shard.of(SUITES.iter().filter(is_wanted).collect()))
    }
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    let start = Instant::now();
    let plan = options.plan()?;
    if plan.suites.is_empty() {
        return Err(Error::Usage("this shard has no suites; use fewer shards".into()));
    }
    if options.list {
        plan.list();
        return Ok(0);
    }
    if options.prepare {
        return prepare().map(|()| 0);
    }
    if plan.suites.iter().any(|suite| suite.needs_build()) {
        root::rerun("run the tests, which mount file systems, create namespaces and switch users")?;
        build(options)?;
        println!("=== built in {} s", start.elapsed().as_secs());
    }
    let outcomes = schedule::run(plan.suites, options.scale(), &plan.changed_tests);
    Ok(report(options, &plan.changed_tests, outcomes, start.elapsed()))
}

/// Installs what the suites would otherwise install on first use.
fn prepare() -> Result<(), Error> {
    NEXTEST.ensure()?;
    let capabilities = setup::supported();
    setup::ensure(&capabilities)?;
    Venv::ensure()?;
    if capabilities.contains(&Capability::Guest) {
        guest::prepare(None)?;
    }
    Ok(())
}

fn build(options: &Options) -> Result<(), Error> {
    println!("=== building the workspace");
    thread::scope(|scope| {
        if options.suites.is_empty() && options.changed.is_none() {
            // Download while the compiler runs. After an error, the suite that lacks something tries again
            // and reports it.
            scope.spawn(|| {
                let _ = output_of(&mut crate::command(&["test", "--prepare"]));
                let _ = java::build_adapter();
            });
        }
        rust::build(options.scale())
    })
}

/// Prints the times, the failures and the totals. Returns the exit code.
fn report(
    options: &Options,
    changed_tests: &BTreeSet<String>,
    outcomes: Vec<(&Suite, Outcome)>,
    elapsed: Duration,
) -> u8 {
    let mut total = Tally::default();
    let mut failed = Vec::new();
    println!("\n=== times; those of single tests are in {}", runner::log_dir().display());
    for (suite, outcome) in outcomes {
        println!("{:<20} {:>5} s, usually {:>3} s", suite.name, outcome.duration.as_secs(), suite.seconds);
        if outcome.tally.failed > 0 {
            failed.push(suite.name);
        }
        total += outcome.tally;
    }
    println!("{:<20} {:>5} s", "the whole run", elapsed.as_secs());
    // Repeat the failures for readers who see only the end of a long log.
    for report in &total.failures {
        println!("\n=== failed: {report}");
    }
    if !total.rates.is_empty() {
        println!("\n=== repeats; their output is in the log of each suite");
    }
    for rate in &total.rates {
        println!("{rate}");
    }
    for test in changed_tests.difference(&total.repeated_changes) {
        println!("{test} has changed, but was not repeated under load: no suite has named it as passed");
    }
    let command = options.scale().pick("cargo xtask test", "cargo xtask test --full");
    if !failed.is_empty() {
        println!("\nRerun the failed suites with: {command} {}", failed.join(" "));
    } else if options.is_sample() {
        println!("\nThis was a sample; --all runs every test.");
    }
    println!("\n{total}");
    u8::from(total.failed > 0)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    const CI_SHARDS: u32 = 6;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        options: Options,
    }

    fn chosen(line: &str) -> Vec<&'static str> {
        let options = Cli::try_parse_from(line.split(' ')).unwrap().options;
        options.choose().unwrap().iter().map(|suite| suite.name).collect()
    }

    #[test]
    fn the_shards_have_every_suite_exactly_once() {
        for count in 1..=8 {
            let shards = (1..=count).map(|index| chosen(&format!("test --all --shard={index}/{count}")));
            let names: Vec<_> = shards.flatten().collect();
            assert_eq!(names.len(), SUITES.len());
            assert_eq!(BTreeSet::from_iter(names).len(), SUITES.len());
        }
    }

    #[test]
    fn ci_guards_the_data_on_every_commit_and_reaches_every_suite_in_rotation() {
        let mut reached = BTreeSet::new();
        for index in 1..=CI_SHARDS {
            let run = [chosen("test"), chosen(&format!("test --ci --shard={index}/{CI_SHARDS}"))].concat();
            for name in chosen("test lint host hostile chaos/replicas old-kernel verbs/mounts verbs/data") {
                assert!(run.contains(&name), "shard {index} lacks {name}");
            }
            reached.extend(run);
        }
        assert_eq!(reached.len(), SUITES.len());
    }

    #[test]
    fn no_shard_of_ci_has_much_more_work_than_the_average() {
        assert!(include_str!("../../../.ci/run").contains(&format!("\nshards={CI_SHARDS}\n")));
        let remainder: Vec<_> = SUITES.iter().filter(|suite| suite.group == Group::Remainder).collect();
        let work = |shard: Shard| shard.of(remainder.clone()).into_iter().map(Suite::cost).sum::<u32>();
        let average = work(Shard::WHOLE) / CI_SHARDS;
        for index in 1..=CI_SHARDS {
            let shard = format!("{index}/{CI_SHARDS}").parse().unwrap();
            assert!(work(shard) <= average * 5 / 4, "divide the largest suite of shard {index}");
        }
    }

    #[test]
    fn invalid_choices_are_rejected() {
        for line in
            ["--shard=1/2", "--all --shard=0/2", "--all --shard=3/2", "--ci --stop-after=1", "lint --changed"]
        {
            assert!(Cli::try_parse_from(format!("test {line}").split(' ')).is_err(), "{line}");
        }
        assert!(Cli::parse_from(["test", "lint", "hos"]).options.choose().is_err());
    }
}

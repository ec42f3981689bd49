//! The result of profiling, and its text.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::contention::Contended;
use super::cost::Cost;
use super::meter::Usage;

const ENTRIES_SHOWN_MAX: usize = 8;
/// Fewer moves cost less than ten milliseconds.
const MOVES_SHOWN_MIN: u64 = 100;
/// An entry is shown if it has at least the moves of the first divided by this.
const MOVES_SHOWN_DIVISOR: u64 = 50;
/// A JVM is called overloaded if its application has this many seconds, and twice those of the others.
const OVERLOAD_SECONDS_MIN: f64 = 5.0;

/// Field names are part of `--profile-json`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Profile {
    pub(super) elapsed_seconds: f64,
    pub(super) jvms: Vec<Usage>,
    pub(super) largest_cost: Option<Cost>,
    /// The most moves first.
    pub(super) contended: Vec<Contended>,
    /// What could not be measured.
    pub(super) warnings: Vec<String>,
}

impl Profile {
    fn write_times(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "  RANK  APPLICATION  COMPILERS  COLLECTORS  EXCHANGE  DAEMON  WAITING FOR PAGES  REMOTE FAULTS"
        )?;
        for jvm in &self.jvms {
            let Usage { rank, cpu, daemon_cpu_seconds, faults } = jvm;
            let time = |seconds: Option<f64>| seconds.map_or("-".into(), |seconds| format!("{seconds:.2}"));
            writeln!(
                f,
                "  {rank:>4}  {:>11.2}  {:>9.2}  {:>10.2}  {:>8.2}  {:>6}  {:>17}  {:>13}",
                cpu.application_seconds,
                cpu.compiler_seconds,
                cpu.collector_seconds,
                cpu.exchange_seconds,
                time(*daemon_cpu_seconds),
                time(jvm.waiting_seconds()),
                faults.as_ref().map_or("-".into(), |faults| faults.remote.to_string()),
            )?;
        }
        Ok(())
    }

    fn shown(&self) -> &[Contended] {
        let most = self.contended.first().map_or(0, |first| first.moves);
        let least = MOVES_SHOWN_MIN.max(most / MOVES_SHOWN_DIVISOR);
        let count = self.contended.partition_point(|entry| entry.moves >= least);
        &self.contended[..count.min(ENTRIES_SHOWN_MAX)]
    }

    fn write_contention(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.shown().is_empty() {
            return writeln!(f, "\nNo contention was seen.");
        }
        writeln!(f, "\n     #    MOVES  PAGES  SHARING     WHAT")?;
        let mut all_advice = Vec::<(&str, Vec<String>)>::new();
        for (number, Contended { name, sharing, moves, pages, advice, .. }) in (1..).zip(self.shown()) {
            writeln!(f, "  {number:>4} {moves:>8} {pages:>6}  {:<10}  {name}", sharing.name())?;
            match all_advice.iter_mut().find(|(text, _)| text == advice) {
                Some((_, numbers)) => numbers.push(format!("#{number}")),
                None => all_advice.push((advice, vec![format!("#{number}")])),
            }
        }
        for (advice, numbers) in all_advice {
            // One sentence per line.
            writeln!(f, "\nAdvice for {}:\n  {}", numbers.join(", "), advice.replace(". ", ".\n  "))?;
        }
        Ok(())
    }

    fn overloaded_rank(&self) -> Option<u32> {
        let time = |jvm: &Usage| jvm.cpu.application_seconds;
        let busiest = self.jvms.iter().max_by(|a, b| time(a).total_cmp(&time(b)))?;
        let others = self.jvms.len() - 1;
        let rest = self.jvms.iter().map(time).sum::<f64>() - time(busiest);
        let is_overloaded =
            others > 0 && time(busiest) >= OVERLOAD_SECONDS_MIN.max(2.0 * rest / others as f64);
        is_overloaded.then_some(busiest.rank)
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "scifs: profile of {:.2} s, in seconds of all threads together:", self.elapsed_seconds)?;
        self.write_times(f)?;
        match &self.largest_cost {
            Some(cost) => writeln!(f, "\n{cost}")?,
            None => writeln!(f, "\nNo cost is large beside the application's own work.")?,
        }
        self.write_contention(f)?;
        if let Some(rank) = self.overloaded_rank() {
            writeln!(f, "\nRank {rank} does far more work than the others.")?;
            writeln!(f, "  Use more threads, or spread the busy ones with --place PATTERN=spread.")?;
            writeln!(f, "  Threads that SciFS has kept on rank 0 are probably slower elsewhere.")?;
        }
        for warning in &self.warnings {
            writeln!(f, "scifs: the profile is incomplete: {warning}")?;
        }
        Ok(())
    }
}

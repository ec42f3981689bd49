//! Tells the user of a job without `--profile` that moving pages slows it down.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use scifs_command::Process;
use scifs_control::reports::hot::PageCounts;
use scifs_jobs::runtime::Console;

/// Shorter bursts, such as the distribution of a job's input, are normal.
const INTERVAL: Duration = Duration::from_secs(10);

/// The share of the time for which one thread may wait for other nodes' pages.
const WAITING_MAX: f64 = 0.4;

/// More diffs cost about as much as that waiting.
const DIFFS_PER_SECOND_MAX: f64 = 10_000.0;

/// Starts a thread that watches the node of a JVM until that exits, or until the job has been warned.
pub(crate) fn watch(rank: u32, jvm: Process, heap: PathBuf, console: Console) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    thread::spawn(move || {
        let mut previous: Option<(Instant, PageCounts)> = None;
        while jvm.is_running() && !HAS_WARNED.load(Ordering::Relaxed) {
            // The monitor of the node reports a mount that fails.
            let Ok(counts) = super::read_attribute(&heap, "user.scifs.node") else { return };
            if let Some((start, before)) = previous
                && let Some(symptom) = describe(&before, &counts, start.elapsed())
                && !HAS_WARNED.swap(true, Ordering::Relaxed)
            {
                let warning = format!(
                    "the job is slowed down by data that moves between its JVMs: the node of rank {rank} \
                     {symptom}; --profile names that data, and --place keeps the threads that share it in one JVM"
                );
                console.warn(warning);
            }
            previous = Some((Instant::now(), counts));
            thread::sleep(INTERVAL);
        }
    });
}

/// Returns what is excessive about the traffic between two readings, if anything is.
fn describe(before: &PageCounts, after: &PageCounts, elapsed: Duration) -> Option<String> {
    let seconds = elapsed.as_secs_f64();
    let waited = Duration::from_nanos(after.remote_fault_ns.saturating_sub(before.remote_fault_ns));
    let diffs = after.diffs.saturating_sub(before.diffs);
    if waited.as_secs_f64() > WAITING_MAX * seconds {
        Some(format!("has waited {} s for pages within {seconds:.0} s", waited.as_secs()))
    } else if diffs as f64 > DIFFS_PER_SECOND_MAX * seconds {
        Some(format!("has exchanged {diffs} changed pages of arrays within {seconds:.0} s"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_increase_of_the_counts_is_judged() {
        let before = PageCounts { remote_fault_ns: 60_000_000_000, diffs: 900_000, ..PageCounts::default() };
        let judge = |after| describe(&before, &after, INTERVAL);
        assert_eq!(judge(PageCounts { remote_fault_ns: 61_000_000_000, diffs: 901_000, ..before }), None);
        let waiting = judge(PageCounts { remote_fault_ns: 67_000_000_000, ..before });
        assert_eq!(waiting.unwrap(), "has waited 7 s for pages within 10 s");
        assert!(judge(PageCounts { diffs: 1_200_000, ..before }).unwrap().contains("300000 changed pages"));
        // The counts start again when the node rejoins.
        assert_eq!(judge(PageCounts::default()), None);
    }
}

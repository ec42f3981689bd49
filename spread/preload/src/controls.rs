//! OpenMP's internal control variables, and the environment that sets them.

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use crate::sys;

/// libgomp's limit, which its `omp_get_supported_active_levels` reports.
pub(crate) const ACTIVE_LEVELS_MAX: usize = 255;

/// The values of `omp_sched_t`, and the one that only the compiler passes.
pub(crate) const RUNTIME: u32 = 0;
pub(crate) const STATIC: u32 = 1;
pub(crate) const DYNAMIC: u32 = 2;
pub(crate) const GUIDED: u32 = 3;
pub(crate) const AUTO: u32 = 4;
pub(crate) const MONOTONIC: u32 = 1 << 31;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Schedule {
    pub(crate) kind: u32,
    /// Zero divides a static loop evenly.
    pub(crate) chunk: u64,
}

impl Schedule {
    pub(crate) fn new(kind: u32, chunk: u64) -> Self {
        let needs_chunk = matches!(kind & !MONOTONIC, DYNAMIC | GUIDED);
        Self { kind, chunk: chunk.max(needs_chunk.into()) }
    }

    fn parse(text: &str) -> Option<Self> {
        let (modifier, text) = text.split_once(':').unwrap_or(("", text));
        let (name, chunk) = text.split_once(',').unwrap_or((text, "0"));
        let kind = match name {
            "static" => STATIC,
            "dynamic" => DYNAMIC,
            "guided" => GUIDED,
            "auto" => AUTO,
            _ => return None,
        };
        let is_monotonic = modifier == "monotonic" || (modifier.is_empty() && kind == STATIC);
        Some(Self::new(if is_monotonic { kind | MONOTONIC } else { kind }, chunk.parse().ok()?))
    }
}

/// The variables of which each task has a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Controls {
    pub(crate) threads: usize,
    pub(crate) is_dynamic: bool,
    pub(crate) active_levels_max: usize,
    pub(crate) schedule: Schedule,
}

#[derive(Debug)]
pub(crate) struct Environment {
    pub(crate) initial: Controls,
    /// The default size of a team at each level of nesting.
    pub(crate) threads_by_level: Vec<usize>,
    pub(crate) thread_limit: usize,
    pub(crate) stack_bytes: usize,
    /// The rank of each thread of the job. A larger team goes through the list repeatedly.
    pub(crate) ranks: Vec<usize>,
    /// The number of threads that rank 0 has.
    pub(crate) home_threads: usize,
}

pub(crate) static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(Environment::read);

impl Environment {
    fn read() -> Self {
        let counts = &sys::board().machine.threads;
        let mut ranks = Vec::new();
        for (rank, count) in counts.iter().enumerate() {
            ranks.resize(ranks.len() + count.load(Relaxed) as usize, rank);
        }
        let threads_by_level: Vec<_> =
            variable("OMP_NUM_THREADS", |text| text.split(',').map(positive).collect()).unwrap_or_default();
        let threads = threads_by_level.first().copied().unwrap_or(ranks.len());
        let is_users_choice = sys::board().machine.has_thread_count.load(Relaxed);
        if is_users_choice && threads < ranks.len() && ranks.get(threads - 1) != ranks.last() {
            sys::warn(&format!(
                "OMP_NUM_THREADS={threads} applies to the whole job, so some ranks stay idle; unset it, and \
                 use --threads for the threads of each rank"
            ));
        }
        let is_nested = variable("OMP_NESTED", boolean).unwrap_or(threads_by_level.len() > 1);
        let levels = variable("OMP_MAX_ACTIVE_LEVELS", |text| text.parse().ok());
        let stack_bytes = variable("OMP_STACKSIZE", size).or_else(|| variable("GOMP_STACKSIZE", size));
        Self {
            initial: Controls {
                threads,
                is_dynamic: variable("OMP_DYNAMIC", boolean).unwrap_or(false),
                active_levels_max: levels.unwrap_or(if is_nested { ACTIVE_LEVELS_MAX } else { 1 }),
                schedule: variable("OMP_SCHEDULE", Schedule::parse).unwrap_or(Schedule::new(DYNAMIC, 1)),
            },
            threads_by_level,
            thread_limit: variable("OMP_THREAD_LIMIT", positive).unwrap_or(i32::MAX as usize),
            stack_bytes: stack_bytes.unwrap_or_else(sys::default_stack_bytes),
            ranks,
            home_threads: counts[0].load(Relaxed) as usize,
        }
    }
}

/// Ignores an invalid value. libgomp is loaded too, and complains about it.
fn variable<T>(name: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
    parse(&std::env::var(name).ok()?.to_ascii_lowercase().replace(char::is_whitespace, ""))
}

fn boolean(text: &str) -> Option<bool> {
    text.parse().ok()
}

fn positive(text: &str) -> Option<usize> {
    text.parse().ok().filter(|number| (1..=i32::MAX as usize).contains(number))
}

fn size(text: &str) -> Option<usize> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit = match &text[digits.len()..] {
        "b" => 1,
        "k" | "" => 1 << 10,
        "m" => 1 << 20,
        "g" => 1 << 30,
        _ => return None,
    };
    digits.parse::<usize>().ok()?.checked_mul(unit)
}

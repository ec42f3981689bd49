//! What all displays say about a job. Names in it are safe to print.

use scifs_command::text::{bytes, printable};
use scifs_jobs::watch::Program;

use super::gain::Benefit;
use super::{Host, HostState, JobReport, Load};
use crate::tables::{self, Align, Look, Metric, Table, Tone, bandwidth, cell, plain};

const PROGRAMS_SHOWN_MAX: usize = 3;
/// A host on which the job uses fewer CPUs is idle.
const BUSY_CPUS_MIN: f64 = 0.05;

pub(crate) const METRICS: [Metric; 3] = [
    Metric {
        title: "Busy CPUs",
        // The charts plot whole numbers, so these are hundredths.
        series: &[("program", |at| Some(at.busy_cpus * 100.0)), ("SciFS", |at| Some(at.scifs_cpus * 100.0))],
        format: |hundredths| format!("{:.1}", hundredths / 100.0),
        is_binary: false,
    },
    tables::TRAFFIC,
    tables::MEMORY,
];

pub(crate) fn age(job: &JobReport) -> String {
    match job.seconds {
        seconds @ ..60 => format!("{seconds} s"),
        seconds @ ..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
    }
}

/// Returns the verdict on the gain, which its reason completes.
pub(crate) fn gain_label(job: &JobReport) -> (&'static str, Option<Tone>) {
    match job.gain.benefit {
        Benefit::Cpus => ("Gaining", Some(Tone::Good)),
        Benefit::Memory => ("Gaining memory", Some(Tone::Good)),
        Benefit::None => ("Not gaining", Some(Tone::Warning)),
        Benefit::Unknown => ("Gain unknown", None),
    }
}

pub(crate) fn hosts(job: &JobReport) -> Table {
    const COLUMNS: [(&str, Align); 8] = [
        ("Host", Align::Left),
        ("State", Align::Left),
        ("Busy CPUs", Align::Left),
        ("Private", Align::Right),
        ("Pooled", Align::Left),
        ("In", Align::Right),
        ("Out", Align::Right),
        ("Running", Align::Left),
    ];
    let row = |Host { name, state, load }: &Host| {
        let (state, tone) = match state {
            HostState::Up => ("up", Tone::Good),
            HostState::Stopped => ("stopped", Tone::Warning),
            HostState::Leaving => ("leaving", Tone::Warning),
            HostState::Left => ("left", Tone::Warning),
            HostState::Silent => ("silent", Tone::Warning),
            HostState::Failed => ("failed", Tone::Bad),
        };
        let mut cells = vec![plain(printable(name)), cell(state, Look::State(tone))];
        if let Some(load) = load {
            let cpus = format!("{:.1} of {}", load.busy_cpus, load.cpus);
            let pooled = format!("{} of {}", bytes(load.node_bytes), bytes(load.node_budget_bytes));
            cells.extend([
                cell(cpus, Look::Amount(load.busy_cpus / f64::from(load.cpus.max(1)))),
                plain(bytes(load.process_bytes)),
                cell(pooled, Look::Amount(load.node_bytes as f64 / load.node_budget_bytes.max(1) as f64)),
                plain(bandwidth(load.traffic.received_bytes_per_second)),
                plain(bandwidth(load.traffic.sent_bytes_per_second)),
                plain(running(load)),
            ]);
        }
        cells.resize_with(COLUMNS.len(), || plain("-"));
        cells
    };
    let note = "memory is private to a process, or pooled with the other hosts".into();
    Table { title: "Hosts", columns: &COLUMNS, rows: job.hosts.iter().map(row).collect(), note }
}

fn running(load: &Load) -> String {
    if load.programs.is_empty() {
        return if load.busy_cpus < BUSY_CPUS_MIN { "idle" } else { "short processes" }.into();
    }
    let describe = |Program { name, processes, .. }: &Program| match processes {
        1 => printable(name),
        _ => format!("{} ×{processes}", printable(name)),
    };
    let mut shown: Vec<_> = load.programs.iter().take(PROGRAMS_SHOWN_MAX).map(describe).collect();
    shown.extend((load.programs.len() > PROGRAMS_SHOWN_MAX).then(|| "…".into()));
    shown.join(", ")
}

/// Returns those tables of the program's own files that have rows.
pub(crate) fn files(job: &JobReport) -> Vec<(&'static str, Table)> {
    let Some(files) = &job.files else { return Vec::new() };
    let is_silent =
        |name: &str| job.hosts.iter().any(|host| host.name == name && host.state == HostState::Silent);
    let mut all = vec![("hot", tables::hot_files(files)), ("locks", tables::locks(files, is_silent))];
    all.extend(tables::slow_path(&files.slow_path).map(|table| ("slow", table)));
    all.retain(|(_, table)| !table.rows.is_empty());
    all
}

//! The headline and the tables that all displays share. Names in them are safe to print.

use super::report::{Activity, Condition, Health, NodeReport, Report, is_silent};
use crate::job;
use scifs_command::text;
use scifs_command::text::{count, file_name, printable};
use scifs_control::files::Inode;
use scifs_control::reports::sample::{
    Contention, FileActivity, HotFile, Lock, LockRow, NodeInfo, NodeState, SlowPathRow,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Good,
    Warning,
    Bad,
}

/// How a display may decorate a cell.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Look {
    Plain,
    State(Tone),
    /// A share from 0 to 1.
    Meter(f64),
    /// The same for a text of the form "PART of WHOLE", whose part says more than a percentage.
    Amount(f64),
    File(Inode),
}

pub(crate) struct Cell {
    pub(crate) text: String,
    pub(crate) look: Look,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    Right,
}

pub(crate) struct Table {
    pub(crate) title: &'static str,
    pub(crate) columns: &'static [(&'static str, Align)],
    pub(crate) rows: Vec<Vec<Cell>>,
    /// Follows the title.
    pub(crate) note: String,
}

/// A total that the displays plot over time, in one or two series.
pub(crate) struct Metric {
    pub(crate) title: &'static str,
    pub(crate) series: &'static [(&'static str, Getter)],
    pub(crate) format: fn(f64) -> String,
    /// Axes are divided in powers of two.
    pub(crate) is_binary: bool,
}

type Getter = fn(&Activity) -> Option<f64>;

const METRICS: [Metric; 4] = [
    Metric {
        title: "Faults per second",
        series: &[
            ("all", |at| Some(at.faults_per_second)),
            ("remote", |at| Some(at.remote_faults_per_second)),
        ],
        format: number,
        is_binary: false,
    },
    Metric {
        title: "Remote fault latency",
        series: &[
            ("p99", |at| Some(at.latency_p99_ns? as f64)),
            ("p50", |at| Some(at.latency_p50_ns? as f64)),
        ],
        format: duration,
        is_binary: false,
    },
    TRAFFIC,
    MEMORY,
];

pub(crate) const TRAFFIC: Metric = Metric {
    title: "Traffic",
    series: &[("", |at| Some(at.received_bytes_per_second))],
    format: bandwidth,
    is_binary: true,
};

pub(crate) const MEMORY: Metric = Metric {
    title: "Memory used",
    series: &[("", |at| Some(at.used_bytes as f64))],
    format: |bytes| text::bytes(bytes as u64),
    is_binary: true,
};

pub(crate) fn metrics(report: &Report) -> &'static [Metric] {
    if report.job.is_some() { &job::tables::METRICS } else { &METRICS }
}

impl Metric {
    /// Returns the label and the value of each series.
    pub(crate) fn values(&self, at: &Activity) -> impl Iterator<Item = (&'static str, String)> {
        self.series.iter().map(|(label, get)| (*label, get(at).map_or_else(|| "-".into(), self.format)))
    }
}

fn number(value: f64) -> String {
    match value {
        1e6.. => format!("{:.1}M", value / 1e6),
        1e4.. => format!("{:.1}k", value / 1e3),
        _ => format!("{value:.0}"),
    }
}

fn duration(nanos: f64) -> String {
    match nanos {
        1e9.. => format!("{:.1} s", nanos / 1e9),
        1e6.. => format!("{:.1} ms", nanos / 1e6),
        _ => format!("{:.0} µs", nanos / 1e3),
    }
}

pub(crate) fn bandwidth(bytes_per_second: f64) -> String {
    format!("{}/s", text::bytes(bytes_per_second as u64))
}

pub(crate) fn condition_label(report: &Report, condition: Condition) -> (&'static str, Tone) {
    match condition {
        Condition::Known(Health::Ok) if report.job.is_some() => ("RUNNING", Tone::Good),
        Condition::Known(Health::Ok) => ("HEALTHY", Tone::Good),
        Condition::Known(Health::Degraded) => ("DEGRADED", Tone::Warning),
        Condition::Known(Health::Critical) => ("CRITICAL", Tone::Bad),
        Condition::Unknown => ("UNKNOWN", Tone::Bad),
        Condition::Ended => ("ENDED", Tone::Warning),
    }
}

/// Summarizes the nodes, the quorum and the replicas.
pub(crate) fn facts(Report { nodes, cluster, .. }: &Report) -> [String; 3] {
    let up = nodes.iter().filter(|node| node.activity.is_some()).count();
    let quorum = match cluster.no_quorum {
        Some(_) => "no quorum".into(),
        None => format!("quorum tolerates {}", count(cluster.failures_tolerated as u64, "failure")),
    };
    let replicas = match (cluster.replication.files, cluster.replication.under_replicated_files) {
        (0, _) => "no replicated files".into(),
        (files, 0) => format!("{} fully replicated", count(files, "file")),
        (files, lacking) => format!("{lacking} of {} under-replicated", count(files, "file")),
    };
    [format!("{up} of {} up", count(nodes.len() as u64, "node")), quorum, replicas]
}

pub(crate) fn cell(text: impl Into<String>, look: Look) -> Cell {
    Cell { text: text.into(), look }
}

pub(crate) fn plain(text: impl ToString) -> Cell {
    cell(text.to_string(), Look::Plain)
}

fn file(path: Option<&str>, inode: Inode) -> Cell {
    cell(file_name(path, inode), Look::File(inode))
}

pub(crate) fn nodes(report: &Report) -> Table {
    const COLUMNS: [(&str, Align); 10] = [
        ("Node", Align::Left),
        ("State", Align::Left),
        ("Role", Align::Left),
        ("Memory", Align::Left),
        ("Faults/s", Align::Right),
        ("Remote", Align::Right),
        ("p50", Align::Right),
        ("p99", Align::Right),
        ("In", Align::Right),
        ("Out", Align::Right),
    ];
    let row = |NodeReport { info: NodeInfo { name, state, votes, leads, .. }, activity, .. }: &NodeReport| {
        let (state, tone) = match state {
            NodeState::Up => ("up", Tone::Good),
            NodeState::Leaving => ("leaving", Tone::Warning),
            NodeState::Silent => ("silent", Tone::Warning),
            NodeState::Failed => ("failed", Tone::Bad),
        };
        let role = [(leads, "leader"), (votes, "voter")].into_iter().find(|(has, _)| **has);
        let mut cells = vec![
            plain(printable(name)),
            cell(state, Look::State(tone)),
            plain(role.map_or("", |role| role.1)),
        ];
        if let Some(at) = activity {
            let memory = format!("{} of {}", text::bytes(at.used_bytes), text::bytes(at.budget_bytes));
            let latency =
                |nanos: Option<u64>| nanos.map_or_else(|| "-".into(), |nanos| duration(nanos as f64));
            cells.push(cell(memory, Look::Meter(at.used_bytes as f64 / at.budget_bytes.max(1) as f64)));
            cells.extend([at.faults_per_second, at.remote_faults_per_second].map(number).map(plain));
            cells.extend([at.latency_p50_ns, at.latency_p99_ns].map(latency).map(plain));
            cells.extend([at.received_bytes_per_second, at.sent_bytes_per_second].map(bandwidth).map(plain));
        }
        cells.resize_with(COLUMNS.len(), || plain("-"));
        cells
    };
    Table {
        title: "Nodes",
        columns: &COLUMNS,
        rows: report.nodes.iter().map(row).collect(),
        note: String::new(),
    }
}

/// Returns the tables about files, each with the ID that it has on the page.
pub(crate) fn files(report: &Report) -> Vec<(&'static str, Table)> {
    if let Some(job) = &report.job {
        return job::tables::files(job);
    }
    let locks = locks(&report.files, |node| is_silent(&report.nodes, node));
    let mut all = vec![("hot", hot_files(&report.files)), ("locks", locks)];
    all.extend(slow_path(&report.files.slow_path).map(|table| ("slow", table)));
    all
}

pub(crate) fn hot_files(files: &FileActivity) -> Table {
    let columns = &[
        ("Moves/s", Align::Right),
        ("Moves", Align::Right),
        ("Pages", Align::Right),
        ("Idle", Align::Right),
        ("File", Align::Left),
    ];
    let row = |HotFile { inode, path, contention }: &HotFile| {
        let Contention { pages, moves, moves_per_second, idle_seconds } = *contention;
        let counts = [moves_per_second, moves, pages].map(|count| plain(number(count as f64)));
        counts
            .into_iter()
            .chain([plain(format!("{idle_seconds} s")), file(path.as_deref(), *inode)])
            .collect()
    };
    let rows: Vec<_> = files.hot_files.iter().map(row).collect();
    let note = if rows.is_empty() { "none in the last minute" } else { "scifs hot shows the bytes" };
    Table { title: "Hot files", columns, rows, note: note.into() }
}

pub(crate) fn locks(files: &FileActivity, is_silent: impl Fn(&str) -> bool) -> Table {
    let columns = &[
        ("State", Align::Left),
        ("Node", Align::Left),
        ("PID", Align::Right),
        ("Lock", Align::Left),
        ("File", Align::Left),
    ];
    let row = |LockRow { inode, path, lock, waiting, node, pid }: &LockRow| {
        let (state, tone) = if *waiting { ("waits", Tone::Warning) } else { ("holds", Tone::Good) };
        let silent = if is_silent(node) { " (silent)" } else { "" };
        vec![
            cell(state, Look::State(tone)),
            plain(printable(node) + silent),
            if *pid == 0 { plain("?") } else { plain(pid) },
            plain(describe(lock)),
            inode.map_or_else(|| plain("-"), |inode| file(path.as_deref(), inode)),
        ]
    };
    let waiting = files.locks.iter().filter(|row| row.waiting).count();
    let mut note = format!("{} held, {waiting} waiting", files.locks.len() - waiting);
    if files.locks_truncated {
        note += ", and more";
    }
    if files.rows_hidden > 0 {
        note += "; unreadable files are hidden";
    }
    Table { title: "Locks", columns, rows: files.locks.iter().map(row).collect(), note }
}

/// Returns `None` if no process is on the slow path.
pub(crate) fn slow_path(mappings: &[SlowPathRow]) -> Option<Table> {
    if mappings.is_empty() {
        return None;
    }
    let columns = &[
        ("Node", Align::Left),
        ("PID", Align::Right),
        ("Faults", Align::Right),
        ("Idle", Align::Right),
        ("Problem", Align::Left),
        ("File", Align::Left),
    ];
    let row = |SlowPathRow { node, path, mapping }: &SlowPathRow| {
        let problem = match mapping.excludes_readers {
            true => cell("readers take pages from each other", Look::State(Tone::Warning)),
            false => plain("-"),
        };
        vec![
            plain(printable(node)),
            if mapping.pid == 0 { plain("?") } else { plain(mapping.pid) },
            plain(number(mapping.faults as f64)),
            plain(format!("{} s", mapping.idle_seconds)),
            problem,
            file(path.as_deref(), mapping.inode),
        ]
    };
    let mut note = String::from("run these under scifs exec");
    if mappings.iter().any(|row| row.mapping.excludes_readers) {
        note += ", or let readers open the file read-only";
    }
    Some(Table { title: "Slow path", columns, rows: mappings.iter().map(row).collect(), note })
}

fn describe(lock: &Lock) -> String {
    let mode = |exclusive: &bool| if *exclusive { "write" } else { "read" };
    match lock {
        Lock::Flock { exclusive } => format!("flock {}", mode(exclusive)),
        Lock::Record { first, last, exclusive } => {
            format!(
                "fcntl {} {first}-{}",
                mode(exclusive),
                last.map_or("EOF".into(), |last| last.to_string())
            )
        }
        Lock::Mutex { offset } => format!("mutex at {offset}"),
        Lock::Futex { offset } => format!("futex at {offset}"),
        Lock::Barrier { offset } => format!("barrier at {offset}"),
        Lock::NamedBarrier { name, .. } => format!("barrier {}", printable(name)),
    }
}

//! Turns the report of a private cluster into one of its job. Field names are part of `scifs top --json`.
//!
//! A job ends with rank 0 or with its memory, whatever the quorum is, so the report has only hosts.

mod gain;
pub(crate) mod tables;

use std::collections::BTreeMap;

use scifs_command::text::count;
use scifs_control::reports::sample::{FileActivity, NodeState};
use scifs_jobs::watch::{Label, Program, RunningJob, Traffic, Usage};
use serde::Serialize;

use crate::report::{Activity, Health, NodeReport, Report};
use gain::Gain;

/// Starts the names of the directories in which runtimes and `scifs run` keep their own files.
const OWN_DIRECTORY_PREFIX: &str = ".scifs-";

#[derive(Debug, Serialize)]
pub(crate) struct JobReport {
    pub(crate) id: String,
    pub(crate) command: String,
    pub(crate) seconds: u64,
    pub(crate) health: Health,
    pub(crate) problems: Vec<String>,
    pub(crate) gain: Gain,
    /// In the order of their ranks.
    pub(crate) hosts: Vec<Host>,
    /// Absent if the program does not use the mount itself.
    #[serde(flatten)]
    pub(crate) files: Option<FileActivity>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) state: HostState,
    /// Absent unless the host has answered.
    #[serde(flatten)]
    pub(crate) load: Option<Load>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HostState {
    Up,
    /// Its programs are stopped, as by Ctrl-Z.
    Stopped,
    Leaving,
    Left,
    Silent,
    Failed,
}

/// [`Usage`] describes the fields that it has too.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Load {
    pub(crate) cpus: u32,
    pub(crate) busy_cpus: f64,
    pub(crate) computing_cpus: f64,
    pub(crate) scifs_cpus: f64,
    pub(crate) programs: Vec<Program>,
    pub(crate) process_bytes: u64,
    /// The shared memory, files and far memory that the host's node holds.
    pub(crate) node_bytes: u64,
    pub(crate) node_budget_bytes: u64,
    #[serde(flatten)]
    pub(crate) traffic: Traffic,
}

impl Load {
    fn new(usage: Usage, node: &Activity) -> Self {
        // The nodes do not count the connections of `scifs spread`, and an interface does not count RDMA.
        let interface = usage.interface_traffic.unwrap_or_default();
        let traffic = Traffic {
            received_bytes_per_second: interface
                .received_bytes_per_second
                .max(node.received_bytes_per_second),
            sent_bytes_per_second: interface.sent_bytes_per_second.max(node.sent_bytes_per_second),
        };
        Self {
            cpus: usage.cpus,
            busy_cpus: usage.busy_cpus,
            computing_cpus: usage.computing_cpus,
            scifs_cpus: usage.scifs_cpus,
            programs: usage.programs,
            process_bytes: usage.process_bytes,
            node_bytes: node.used_bytes,
            node_budget_bytes: node.budget_bytes,
            traffic,
        }
    }
}

impl Host {
    fn new(name: String, node: &NodeReport) -> Self {
        let state = match node.info.state {
            NodeState::Up if node.usage.as_ref().is_some_and(|usage| usage.is_stopped) => HostState::Stopped,
            NodeState::Up => HostState::Up,
            NodeState::Leaving => HostState::Leaving,
            NodeState::Silent => HostState::Silent,
            NodeState::Failed => HostState::Failed,
        };
        // A node has no usage until its rank has started.
        let load = node.activity.map(|activity| Load::new(node.usage.clone().unwrap_or_default(), &activity));
        Self { name, state, load }
    }
}

impl JobReport {
    pub(crate) fn new(job: &RunningJob, report: &Report) -> Self {
        let label = &job.label;
        let hosts = hosts(label, &report.nodes);
        let (levels, problems): (Vec<_>, _) = problems(label, report, &hosts).into_iter().unzip();
        Self {
            id: job.id.clone(),
            command: label.command.clone(),
            seconds: job.age().as_secs(),
            health: levels.into_iter().max().unwrap_or(Health::Ok),
            problems,
            gain: Gain::judge(&hosts, label.is_on_one_machine),
            hosts,
            files: label.has_own_files.then(|| files_of_program(label, report.files.clone())),
        }
    }

    /// Returns the sums that the charts of a job plot.
    pub(crate) fn total(&self) -> Activity {
        let mut total = Activity::default();
        for load in self.hosts.iter().filter_map(|host| host.load.as_ref()) {
            total.busy_cpus += load.busy_cpus;
            total.scifs_cpus += load.scifs_cpus;
            total.used_bytes += load.process_bytes + load.node_bytes;
            total.received_bytes_per_second += load.traffic.received_bytes_per_second;
        }
        total
    }
}

/// Splits the name `HOST-RANK` of a node. Those of `--nodes` have no such form.
fn host_and_rank(node: &str) -> Option<(&str, usize)> {
    let (host, rank) = node.rsplit_once('-')?;
    Some((host, rank.parse().ok()?))
}

/// Returns the name by which the user knows the host of a node.
fn host_name(label: &Label, node: &str) -> String {
    match host_and_rank(node) {
        Some((host, rank)) => label.hosts.get(rank).map_or(host, String::as_str).into(),
        None => node.into(),
    }
}

fn hosts(label: &Label, nodes: &[NodeReport]) -> Vec<Host> {
    // All hosts have joined before a job can be watched, so one without a node has left.
    let left = |name: &String| Host { name: name.clone(), state: HostState::Left, load: None };
    let mut by_rank: BTreeMap<_, _> = label.hosts.iter().map(left).enumerate().collect();
    for (index, node) in nodes.iter().enumerate() {
        let rank = host_and_rank(&node.info.name).map_or(index, |(_, rank)| rank);
        by_rank.insert(rank, Host::new(host_name(label, &node.info.name), node));
    }
    by_rank.into_values().collect()
}

/// Lists what is wrong, the worst first.
fn problems(label: &Label, report: &Report, hosts: &[Host]) -> Vec<(Health, String)> {
    let mut problems = Vec::new();
    if report.cluster.unavailable_pages > 0 {
        let pages = count(report.cluster.unavailable_pages, "page");
        problems.push((Health::Critical, format!("{pages} lost with the hosts that have failed")));
    }
    for Host { name, state, .. } in hosts {
        let text = match state {
            HostState::Silent => format!("{name} does not answer; whatever needs it is waiting"),
            HostState::Failed => format!("{name} has failed"),
            _ => continue,
        };
        problems.push((Health::Degraded, text));
    }
    for ends in &report.cluster.stalled_links {
        let [one, other] = ends.each_ref().map(|node| host_name(label, node));
        problems.push((Health::Degraded, crate::report::describe_stalled_link(&one, &other)));
    }
    problems
}

/// Removes the files of SciFS itself, which include all that have no name, and names the hosts of the rest.
fn files_of_program(label: &Label, mut files: FileActivity) -> FileActivity {
    let is_of_program = |path: &Option<String>| {
        path.as_ref().is_some_and(|path| !path.split('/').any(|name| name.starts_with(OWN_DIRECTORY_PREFIX)))
    };
    files.hot_files.retain(|file| is_of_program(&file.path));
    files.slow_path.retain(|row| is_of_program(&row.path));
    // A named barrier has no file.
    files.locks.retain(|row| row.inode.is_none() || is_of_program(&row.path));
    files.rows_hidden = 0;
    let lock_nodes = files.locks.iter_mut().map(|row| &mut row.node);
    for node in lock_nodes.chain(files.slow_path.iter_mut().map(|row| &mut row.node)) {
        *node = host_name(label, node);
    }
    files
}

#[cfg(test)]
mod tests {
    use scifs_control::reports::sample::{Lock, LockRow, NodeInfo};

    use super::*;

    fn label(hosts: &[&str]) -> Label {
        let hosts = hosts.iter().map(ToString::to_string).collect();
        Label { command: String::new(), hosts, is_on_one_machine: false, has_own_files: true }
    }

    fn node(name: &str, state: NodeState) -> NodeReport {
        let info = NodeInfo {
            number: 0,
            name: name.into(),
            address: String::new(),
            state,
            votes: true,
            leads: false,
        };
        NodeReport { info, activity: None, received_from: BTreeMap::new(), usage: None }
    }

    #[test]
    fn hosts_have_the_names_and_the_order_of_the_command_line() {
        let nodes = [node("lab-a-2", NodeState::Silent), node("lab-z-0", NodeState::Up)];
        let listed = |label| Vec::from_iter(hosts(&label, &nodes).into_iter().map(|it| (it.name, it.state)));
        let [up, left, silent] = [HostState::Up, HostState::Left, HostState::Silent];
        assert_eq!(
            listed(label(&["lab-z", "bob", "alice@carol"])),
            [("lab-z".into(), up), ("bob".into(), left), ("alice@carol".into(), silent)]
        );
        assert_eq!(listed(label(&[])), [("lab-z".into(), up), ("lab-a".into(), silent)]);
    }

    #[test]
    fn only_the_locks_of_the_program_are_listed() {
        let row = |path: Option<&str>| LockRow {
            inode: Some(2),
            path: path.map(Into::into),
            lock: Lock::Flock { exclusive: true },
            waiting: false,
            node: "h-1".into(),
            pid: 7,
        };
        let paths = [Some(".scifs-java-owner-x/0"), Some("state/.scifs-job/leader"), None, Some("state/db")];
        let files = FileActivity { locks: paths.map(row).into(), ..FileActivity::default() };
        let expected = LockRow { node: "bob".into(), ..row(Some("state/db")) };
        assert_eq!(files_of_program(&label(&["h", "bob"]), files).locks, [expected]);
    }
}

//! Derives rates and health from consecutive samples. Field names are part of `scifs top --json`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use scifs_command::nodes::MountedNode;
use scifs_command::text::count;
use scifs_command::{CliError, text};
use scifs_control::exit::Exit;
use scifs_control::reports::sample::{
    ClusterState, Counters, FileActivity, LockRow, NodeInfo, NodeSample, NodeState, Sample, sort_locks,
};
use scifs_jobs::watch::{MEASURING_TIME_MIN, Usage};

use crate::Subject;
use crate::job::JobReport;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Health {
    Ok,
    Degraded,
    /// Some or all data cannot be accessed.
    Critical,
}

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) mountpoint: String,
    pub(crate) health: Health,
    pub(crate) problems: Vec<String>,
    #[serde(flatten)]
    pub(crate) cluster: ClusterState,
    /// The sum over the nodes that answered.
    pub(crate) total: Activity,
    pub(crate) nodes: Vec<NodeReport>,
    #[serde(flatten)]
    pub(crate) files: FileActivity,
    /// If the cluster is a job's, the displays show this instead.
    #[serde(skip)]
    pub(crate) job: Option<JobReport>,
}

impl Report {
    /// Returns the sums that the charts plot.
    pub(crate) fn plotted(&self) -> Activity {
        self.job.as_ref().map_or(self.total, JobReport::total)
    }

    pub(crate) fn condition(&self) -> (Condition, Vec<String>) {
        match &self.job {
            Some(job) => (Condition::Known(job.health), job.problems.clone()),
            None => (Condition::Known(self.health), self.problems.clone()),
        }
    }
}

/// What the first word of a display says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Known(Health),
    /// The report is out of date.
    Unknown,
    /// The report is the last of a job.
    Ended,
}

#[derive(Debug, Serialize)]
pub(crate) struct NodeReport {
    #[serde(flatten)]
    pub(crate) info: NodeInfo,
    /// Absent unless the node answered.
    pub(crate) activity: Option<Activity>,
    /// Bytes per second, by the number of the sender.
    pub(crate) received_from: BTreeMap<u32, f64>,
    #[serde(skip)]
    pub(crate) usage: Option<Usage>,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Activity {
    pub(crate) used_bytes: u64,
    pub(crate) budget_bytes: u64,
    pub(crate) faults_per_second: f64,
    pub(crate) remote_faults_per_second: f64,
    pub(crate) received_bytes_per_second: f64,
    pub(crate) sent_bytes_per_second: f64,
    /// The latency of remote faults, if there were any.
    pub(crate) latency_p50_ns: Option<u64>,
    pub(crate) latency_p99_ns: Option<u64>,
    /// Only the total of a job has these two.
    #[serde(skip)]
    pub(crate) busy_cpus: f64,
    #[serde(skip)]
    pub(crate) scifs_cpus: f64,
}

/// What happened on one node between two samples.
struct Delta {
    seconds: f64,
    counters: Counters,
}

impl Delta {
    fn new(before: &Counters, now: &Counters) -> Self {
        let counters = Counters {
            faults: now.faults.saturating_sub(before.faults),
            remote_faults: increase(&before.remote_faults, &now.remote_faults),
            received_bytes: increase(&before.received_bytes, &now.received_bytes),
            ..*now
        };
        Self { seconds: now.clock_ns.saturating_sub(before.clock_ns).max(1) as f64 / 1e9, counters }
    }

    fn rate(&self, count: u64) -> f64 {
        (count as f64 / self.seconds * 10.0).round() / 10.0
    }
}

fn increase<K: Copy + Ord>(before: &BTreeMap<K, u64>, now: &BTreeMap<K, u64>) -> BTreeMap<K, u64> {
    now.iter().map(|(key, count)| (*key, count.saturating_sub(*before.get(key).unwrap_or(&0)))).collect()
}

impl Activity {
    /// Sums up the selected nodes. What they sent is what the others received from them.
    fn of(deltas: &BTreeMap<u32, Delta>, is_selected: impl Fn(u32) -> bool) -> Self {
        let mut sum = Self::default();
        let mut latencies = BTreeMap::<u64, u64>::new();
        for (number, delta @ Delta { counters, .. }) in deltas {
            let sent = counters.received_bytes.iter().filter(|(sender, _)| is_selected(**sender));
            sum.sent_bytes_per_second += delta.rate(sent.map(|(_, bytes)| bytes).sum());
            if is_selected(*number) {
                sum.used_bytes += counters.used_bytes;
                sum.budget_bytes += counters.budget_bytes;
                sum.faults_per_second += delta.rate(counters.faults);
                sum.remote_faults_per_second += delta.rate(counters.remote_faults.values().sum());
                sum.received_bytes_per_second += delta.rate(counters.received_bytes.values().sum());
                for (ns, n) in counters.remote_faults.iter() {
                    *latencies.entry(*ns).or_default() += n;
                }
            }
        }
        Self { latency_p50_ns: percentile(&latencies, 50), latency_p99_ns: percentile(&latencies, 99), ..sum }
    }
}

fn percentile(buckets: &BTreeMap<u64, u64>, percent: u64) -> Option<u64> {
    let rank = (buckets.values().sum::<u64>() * percent).div_ceil(100).max(1);
    let mut seen = 0;
    buckets.iter().find_map(|(bound, count)| {
        seen += count;
        (seen >= rank).then_some(*bound)
    })
}

/// Requests samples from the daemon of a mount.
pub(crate) struct Sampler {
    subject: Subject,
    /// The latest answer of each node, by its number.
    counters: BTreeMap<u32, Counters>,
    locks: Vec<LockRow>,
}

impl Sampler {
    pub(crate) fn new(subject: Subject) -> Self {
        Self { subject, counters: BTreeMap::new(), locks: Vec::new() }
    }

    /// Takes a sample. Its rates cover the time since the previous one, and are zero in the first.
    pub(crate) fn sample(&mut self) -> Result<Report, CliError> {
        let MountedNode { mountpoint, node } = self.subject.node()?;
        let sample = match node.sample(super::access()) {
            Err(_) if self.subject.has_ended() => {
                return Err(CliError::Reported { message: "the job has ended".into(), exit: Exit::Failed });
            }
            result => result?,
        };
        let mut report = self.report(mountpoint.to_string_lossy().into(), sample);
        if let Subject::Job(job) = &self.subject {
            report.job = Some(JobReport::new(job, &report));
        }
        Ok(report)
    }

    /// Returns a report that covers the next `interval`.
    pub(crate) fn measure(mut self, interval: Duration) -> Result<Report, CliError> {
        let is_job = self.sample()?.job.is_some();
        std::thread::sleep(if is_job { interval.max(MEASURING_TIME_MIN) } else { interval });
        self.sample()
    }

    fn report(&mut self, mountpoint: String, Sample { nodes, cluster, mut files }: Sample) -> Report {
        self.counters.retain(|number, _| nodes.iter().any(|sample| sample.node.number == *number));
        let mut deltas = BTreeMap::new();
        for NodeSample { node, counters, .. } in &nodes {
            if let Some(now) = counters {
                let before = self.counters.insert(node.number, now.clone());
                deltas.insert(node.number, Delta::new(before.as_ref().unwrap_or(now), now));
            }
        }
        let node_report = |NodeSample { node: info, job_note, .. }| {
            let delta = deltas.get(&info.number);
            let rates = delta.into_iter().flat_map(|delta| {
                delta.counters.received_bytes.iter().map(|(sender, bytes)| (*sender, delta.rate(*bytes)))
            });
            let activity = delta.map(|_| Activity::of(&deltas, |number| number == info.number));
            let usage = job_note.and_then(|note| serde_json::from_str(&note).ok());
            NodeReport { activity, received_from: rates.collect(), info, usage }
        };
        let nodes: Vec<_> = nodes.into_iter().map(node_report).collect();

        // A silent node keeps its locks, and is the likeliest reason why others wait.
        files.locks.extend(self.locks.drain(..).filter(|row| is_silent(&nodes, &row.node)));
        sort_locks(&mut files.locks);
        self.locks.clone_from(&files.locks);

        let (levels, problems): (Vec<_>, _) = problems(&mountpoint, &cluster, &nodes).into_iter().unzip();
        let health = levels.into_iter().max().unwrap_or(Health::Ok);
        let total = Activity::of(&deltas, |_| true);
        Report { mountpoint, health, problems, cluster, total, nodes, files, job: None }
    }
}

pub(crate) fn is_silent(nodes: &[NodeReport], name: &str) -> bool {
    nodes.iter().any(|node| node.info.name == name && node.info.state == NodeState::Silent)
}

pub(crate) fn describe_stalled_link(one: &str, other: &str) -> String {
    format!("the link between {one} and {other} drops large packets; check the MTU along its path")
}

/// Lists what is wrong, the worst first.
fn problems(mountpoint: &str, cluster: &ClusterState, nodes: &[NodeReport]) -> Vec<(Health, String)> {
    let mut problems = Vec::new();
    problems.extend(cluster.no_quorum.iter().map(|why| (Health::Critical, why.clone())));
    if cluster.unavailable_pages > 0 {
        let pages = count(cluster.unavailable_pages, "page");
        let text = format!("{pages} unavailable; list the damaged files with: scifs check {mountpoint}");
        problems.push((Health::Critical, text));
    }
    for [one, other] in &cluster.stalled_links {
        problems.push((Health::Degraded, describe_stalled_link(one, other)));
    }
    for (state, what) in [(NodeState::Failed, "failed"), (NodeState::Silent, "no answer from")] {
        let names = nodes.iter().filter(|node| node.info.state == state).map(|node| &*node.info.name);
        let names = names.collect::<Vec<_>>().join(", ");
        problems.extend((!names.is_empty()).then(|| (Health::Degraded, format!("{what}: {names}"))));
    }
    if cluster.replication.under_replicated_files > 0 {
        let files = count(cluster.replication.under_replicated_files, "file");
        let bytes = text::bytes(cluster.replication.under_replicated_bytes);
        let text = format!("{files} under-replicated ({bytes}); if that lasts, add a node or free memory");
        problems.push((Health::Degraded, text));
    }
    for (member, error) in &cluster.checkpoints.errors {
        problems.push((Health::Degraded, format!("the checkpoint on {member} failed: {error}")));
    }
    if cluster.checkpoints.state_missing {
        let text = "no member has state= any more, so changes are not saved; start a node with state=";
        problems.push((Health::Degraded, text.into()));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a sample of two nodes, of which the second receives from the first and has the faults.
    fn sample(seconds: u64, received: u64, latencies: &[(u64, u64)]) -> Sample {
        let node = |number: u32, counters| {
            let name = format!("n{number}");
            let address = String::new();
            let node = NodeInfo { number, name, address, state: NodeState::Up, votes: true, leads: false };
            NodeSample { node, counters: Some(counters), job_note: None }
        };
        let idle = Counters { clock_ns: seconds * 1_000_000_000, ..Counters::default() };
        let received_bytes = [(1, received)].into();
        let remote_faults = latencies.iter().copied().collect();
        let busy = Counters { received_bytes, remote_faults, ..idle.clone() };
        Sample { nodes: vec![node(1, idle), node(2, busy)], cluster: <_>::default(), files: <_>::default() }
    }

    #[test]
    fn rates_and_latencies_cover_only_the_last_interval() {
        let mut sampler = Sampler::new(Subject::Cluster("/dsm".into()));
        let first = sampler.report(String::new(), sample(10, 5000, &[(900, 1000)])).total;
        assert_eq!((first.received_bytes_per_second, first.latency_p50_ns), (0.0, None));
        let report = sampler.report(String::new(), sample(12, 5600, &[(50, 98), (70, 2), (900, 1000)]));
        let [sender, receiver] = [0, 1].map(|node| report.nodes[node].activity.unwrap());
        assert_eq!((sender.sent_bytes_per_second, sender.received_bytes_per_second), (300.0, 0.0));
        assert_eq!((receiver.sent_bytes_per_second, report.nodes[1].received_from[&1]), (0.0, 300.0));
        assert_eq!((report.total.remote_faults_per_second, sender.latency_p50_ns), (50.0, None));
        assert_eq!((receiver.latency_p50_ns, report.total.latency_p99_ns), (Some(50), Some(70)));
    }
}

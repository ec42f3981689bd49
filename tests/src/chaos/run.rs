//! The coordinator. Each round injects one fault, heals it, waits for the cluster and verifies the files.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use clap::{ValueEnum, value_parser};
use indicatif::{ProgressBar, ProgressStyle};
use rustix::process::Signal;
use scifs_harness::Sandbox;
use serde::Serialize;

use super::Result;
use super::abort::{Abort, POLL_INTERVAL};
use super::applications::Applications;
use super::client::Access;
use super::cluster::{Cluster, Paths};
use super::network::{self, Host};
use super::workload::{Counts, Workload, within};
use crate::cluster::Rng;

/// How long the workload runs at least on the healthy cluster before each fault.
const WARM_UP: Duration = Duration::from_millis(1500);

/// How long pages may remain unavailable after all nodes have rejoined, in failure timeouts.
const RESTORE_TIMEOUTS: u32 = 5;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Number of faults; the run continues until it has injected each kind
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u64).range(1..))]
    faults: u64,
    /// Seed for the faults and the workload [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Initial number of nodes; joins and leaves vary it by one
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u8).range(3..=16))]
    nodes: u8,
    /// Failure timeout of the daemons, which also scales the faults; raise it on a busy machine
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u64).range(100..=10_000))]
    failure_timeout_ms: u64,
    /// Replicas of each file; a kill ends one node fewer, but at least one
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..=3))]
    replicas: u8,
    /// Kinds of fault to inject [default: kills, expulsions and restarts with replicas, and otherwise all but kills]
    #[arg(long, value_delimiter = ',')]
    kinds: Vec<Kind>,
    /// The clients on each node
    #[arg(long, value_delimiter = ',', default_value = "syscall,mmap,fast")]
    clients: Vec<Access>,
    /// Path of the scifs binary [default: next to this executable]
    #[arg(long)]
    scifs: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// Stop a daemon for less than the failure timeout
    ShortPause,
    /// Stop a daemon for longer than the failure timeout
    Pause,
    LeaderPause,
    /// Pause or disconnect a node just until it is expelled, which its programs survive
    Expulsion,
    ShortPartition,
    /// Disconnect a node for longer than the failure timeout
    Partition,
    LeaderPartition,
    /// Block the traffic between two nodes
    PartialPartition,
    /// Pause or disconnect two nodes at overlapping times
    TwoAway,
    Join,
    Leave,
    /// Add a node while another is paused or disconnected
    JoinWhileAway,
    LeaveWhileAway,
    /// Restart the first node of a shared join= list while it is disconnected
    FounderRestart,
    /// Stop all nodes, and start them in random order
    ClusterRestart,
    /// Kill daemons and restart them. Without replicas this loses data, so the run must fail
    Kill,
}

/// A fault that lasts until it is healed.
#[derive(Clone, Copy)]
enum Outage {
    Pause(Host),
    Partition(Host),
    PartialPartition(Host, Host),
}

impl Outage {
    fn set(self, cluster: &Cluster<'_>, active: bool) -> Result {
        match self {
            Self::Pause(host) => {
                cluster.signal(host, if active { Signal::STOP } else { Signal::CONT });
                Ok(())
            }
            Self::Partition(host) => host.set_connected(!active),
            Self::PartialPartition(host, peer) => host.set_reachable(peer, !active),
        }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pause(host) => write!(f, "pause {host}"),
            Self::Partition(host) => write!(f, "disconnect {host}"),
            Self::PartialPartition(host, peer) => write!(f, "separate {host} from {peer}"),
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Event {
    /// The number of the fault, counted from 1.
    fault: u64,
    /// The time of day in UTC, as in the daemons' logs.
    time: String,
    action: String,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} fault {}: {}", self.time, self.fault, self.action)
    }
}

#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub seed: u64,
    /// The number of faults after which all data was intact.
    pub faults: u64,
    pub operations: u64,
    /// Operations that ended with EIO or SIGBUS during a fault.
    pub failed_operations: u64,
    /// The acknowledged commits of the databases, and the replacements of files.
    pub commits: u64,
    /// How often a lock passed to another node because its holder's node had failed.
    pub lock_takeovers: u64,
    pub seconds: u64,
    pub failure: Option<String>,
    /// The directory of the daemons' logs, which is kept only after a failure.
    pub logs: Option<PathBuf>,
    pub history: Vec<Event>,
}

/// Runs the test. The process must be in private mount and network namespaces.
pub fn run(options: &Options) -> Result<Report> {
    if options.nodes < 2 * options.replicas - 1 {
        return Err(
            format!("a quorum cannot survive the kills; use --nodes {}", 2 * options.replicas - 1).into()
        );
    }
    let abort = Abort::default();
    let counts = Arc::<Counts>::default();
    let start = Instant::now();
    abort.catch_signals()?;
    let scifs = options.scifs.clone().unwrap_or(std::env::current_exe()?.with_file_name("scifs"));
    let scifs = scifs.canonicalize().map_err(|error| format!("{}: {error}; see --scifs", scifs.display()))?;
    let sandbox = Sandbox::with_program(&scifs, "chaos")?;
    let seed = options.seed.unwrap_or_else(|| unix_time().subsec_micros().into());
    eprintln!("chaos: {} faults on {} nodes, seed {seed}", options.faults, options.nodes);

    let mut report = Report { seed, ..Report::default() };
    // The result is recorded before the teardown, which makes the remaining clients fail.
    match Coordinator::new(options, &sandbox, &abort, &counts, &mut report) {
        Ok(mut coordinator) => coordinator.run().unwrap_or_else(|error| abort.fail(error.to_string())),
        Err(error) => abort.fail(error.to_string()),
    }
    report.failure = abort.check().err().map(|error| error.to_string());
    // A violation comes first, because it is the likely cause of any other failure.
    if let Some(violations) = sandbox.take_violations() {
        report.failure = Some(violations + report.failure.as_deref().unwrap_or_default());
    }
    report.operations = counts.succeeded.load(Ordering::SeqCst);
    report.failed_operations = counts.failed.load(Ordering::SeqCst);
    report.seconds = start.elapsed().as_secs();
    if report.failure.is_some() {
        report.logs = Some(sandbox.keep_logs());
    }
    Ok(report)
}

struct Coordinator<'a> {
    options: &'a Options,
    abort: &'a Abort,
    counts: Arc<Counts>,
    report: &'a mut Report,
    /// Dropped before the workload, because clients cannot exit while their daemon is paused.
    cluster: Cluster<'a>,
    workload: Workload,
    applications: Applications,
    /// Ordered by the time of their last fault.
    members: Vec<Host>,
    spares: Vec<Host>,
    /// The kinds that remain before any is repeated.
    deck: Vec<Kind>,
    has_drawn_each_kind: bool,
    rng: Rng,
    progress: ProgressBar,
}

impl<'a> Coordinator<'a> {
    fn new(
        options: &'a Options,
        sandbox: &'a Sandbox,
        abort: &'a Abort,
        counts: &Arc<Counts>,
        report: &'a mut Report,
    ) -> Result<Self> {
        let mut members: Vec<_> = (0..=options.nodes.into()).map(Host).collect();
        network::create(&members)?;
        let mut cluster = Cluster::new(sandbox, options.failure_timeout_ms, options.replicas, abort);
        for count in 0..options.nodes.into() {
            cluster.start(members[count], &members[..count])?;
            cluster.settle()?;
        }
        let paths = &Paths { scifs: sandbox.program().into(), dir: sandbox.dir.clone() };
        let mut rng = Rng::new(report.seed);
        let workload = Workload::create(
            paths,
            abort,
            counts,
            &members,
            &options.clients,
            options.replicas > 1,
            rng.next_u64(),
        )?;
        let applications = Applications::create(paths, abort, members[0])?;
        let spares = members.split_off(options.nodes.into());
        let style = ProgressStyle::with_template("{bar:30} {pos}/{len} faults, {eta} left: {wide_msg}")?;
        let progress = ProgressBar::new(options.faults).with_style(style);
        Ok(Self {
            options,
            abort,
            counts: Arc::clone(counts),
            report,
            cluster,
            workload,
            applications,
            members,
            spares,
            deck: Vec::new(),
            has_drawn_each_kind: false,
            rng,
            progress,
        })
    }

    fn run(&mut self) -> Result {
        let timeout = Duration::from_millis(self.options.failure_timeout_ms);
        while self.report.faults < self.options.faults || !self.has_drawn_each_kind {
            // Preferring the nodes that have been healthy longest avoids the rejoin backoff of flapping nodes.
            self.members.swap(0, within(&mut self.rng, 0..2));
            // The first member is the victim of most faults.
            let server = self.members[usize::from(self.rng.one_in(5))];
            self.members.iter().try_for_each(|host| self.workload.start(*host))?;
            self.workload.suspend_for(|| self.applications.start(&self.members, server))?;
            self.warm_up()?;
            self.applications.databases.allow_errors();
            let kind = self.next_kind();
            self.has_drawn_each_kind |= self.deck.is_empty();
            self.inject(kind)?;
            // The clients keep running while nodes rejoin.
            let deadline = self.cluster.settle().map(|_| Instant::now() + timeout * RESTORE_TIMEOUTS)?;
            let cluster = &mut self.cluster;
            let abort = self.abort;
            let host = self.members[0];
            self.workload.verify(|| {
                // An expulsion may be committed just after the fault ends, so the view must also be stable.
                let mut previous = cluster.settle()?;
                abort.retry(|| {
                    abort.sleep(POLL_INTERVAL.max(timeout / 8))?;
                    let state = cluster.settle()?;
                    let stable = std::mem::replace(&mut previous, state) == state;
                    let done = stable && (state.unavailable_pages == 0 || Instant::now() > deadline);
                    done.then_some(()).ok_or("the view is still changing".into())
                })?;
                let rolled_back = cluster.check(host)?;
                cluster.wait_for_replicas()?;
                Ok(rolled_back)
            })?;
            self.applications.verify(host)?;
            self.workload.suspend_for(|| self.applications.verify_postgres(host))?;
            self.report.commits =
                self.applications.databases.commits() + self.applications.postgres.commits();
            self.report.lock_takeovers = self.applications.exclusion.takeovers();
            self.report.faults += 1;
            self.progress.inc(1);
        }
        for host in &self.members {
            self.applications.stop(*host)?;
        }
        self.workload.finish()
    }

    /// Waits until the clients and the databases are at work. A fault in an idle cluster would prove little.
    fn warm_up(&self) -> Result {
        let operations = || self.counts.succeeded.load(Ordering::SeqCst);
        let commits = || self.applications.databases.commits();
        let operations_before = operations();
        let commits_before = commits();
        self.abort.sleep(WARM_UP)?;
        self.abort.retry(|| {
            if operations() == operations_before {
                return Err("the clients have completed no operation on the healthy cluster".into());
            }
            if commits() == commits_before {
                return Err("the databases have made no commit on the healthy cluster".into());
            }
            Ok(())
        })
    }

    /// Draws a kind of fault, or first returns the join or leave that makes it possible.
    fn next_kind(&mut self) -> Kind {
        if self.deck.is_empty() {
            self.deck.clone_from(&self.options.kinds);
        }
        if self.deck.is_empty() {
            let is_default = |kind: &&Kind| match kind {
                Kind::FounderRestart | Kind::ClusterRestart | Kind::Expulsion => true,
                Kind::Kill => self.options.replicas > 1,
                _ => self.options.replicas == 1,
            };
            self.deck.extend(Kind::value_variants().iter().filter(is_default));
        }
        let index = within(&mut self.rng, 0..self.deck.len());
        match self.deck[index] {
            Kind::Join | Kind::JoinWhileAway if self.spares.is_empty() => Kind::Leave,
            Kind::Leave | Kind::LeaveWhileAway | Kind::TwoAway | Kind::Kill | Kind::FounderRestart
                if self.spares.len() > 1 =>
            {
                Kind::Join
            }
            _ => self.deck.swap_remove(index),
        }
    }

    fn inject(&mut self, kind: Kind) -> Result {
        let victim = self.members[0];
        let second = self.members[1];
        self.members.rotate_left(1);
        let short = self.percent_of_timeout(10, 100);
        let long = self.percent_of_timeout(110, 250);
        let [away, second_away] = [victim, second]
            .map(|host| if self.rng.one_in(2) { Outage::Pause(host) } else { Outage::Partition(host) });
        match kind {
            Kind::ShortPause => self.outage(Outage::Pause(victim), short),
            Kind::Pause => self.outage(Outage::Pause(victim), long),
            Kind::LeaderPause => self.outage(Outage::Pause(self.cluster.leader()?), short + long),
            Kind::Expulsion => {
                self.record(format!("{away} until it is expelled"));
                self.workload.allow_errors();
                away.set(&self.cluster, true)?;
                self.cluster.wait_for_expulsion(second)?;
                away.set(&self.cluster, false)
            }
            Kind::ShortPartition => self.outage(Outage::Partition(victim), short),
            Kind::Partition => self.outage(Outage::Partition(victim), long),
            Kind::LeaderPartition => self.outage(Outage::Partition(self.cluster.leader()?), short + long),
            Kind::PartialPartition => self.outage(Outage::PartialPartition(victim, second), 2 * long),
            Kind::TwoAway => {
                self.begin(away, 2 * short + long)?;
                self.abort.sleep(2 * short)?;
                self.outage(second_away, long)?;
                away.set(&self.cluster, false)
            }
            Kind::Join => self.join(),
            Kind::JoinWhileAway => {
                self.begin(away, 2 * short + long / 2)?;
                self.abort.sleep(2 * short)?;
                self.join()?;
                self.abort.sleep(long / 2)?;
                away.set(&self.cluster, false)
            }
            Kind::Leave => {
                self.retire(victim)?;
                self.record(format!("{victim} leaves"));
                self.cluster.leave(victim, |_| Ok(()))
            }
            Kind::LeaveWhileAway => {
                self.retire(second)?;
                self.begin(away, 2 * short + long / 2)?;
                self.abort.sleep(2 * short)?;
                self.record(format!("{second} leaves"));
                let heal = |cluster: &Cluster<'_>| {
                    self.abort.sleep(long / 2).and_then(|()| away.set(cluster, false))
                };
                self.cluster.leave(second, heal)
            }
            Kind::FounderRestart => self.restart_founder(victim, 2 * long),
            Kind::ClusterRestart => self.restart_cluster(),
            Kind::Kill if self.options.replicas > 2 => self.kill(&[victim, second], short / 4),
            Kind::Kill => self.kill(&[victim], Duration::ZERO),
        }
    }

    /// Kills daemons under their running clients, and restarts them once the others have noticed.
    fn kill(&mut self, victims: &[Host], interval: Duration) -> Result {
        self.crash(victims, interval)?;
        for &victim in victims {
            self.cluster.start(victim, &self.members)?;
            self.members.push(victim);
        }
        Ok(())
    }

    fn crash(&mut self, victims: &[Host], interval: Duration) -> Result {
        for &victim in victims {
            self.record(format!("kill {victim}"));
            self.workload.prepare_kill(victim);
            self.cluster.signal(victim, Signal::KILL);
            self.abort.sleep(interval)?;
        }
        self.members.retain(|member| !victims.contains(member));
        for &victim in victims {
            // A running client would create files in the bare mountpoint.
            self.workload.stop(victim)?;
            self.applications.stop(victim)?;
            self.cluster.remove(victim);
        }
        self.cluster.settle().map(drop)
    }

    /// Restarts a node that would create the cluster if there were none, while no other can answer it.
    fn restart_founder(&mut self, host: Host, duration: Duration) -> Result {
        if self.options.replicas > 1 {
            self.crash(&[host], Duration::ZERO)?;
        } else {
            self.stop_programs(host)?;
            self.members.retain(|member| *member != host);
            self.record(format!("{host} leaves"));
            self.cluster.leave(host, |_| Ok(()))?;
        }
        self.record(format!("{host} starts, disconnected for {} ms", duration.as_millis()));
        host.set_connected(false)?;
        self.cluster.start(host, &[&[host], &self.members[..]].concat())?;
        self.members.push(host);
        self.abort.sleep(duration)?;
        self.cluster.check_one_cluster();
        host.set_connected(true)
    }

    /// Stops the nodes together or one by one, and starts them with one list. The files must be those of the
    /// newest image.
    fn restart_cluster(&mut self) -> Result {
        for host in self.members.clone() {
            self.stop_programs(host)?;
        }
        if self.rng.one_in(2) {
            self.record(format!("shut down through {}", self.members[0]));
            self.cluster.shut_down(self.members[0])?;
        } else {
            for host in self.shuffled_members() {
                self.record(format!("{host} leaves"));
                self.cluster.leave(host, |_| Ok(()))?;
            }
        }
        for host in self.shuffled_members() {
            self.record(format!("{host} starts"));
            self.cluster.start(host, &self.members)?;
            let delay = self.percent_of_timeout(0, 50);
            self.abort.sleep(delay)?;
        }
        self.cluster.settle()?;
        // The verification needs clients.
        self.workload.start(self.members[0])
    }

    fn shuffled_members(&mut self) -> Vec<Host> {
        let mut hosts = self.members.clone();
        hosts.sort_by_cached_key(|_| self.rng.next_u64());
        hosts
    }

    fn outage(&mut self, outage: Outage, duration: Duration) -> Result {
        self.begin(outage, duration)?;
        self.abort.sleep(duration)?;
        outage.set(&self.cluster, false)
    }

    fn begin(&mut self, outage: Outage, duration: Duration) -> Result {
        self.record(format!("{outage} for {} ms", duration.as_millis()));
        self.workload.allow_errors();
        outage.set(&self.cluster, true)
    }

    fn join(&mut self) -> Result {
        let host = self.spares.remove(0);
        self.record(format!("{host} joins"));
        self.cluster.start(host, &self.members)?;
        self.members.insert(0, host);
        Ok(())
    }

    /// Stops the clients of a host whose daemon is about to exit.
    fn retire(&mut self, host: Host) -> Result {
        self.members.retain(|member| *member != host);
        self.spares.push(host);
        self.stop_programs(host)
    }

    fn stop_programs(&mut self, host: Host) -> Result {
        self.applications.stop(host)?;
        self.workload.stop(host)
    }

    fn percent_of_timeout(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(self.options.failure_timeout_ms * self.rng.between(from, to) / 100)
    }

    fn record(&mut self, action: String) {
        let now = unix_time();
        let hours = now.as_secs() / 3600 % 24;
        let minutes = now.as_secs() / 60 % 60;
        let seconds = now.as_secs() % 60;
        let time = format!("{hours:02}:{minutes:02}:{seconds:02}.{:03}", now.subsec_millis());
        self.progress.set_message(action.clone());
        let event = Event { fault: self.report.faults + 1, time, action };
        if self.progress.is_hidden() {
            eprintln!("{event}");
        }
        self.report.history.push(event);
    }
}

fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

//! Forms a private cluster among the ranks of a job, with one node per host, and ends it with the job.
//!
//! 1. Rank 0 opens the [`hub`], and leaves an [`invitation`] in a directory that the hosts share.
//! 2. Every rank reads it, and connects to the hub over an encrypted [`channel`].
//! 3. Once all have arrived, the hub sends a random secret to the lowest rank of each host, which starts a
//!    [`node`]. That of rank 0 creates the cluster, and the others join it.
//! 4. The nodes hold pages, so they run until every rank has finished.
//!
//! With `--hosts`, the launcher gives each rank an [`Arrangement`], which replaces the invitation and has the
//! secret.
//!
//! The channels do not depend on the cluster. They thus also carry the failures of a cluster that has not
//! formed yet or has lost its quorum, and a rank that is killed is noticed at once.

mod attendance;
mod channel;
mod directory;
mod door;
mod error;
mod handshakes;
mod hub;
mod invitation;
mod leave;
mod messages;
mod network;
mod node;
mod patience;

use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::thread;
use std::time::Duration;

use scifs_command::CliError;
use scifs_control::options::Options;
use serde::{Deserialize, Serialize};

use crate::daemon::{Cause, Detach, News};
use crate::failure::Failure;
use crate::lines;
use crate::memory::with_any_size;
use crate::rendezvous::Place;
use crate::supervisor::Supervisor;
use crate::text::complain;
use channel::Silence;
use error::ClusterError;
use hub::Hub;
use leave::Answer;
use messages::{Arrival, Instruction, NodePlan, Report};
use node::Node;

pub(crate) use channel::Channel;
pub(crate) use directory::{Paths, remove_abandoned};
pub(crate) use door::{Door, probe};
pub use leave::{is_node_of_hosts, leave_job};
pub(crate) use messages::{Announcement, Endpoint, Host, Key, LostRank};
pub use network::Network;
pub(crate) use network::{Address, addresses};
pub(crate) use patience::Patience;

/// The least time for which a job without `--hosts` waits for a silent rank.
const SILENCE_LIMIT_MIN: Duration = Duration::from_secs(30);

/// How the ranks find the hub.
#[derive(Clone, Debug)]
pub(crate) enum Meeting {
    /// This directory holds the invitation. A job of one rank needs none.
    SharedDir(Option<PathBuf>),
    Arranged(Arrangement),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Arrangement {
    pub(crate) hub: SocketAddr,
    pub(crate) key: Key,
    /// That of this rank's node.
    pub(crate) endpoint: Endpoint,
    pub(crate) patience: Patience,
}

#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// Its timeout applies to the arrival of the ranks, and then again to the mounts.
    pub(crate) place: Place,
    pub(crate) meeting: Meeting,
    pub(crate) network: Network,
    /// The lists of mount options.
    pub(crate) options: Vec<String>,
    pub(crate) detach: Detach,
}

/// Finds the mistakes that would otherwise show only once all ranks have arrived.
pub(crate) fn check_options(lists: &[String]) -> Result<(), CliError> {
    let options = Options::load(lists, None)?;
    for (option, is_given, advice) in [
        ("name", options.name.is_some(), "nodes are named after their host and rank"),
        ("listen", options.listen.is_some(), "choose the network with --interface"),
        ("join", !options.join.is_empty(), "the nodes find each other"),
        ("found_without", !options.found_without.is_empty(), "the nodes find each other"),
        ("secret", options.secret.is_some(), "every job gets a random secret"),
        ("state", options.state.is_some(), "use scifs checkpoint and scifs restore in the command"),
    ] {
        if is_given {
            return Err(ClusterError::Option { option, advice }.into());
        }
    }
    Ok(())
}

impl Config {
    pub(crate) fn arrangement(&self) -> Option<&Arrangement> {
        match &self.meeting {
            Meeting::SharedDir(_) => None,
            Meeting::Arranged(arrangement) => Some(arrangement),
        }
    }

    /// Returns the silence after which a rank or the hub counts as lost.
    fn silence_limit(&self) -> Duration {
        if let Some(arrangement) = self.arrangement() {
            return arrangement.patience.limit();
        }
        // The launcher has checked the options.
        let of_nodes =
            Options::load(&with_any_size(&self.options), None).map_or(0, |it| it.failure_timeout_ms);
        SILENCE_LIMIT_MIN.max(Duration::from_millis(of_nodes))
    }

    pub(crate) fn describe_rank(&self) -> String {
        describe_rank(self.place.rank)
    }
}

/// Identifies a rank of this host in a message that other hosts may print.
pub(crate) fn describe_rank(rank: u32) -> String {
    format!("rank {rank} on {}", host_name())
}

/// What the owner of a [`JobCluster`] must act on.
#[derive(Debug)]
pub(crate) enum Change {
    /// All hosts have mounted.
    Ready(Paths),
    /// This or another rank has failed. The nodes that are left still run until all ranks have finished.
    Failed(Failure),
    Announced(Announcement),
    /// This host has signalled the rank to end.
    ShuttingDown,
    /// The host is leaving, and nothing of the program is here any more. The owner ends its command, and then
    /// calls [`JobCluster::hand_over`].
    Evacuated,
    /// No rank needs this host's node any more.
    Ended,
}

/// A message from a background thread, for [`JobCluster::handle`].
#[derive(Debug)]
pub(crate) struct Input(Message);

impl Input {
    /// Says that the host is shutting down.
    pub(crate) const SHUTDOWN: Self = Self(Message::Shutdown);
}

impl From<LostRank> for Input {
    fn from(lost: LostRank) -> Self {
        Self(Message::Lost(lost))
    }
}

impl From<Announcement> for Input {
    fn from(news: Announcement) -> Self {
        Self(Message::Announce(news))
    }
}

#[derive(Debug)]
enum Message {
    Connected(Result<Channel, ClusterError>),
    Instruction(Instruction),
    Disconnected,
    Node(News),
    Lost(LostRank),
    Announce(Announcement),
    Shutdown,
    /// Contains the connection of `scifs leave`.
    Leave(UnixStream),
    HandoverBlocked(String),
}

/// One rank's part of a job's cluster. The owner passes its supervisor's inputs to [`Self::handle`], and the
/// exits of its helpers to [`Self::on_exit`].
#[derive(Debug)]
pub(crate) struct JobCluster {
    config: Config,
    /// The connection to the hub, once it exists.
    channel: Option<Channel>,
    /// The hub has said its last word, or is lost.
    has_ended: bool,
    /// Only rank 0 has the hub.
    hub: Option<Hub>,
    /// Only the lowest rank of a host has the node.
    node: Option<Node>,
    is_handing_over: bool,
    /// The commands that wait for this host to leave.
    requesters: Vec<UnixStream>,
}

impl JobCluster {
    /// Starts to form the cluster. Rank 0 of an arranged meeting has inherited the `listener`.
    pub(crate) fn form<T>(
        config: Config,
        listener: Option<TcpListener>,
        supervisor: &Supervisor<Input, T>,
    ) -> Result<Self, CliError> {
        let mut cluster = Self {
            config,
            channel: None,
            has_ended: false,
            hub: None,
            node: None,
            is_handing_over: false,
            requesters: Vec::new(),
        };
        if cluster.config.place.rank == 0 {
            let (hub, channel) = Hub::open(&cluster.config, listener)?;
            cluster.hub = Some(hub);
            cluster.arrive(channel, supervisor);
        } else {
            let config = cluster.config.clone();
            let inputs = supervisor.inputs();
            thread::spawn(move || inputs.send(Input(Message::Connected(invitation::accept(&config)))));
        }
        Ok(cluster)
    }

    pub(crate) fn on_exit(&self, pid: u32, status: ExitStatus) {
        if let Some(node) = &self.node {
            node.daemon().on_exit(pid, status);
        }
    }

    /// Advances the protocol, and returns the changes that follow from the input.
    pub(crate) fn handle<T>(&mut self, input: Input, supervisor: &mut Supervisor<Input, T>) -> Vec<Change> {
        self.try_handle(input.0, supervisor).unwrap_or_else(|error| {
            let mut failure = Failure::from(error);
            // With `--hosts`, the node of rank 0 is the only voter.
            failure.is_fatal |= self.hub.is_some() && self.config.arrangement().is_some();
            self.fail(failure.clone());
            vec![Change::Failed(failure)]
        })
    }

    fn try_handle<T>(
        &mut self,
        message: Message,
        supervisor: &mut Supervisor<Input, T>,
    ) -> Result<Vec<Change>, ClusterError> {
        match message {
            Message::Connected(channel) => self.arrive(channel?, supervisor),
            Message::Instruction(Instruction::StartNode(plan)) => self.start_node(&plan, supervisor)?,
            Message::Instruction(Instruction::Run { id, node_rank }) => {
                return Ok(vec![Change::Ready(Paths::new(&id, node_rank))]);
            }
            Message::Instruction(Instruction::Abort(failure)) => return Ok(vec![Change::Failed(failure)]),
            Message::Instruction(Instruction::Mute) => {
                self.mute();
                self.report(&Report::Finished);
            }
            Message::Instruction(Instruction::End) => {
                self.has_ended = true;
                return Ok(vec![Change::Ended]);
            }
            Message::Disconnected if self.is_connected() => {
                self.has_ended = true;
                return Ok(vec![Change::Failed(Failure::from(ClusterError::HubLost)), Change::Ended]);
            }
            Message::Disconnected => {}
            Message::Announce(news) => self.report(&Report::Announce(news)),
            Message::Instruction(Instruction::Announce(news)) => return Ok(vec![Change::Announced(news)]),
            Message::Lost(LostRank(rank)) => {
                if let Some(hub) = &self.hub {
                    hub.lose(rank);
                }
            }
            Message::Node(News::Mounted(identity)) => {
                self.report(&Report::Mounted { address: identity.address })
            }
            Message::Node(News::Failed(cause)) => self.on_node_failure(cause)?,
            Message::Shutdown => return Ok(vec![Change::ShuttingDown]),
            Message::Leave(requester) => self.ask_to_leave(Some(requester)),
            Message::Instruction(Instruction::Delay(message)) => self.answer(&Answer::Blocked(message)),
            Message::Instruction(Instruction::Stay(reason)) => {
                self.answer(&Answer::Refused(reason));
                self.requesters.clear();
            }
            Message::Instruction(Instruction::Leave) => return Ok(vec![Change::Evacuated]),
            Message::HandoverBlocked(blocker) => {
                let message = format!("{} stays until its pages are safe: {blocker}", host_name());
                complain(&message);
                self.answer(&Answer::Blocked(message));
            }
        }
        Ok(Vec::new())
    }

    fn on_node_failure(&self, cause: Cause) -> Result<(), ClusterError> {
        match cause {
            Cause::Exited { status, .. } if status.success() && self.is_handing_over => {
                self.report(&Report::Left);
                self.answer(&Answer::Left);
                return Ok(());
            }
            Cause::Exited { .. } => self.report(&Report::NodeExited),
            Cause::Unreachable(_) => {}
        }
        Err(node::explain(cause))
    }

    /// Without a `requester`, the job fails if it cannot do without this host.
    pub(crate) fn ask_to_leave(&mut self, requester: Option<UnixStream>) {
        self.report(&Report::Leaving { is_forced: requester.is_none() });
        self.requesters.extend(requester);
    }

    /// Tells the hub that the program has ended, so that no host is worth waiting for any more.
    pub(crate) fn give_up_silent_hosts(&self) {
        self.report(&Report::Impatient);
    }

    /// Lets the node hand over its pages and exit. [`Change::Ended`] follows.
    pub(crate) fn hand_over<T>(&mut self, supervisor: &Supervisor<Input, T>) {
        let Some(node) = &self.node else { return };
        self.is_handing_over = true;
        node.daemon().mute();
        let control = node::control(node.paths(), self.config.place.rank);
        let inputs = supervisor.inputs();
        thread::spawn(move || {
            leave::hand_over(&control, |it| inputs.send(Input(Message::HandoverBlocked(it))))
        });
    }

    fn answer(&self, answer: &Answer) {
        for requester in &self.requesters {
            lines::send(requester, answer);
        }
    }

    fn arrive<T>(&mut self, channel: Channel, supervisor: &Supervisor<Input, T>) {
        channel.send(&Report::Arrived(Arrival::of_this_process(&self.config)));
        self.channel = Some(channel.clone());
        let inputs = supervisor.inputs();
        channel.keep_watch(self.config.silence_limit(), move |silence| {
            if matches!(silence, Silence::TooLong) {
                inputs.send(Input(Message::Disconnected));
            }
        });
        let inputs = supervisor.inputs();
        thread::spawn(move || {
            while let Ok(instruction) = channel.receive() {
                inputs.send(Input(Message::Instruction(instruction)));
            }
            inputs.send(Input(Message::Disconnected));
        });
    }

    fn start_node<T>(
        &mut self,
        plan: &NodePlan,
        supervisor: &mut Supervisor<Input, T>,
    ) -> Result<(), ClusterError> {
        remove_abandoned(self.config.detach);
        let runtime = &self.node.insert(Node::start(&self.config, plan, supervisor)?).paths().runtime;
        if self.config.arrangement().is_some() {
            let inputs = supervisor.inputs();
            leave::listen(runtime, move |requester| inputs.send(Input(Message::Leave(requester))))
                .map_err(ClusterError::local("create a socket in", runtime))?;
        }
        Ok(())
    }

    fn report(&self, report: &Report) {
        if let Some(channel) = &self.channel {
            channel.send(report);
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.channel.is_some() && !self.has_ended
    }

    /// Makes the job fail on all ranks.
    pub(crate) fn fail(&self, failure: Failure) {
        self.mute();
        self.report(&Report::Failed(failure));
    }

    fn mute(&self) {
        if let Some(node) = &self.node {
            node.daemon().mute();
        }
    }

    /// Declares that this rank no longer uses the cluster. Returns whether [`Change::Ended`] is still to
    /// come.
    pub(crate) fn finish(&self) -> bool {
        self.report(&Report::Finished);
        self.is_connected()
    }

    /// Kills the node, and removes its mount and files. Before [`Change::Ended`], this makes the job fail.
    pub(crate) fn close(self) -> Result<(), CliError> {
        let disconnect = || {
            if let Some(channel) = &self.channel {
                channel.close();
            }
        };
        // The hub may not have told all ranks how the job ended.
        if let Some(hub) = self.hub {
            disconnect();
            hub.join();
        }
        let stopped = self.node.map_or(Ok(()), |node| node.stop(self.config.detach));
        // The hub takes this for the proof that the node has exited.
        disconnect();
        stopped
    }
}

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn random<const N: usize>() -> Result<[u8; N], ClusterError> {
    scifs_command::random().map_err(ClusterError::Random)
}

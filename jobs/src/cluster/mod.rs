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

mod channel;
mod directory;
mod door;
mod error;
mod handshakes;
mod hub;
mod invitation;
mod messages;
mod network;
mod node;

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::ExitStatus;
use std::thread;

use scifs_command::CliError;
use scifs_control::options::Options;
use serde::{Deserialize, Serialize};

use crate::daemon::{Detach, News};
use crate::failure::Failure;
use crate::rendezvous::Place;
use crate::supervisor::Supervisor;
use channel::Channel;
use error::ClusterError;
use hub::Hub;
use messages::{Arrival, Instruction, NodePlan, Report};
use node::Node;

pub(crate) use directory::{Paths, remove_abandoned};
pub(crate) use door::{Door, probe};
pub(crate) use messages::{Announcement, Endpoint, Host, Key, LostRank};
pub use network::Network;
pub(crate) use network::{Address, addresses};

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
    /// No rank needs this host's node any more.
    Ended,
}

/// A message from a background thread, for [`JobCluster::handle`].
#[derive(Debug)]
pub(crate) struct Input(Message);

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
}

/// One rank's part of a job's cluster. The owner passes its supervisor's inputs to [`Self::handle`], and the
/// exits of its helpers to [`Self::on_exit`].
#[derive(Debug)]
pub(crate) struct JobCluster {
    config: Config,
    /// The connection to the hub, while it exists.
    channel: Option<Channel>,
    /// Only rank 0 has the hub.
    hub: Option<Hub>,
    /// Only the lowest rank of a host has the node.
    node: Option<Node>,
}

impl JobCluster {
    /// Starts to form the cluster. Rank 0 of an arranged meeting has inherited the `listener`.
    pub(crate) fn form<T>(
        config: Config,
        listener: Option<TcpListener>,
        supervisor: &Supervisor<Input, T>,
    ) -> Result<Self, CliError> {
        let mut cluster = Self { config, channel: None, hub: None, node: None };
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
            let failure = Failure::from(error);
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
                self.disconnect();
                return Ok(vec![Change::Ended]);
            }
            Message::Disconnected if self.channel.is_some() => {
                self.disconnect();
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
            Message::Node(News::Failed(cause)) => return Err(node::explain(cause)),
        }
        Ok(Vec::new())
    }

    fn arrive<T>(&mut self, channel: Channel, supervisor: &Supervisor<Input, T>) {
        channel.send(&Report::Arrived(Arrival::of_this_process(&self.config)));
        self.channel = Some(channel.clone());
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
        self.node = Some(Node::start(&self.config, plan, supervisor)?);
        Ok(())
    }

    fn report(&self, report: &Report) {
        if let Some(channel) = &self.channel {
            channel.send(report);
        }
    }

    fn disconnect(&mut self) {
        if let Some(channel) = self.channel.take() {
            channel.close();
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.channel.is_some()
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
        self.channel.is_some()
    }

    /// Kills the node, and removes its mount and files. Before [`Change::Ended`], this makes the job fail.
    pub(crate) fn close(mut self) -> Result<(), CliError> {
        self.disconnect();
        // The hub may not have told all ranks how the job ended.
        if let Some(hub) = self.hub {
            hub.join();
        }
        self.node.map_or(Ok(()), |node| node.stop(self.config.detach))
    }
}

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn random<const N: usize>() -> Result<[u8; N], ClusterError> {
    scifs_command::random().map_err(ClusterError::Random)
}

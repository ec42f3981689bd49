//! The hub: a thread of rank 0 that gathers the ranks, has the nodes started and decides when the job ends.
//!
//! Rank 0 connects to it like any other rank.

mod absences;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::attendance::{Attendance, Evacuation};
use super::channel::{Channel, Silence};
use super::door::Door;
use super::error::ClusterError;
use super::invitation::{Invitation, Published};
use super::messages::{Arrival, Endpoint, Instruction, Key, NodePlan, Report};
use super::{Config, Meeting, addresses, host_name, random};
use crate::error::JobError;
use crate::failure::Failure;
use crate::rank::describe_ranks;
use crate::rendezvous::Gathering;

#[derive(Debug)]
pub(super) struct Hub {
    thread: JoinHandle<()>,
    inputs: Sender<Input>,
}

impl Hub {
    /// Starts the hub, and returns it with the channel of rank 0. It runs until that channel is closed.
    pub(super) fn open(
        config: &Config,
        inherited: Option<TcpListener>,
    ) -> Result<(Self, Channel), ClusterError> {
        let ((listener, addresses), key) = match inherited.zip(config.arrangement()) {
            Some((listener, arrangement)) => ((listener, vec![arrangement.hub]), arrangement.key),
            None => (listen(config)?, Key::random()?),
        };
        let invitation = Invitation { job: config.place.name.clone(), addresses, key };
        let (sender, inputs) = unbounded();
        let arrivals = sender.clone();
        // Sending fails only after the hub has ended.
        let door = Door::open(listener, key, move |visit| match visit {
            Ok((channel, Report::Arrived(arrival))) => drop(arrivals.send(Input::Arrived(channel, arrival))),
            Ok(_) => {}
            Err(error) => drop(arrivals.send(Input::CannotAccept(error))),
        });
        // The last address is loopback, unless the user has chosen an interface.
        let own_address = invitation.addresses[invitation.addresses.len() - 1];
        let channel = Channel::connect(own_address, &invitation.key).map_err(ClusterError::Listen)?;
        let state = State {
            config: config.clone(),
            id: format!("{:016x}", u64::from_ne_bytes(random()?)),
            secret: Key::random()?,
            invitation,
            sender: sender.clone(),
            seats: BTreeMap::new(),
            attendance: None,
            has_program_ended: false,
            phase: Phase::Gathering {
                gathering: Gathering::new(&config.place),
                _door: door,
                published: None,
            },
        };
        Ok((Self { thread: thread::spawn(move || state.run(&inputs)), inputs: sender }, channel))
    }

    /// Fails the job if a rank that has not arrived yet never will.
    pub(super) fn lose(&self, rank: u32) {
        // Sending fails only after the hub has ended.
        let _ = self.inputs.send(Input::Excluded(rank));
    }

    pub(super) fn join(self) {
        // A panic has already been printed.
        let _ = self.thread.join();
    }
}

/// Returns a listener, and at least one address of it.
fn listen(config: &Config) -> Result<(TcpListener, Vec<SocketAddr>), ClusterError> {
    let only = match config.network.addresses_of_interface()? {
        Some(own) => Some(own[0].ip),
        None if config.place.size == 1 => Some(Ipv4Addr::LOCALHOST.into()),
        None => None,
    };
    let listener = config.network.listen(only)?;
    let port = listener.local_addr().map_err(ClusterError::Listen)?.port();
    if let Some(ip) = only {
        return Ok((listener, vec![SocketAddr::new(ip, port)]));
    }
    let all = addresses().map_err(ClusterError::Listen)?;
    // The host's name usually identifies the cluster's network. It may also resolve to loopback, or not at all.
    let named: Vec<_> = (host_name(), 0).to_socket_addrs().into_iter().flatten().map(|it| it.ip()).collect();
    let mut ips: Vec<_> = all.iter().map(|it| it.ip).filter(|ip| !ip.is_loopback()).collect();
    ips.sort_by_key(|ip| !named.contains(ip));
    ips.push(Ipv4Addr::LOCALHOST.into());
    Ok((listener, ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect()))
}

enum Input {
    Arrived(Channel, Arrival),
    Report(u32, Report),
    /// The connection to a rank has ended, with this error.
    Lost(u32, io::ErrorKind),
    Silence(u32, Silence),
    Evacuation(u32, Evacuation),
    Excluded(u32),
    CannotAccept(io::Error),
}

enum Phase {
    /// Some ranks have not arrived. The invitation is published once rank 0 has.
    Gathering {
        gathering: Gathering,
        _door: Door,
        published: Option<Published>,
    },
    /// The nodes of these ranks have not mounted.
    Mounting {
        pending: Vec<u32>,
        deadline: Instant,
    },
    Running,
    /// All ranks have finished, and have been told to mute their nodes.
    Muting,
    Failed(Failure),
}

/// A rank that has arrived.
struct Seat {
    channel: Channel,
    arrival: Arrival,
    /// The lowest rank of the same host. It is known once all ranks have arrived.
    node_rank: u32,
    /// The address of its node, once that has mounted.
    node_address: Option<String>,
    is_finished: bool,
    /// The job has failed or goes on without it, and no longer listens to it.
    is_dismissed: bool,
}

impl Seat {
    fn is_on_another_machine(&self) -> bool {
        self.channel.peer_ip() != self.channel.local_ip()
    }
}

struct State {
    config: Config,
    id: String,
    secret: Key,
    invitation: Invitation,
    sender: Sender<Input>,
    seats: BTreeMap<u32, Seat>,
    /// A job with `--hosts` has this once its nodes have mounted.
    attendance: Option<Attendance>,
    has_program_ended: bool,
    phase: Phase,
}

impl State {
    fn run(mut self, inputs: &Receiver<Input>) {
        loop {
            let input = match &self.phase {
                Phase::Gathering { gathering, .. } => inputs.recv_deadline(gathering.deadline()).ok(),
                Phase::Mounting { deadline, .. } => inputs.recv_deadline(*deadline).ok(),
                // In an arranged meeting, another rank can fail before rank 0 has arrived.
                _ if self.seats.contains_key(&0) && self.seats.values().all(|seat| seat.is_finished) => break,
                _ => inputs.recv().ok(),
            };
            match input {
                Some(Input::Arrived(channel, arrival)) => self.on_arrival(channel, arrival),
                Some(Input::Report(rank, report)) => self.on_report(rank, report),
                // A rank that has arrived notices the end of its helper, and reports that itself.
                Some(Input::Excluded(rank)) if self.seats.contains_key(&rank) => {}
                Some(Input::Excluded(rank)) => self.abort(Failure::from(ClusterError::EndedEarly(rank))),
                Some(Input::Lost(rank, cause)) => {
                    self.on_disconnection(rank, cause);
                    if rank == 0 {
                        break;
                    }
                }
                Some(Input::Silence(rank, silence)) => self.on_silence(rank, silence),
                Some(Input::Evacuation(rank, news)) => self.on_evacuation(rank, news),
                Some(Input::CannotAccept(error)) => self.abort(Failure::from(ClusterError::Listen(error))),
                None => self.on_timeout(),
            }
        }
        self.tell_all(&Instruction::End);
    }

    fn on_report(&mut self, rank: u32, report: Report) {
        match report {
            Report::NodeExited => self.remove_node_of(rank),
            _ if self.seats[&rank].is_dismissed => {}
            Report::Mounted { address } => self.on_mounted(rank, &address),
            Report::Failed(failure) if self.can_do_without(rank) => self.go_on_without(rank, &failure),
            Report::Failed(failure) => self.abort(failure),
            Report::Leaving { is_forced } => self.on_leaving(rank, is_forced),
            Report::Impatient => self.give_up_silent_hosts(),
            Report::Left => self.on_left(rank),
            Report::Finished => self.finish(rank),
            Report::Arrived(_) => {}
            Report::Announce(news) => self.tell_all(&Instruction::Announce(news)),
        }
    }

    fn tell_all(&self, instruction: &Instruction) {
        for seat in self.seats.values().filter(|seat| !seat.is_dismissed) {
            seat.channel.send(instruction);
        }
    }

    fn on_arrival(&mut self, channel: Channel, arrival: Arrival) {
        let rank = arrival.place.rank;
        if let Err(error) = arrival.place.check_size(self.config.place.size) {
            self.abort(Failure::fatal(error));
        } else if let Some(seat) = self.seats.get(&rank) {
            let holder = format!("on {}", seat.arrival.host.name);
            self.abort(Failure::fatal(JobError::Duplicate {
                rank,
                name: self.config.place.name.clone(),
                holder,
            }));
        }
        if let Phase::Failed(failure) = &self.phase {
            channel.send(&Instruction::Abort(failure.clone()));
            if rank > 0 || self.seats.contains_key(&0) {
                return channel.send(&Instruction::End);
            }
        }
        let seat = Seat {
            channel: channel.clone(),
            arrival,
            node_rank: rank,
            node_address: None,
            is_finished: false,
            is_dismissed: false,
        };
        self.seats.insert(rank, seat);
        // Sending fails only after the hub has ended.
        let inputs = self.sender.clone();
        channel
            .keep_watch(self.config.silence_limit(), move |it| drop(inputs.send(Input::Silence(rank, it))));
        let inputs = self.sender.clone();
        thread::spawn(move || {
            loop {
                match channel.receive() {
                    Ok(report) => drop(inputs.send(Input::Report(rank, report))),
                    Err(error) => return drop(inputs.send(Input::Lost(rank, error.kind()))),
                }
            }
        });
        self.gather();
    }

    /// Starts the nodes once all ranks have arrived, and invites them until then.
    fn gather(&mut self) {
        let Phase::Gathering { gathering, published, .. } = &mut self.phase else { return };
        match gathering.is_complete(|rank| self.seats.contains_key(&rank)) {
            Ok(true) => self.start_first_node(),
            Ok(false) if published.is_some() || self.config.arrangement().is_some() => {}
            Ok(false) => match self.invitation.publish(&self.config) {
                Ok(file) => *published = Some(file),
                Err(error) => self.abort(Failure::from(error)),
            },
            Err(absence) => {
                let error = match self.config.meeting.clone() {
                    Meeting::SharedDir(dir) => ClusterError::Absent { absence, dir: dir.unwrap_or_default() },
                    Meeting::Arranged(_) => ClusterError::NotStarted(absence),
                };
                self.abort(Failure::from(error));
            }
        }
    }

    fn start_first_node(&mut self) {
        let mut node_ranks = HashMap::new();
        for (rank, seat) in &mut self.seats {
            seat.node_rank = *node_ranks.entry(seat.arrival.host.clone()).or_insert(*rank);
        }
        let mut pending: Vec<_> = node_ranks.into_values().collect();
        pending.sort_unstable();
        self.phase = Phase::Mounting { pending, deadline: Instant::now() + self.config.place.timeout };
        self.start_node(0, None);
    }

    fn start_node(&self, rank: u32, join: Option<&str>) {
        let served = self.seats.values().filter(|seat| seat.node_rank == rank);
        let mut cpus: Vec<_> = served.flat_map(|seat| seat.arrival.cpus.iter().copied()).collect();
        cpus.sort_unstable();
        cpus.dedup();
        let endpoint = match self.config.meeting {
            Meeting::SharedDir(_) => Some(Endpoint { secret: self.secret, listen: self.listen_ip(rank) }),
            Meeting::Arranged(_) => None,
        };
        let plan = NodePlan { id: self.id.clone(), endpoint, join: join.map(Into::into), cpus };
        self.seats[&rank].channel.send(&Instruction::StartNode(plan));
    }

    /// Chooses the address of a node from those of the channels, which are known to work between the hosts.
    fn listen_ip(&self, rank: u32) -> IpAddr {
        let seat = &self.seats[&rank];
        if seat.is_on_another_machine() {
            return seat.channel.peer_ip();
        }
        let remote = self.seats.values().find(|seat| seat.is_on_another_machine());
        remote.unwrap_or(&self.seats[&0]).channel.local_ip()
    }

    fn on_mounted(&mut self, rank: u32, address: &str) {
        self.seat_mut(rank).node_address = Some(address.into());
        let Phase::Mounting { pending, .. } = &mut self.phase else { return };
        pending.retain(|other| *other != rank);
        if pending.is_empty() {
            if let Err(error) = self.open_roster() {
                return self.abort(Failure::from(error));
            }
            self.phase = Phase::Running;
            for seat in self.seats.values() {
                seat.channel.send(&Instruction::Run { id: self.id.clone(), node_rank: seat.node_rank });
            }
        } else if rank == 0 {
            for other in pending.clone() {
                self.start_node(other, Some(address));
            }
        }
    }

    fn seat_mut(&mut self, rank: u32) -> &mut Seat {
        self.seats.get_mut(&rank).expect("the rank has arrived")
    }

    fn finish(&mut self, rank: u32) {
        self.seat_mut(rank).is_finished = true;
        if matches!(self.phase, Phase::Running) && self.seats.values().all(|seat| seat.is_finished) {
            self.phase = Phase::Muting;
            for seat in self.seats.values_mut().filter(|seat| !seat.is_dismissed) {
                seat.is_finished = false;
                seat.channel.send(&Instruction::Mute);
            }
        }
    }

    /// Tells all ranks of the first failure. Later ones are likely to be its effects.
    fn abort(&mut self, failure: Failure) {
        // A restartable job may have survived the first failure, and must still learn of a fatal one.
        if matches!(&self.phase, Phase::Failed(first) if first.is_fatal || !failure.is_fatal) {
            return;
        }
        self.phase = Phase::Failed(failure.clone());
        self.tell_all(&Instruction::Abort(failure));
    }

    fn on_timeout(&mut self) {
        let Phase::Mounting { pending, .. } = &self.phase else { return self.gather() };
        // The others start only after rank 0.
        let late = if pending.contains(&0) { &[0] } else { &pending[..] };
        let ranks = describe_ranks(late.iter().copied());
        let seconds = self.config.place.timeout.as_secs();
        self.abort(Failure::from(ClusterError::NotMounted { ranks, seconds }));
    }
}

//! The hub: a thread of rank 0 that gathers the ranks, has the nodes started and decides when the job ends.
//!
//! Rank 0 connects to it like any other rank.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::Mutex;
use rustix::io::Errno;

use super::channel::Channel;
use super::error::ClusterError;
use super::handshakes::Handshakes;
use super::invitation::{Invitation, Published};
use super::messages::{Arrival, Instruction, Key, NodePlan, Report};
use super::{Config, host_name, random};
use crate::error::JobError;
use crate::failure::Failure;
use crate::rank::describe_ranks;
use crate::rendezvous::Gathering;
use crate::sys::interface_addresses;

#[derive(Debug)]
pub(super) struct Hub(JoinHandle<()>);

impl Hub {
    /// Starts the hub, and returns it with the channel of rank 0. It runs until that channel is closed.
    pub(super) fn open(config: &Config) -> Result<(Self, Channel), ClusterError> {
        let (listener, addresses) = listen(config)?;
        let invitation = Invitation { job: config.place.name.clone(), addresses, key: Key(random()?) };
        let (sender, inputs) = unbounded();
        let listener = Arc::new(listener);
        thread::spawn({
            let listener = Arc::clone(&listener);
            let sender = sender.clone();
            move || accept_ranks(&listener, invitation.key, &sender)
        });
        let door = Door(listener);
        // The last address is loopback, unless the user has chosen an interface.
        let own_address = invitation.addresses[invitation.addresses.len() - 1];
        let channel = Channel::connect(own_address, &invitation.key).map_err(ClusterError::Listen)?;
        let roster = Roster {
            config: config.clone(),
            id: format!("{:016x}", u64::from_ne_bytes(random()?)),
            secret: Key(random()?),
            invitation,
            sender,
            seats: BTreeMap::new(),
            phase: Phase::Gathering {
                gathering: Gathering::new(&config.place),
                _door: door,
                published: None,
            },
        };
        Ok((Self(thread::spawn(move || roster.run(&inputs))), channel))
    }

    pub(super) fn join(self) {
        // A panic has already been printed.
        let _ = self.0.join();
    }
}

/// Returns a listener, and at least one address of it.
fn listen(config: &Config) -> Result<(TcpListener, Vec<SocketAddr>), ClusterError> {
    let mut all = interface_addresses().map_err(ClusterError::Listen)?;
    // Another host cannot use a link-local address without knowing its own interface for it.
    all.retain(|it| !matches!(it.ip, IpAddr::V6(ip) if ip.is_unicast_link_local()));
    let only = match &config.interface {
        Some(name) if let Some(found) = all.iter().find(|it| it.interface == *name) => Some(found.ip),
        Some(name) => {
            let available: Vec<_> = all.iter().map(|it| format!("{} ({})", it.interface, it.ip)).collect();
            return Err(ClusterError::Interface { name: name.clone(), available: available.join(", ") });
        }
        None if config.place.size == 1 => Some(Ipv4Addr::LOCALHOST.into()),
        None => None,
    };
    if let Some(ip) = only {
        let listener = TcpListener::bind((ip, 0)).map_err(ClusterError::Listen)?;
        let address = listener.local_addr().map_err(ClusterError::Listen)?;
        return Ok((listener, vec![address]));
    }
    let listener = listen_everywhere().map_err(ClusterError::Listen)?;
    let port = listener.local_addr().map_err(ClusterError::Listen)?.port();
    // The host's name usually identifies the cluster's network. It may also resolve to loopback, or not at all.
    let named: Vec<_> = (host_name(), 0).to_socket_addrs().into_iter().flatten().map(|it| it.ip()).collect();
    let mut ips: Vec<_> = all.iter().map(|it| it.ip).filter(|ip| !ip.is_loopback()).collect();
    ips.sort_by_key(|ip| !named.contains(ip));
    ips.push(Ipv4Addr::LOCALHOST.into());
    Ok((listener, ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect()))
}

/// Listens on IPv4, and on IPv6 if the kernel has it.
fn listen_everywhere() -> io::Result<TcpListener> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
    let Ok(socket) = socket_with(AddressFamily::INET6, SocketType::STREAM, SocketFlags::CLOEXEC, None) else {
        return TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0));
    };
    sockopt::set_ipv6_v6only(&socket, false)?;
    bind(&socket, &SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 0))?;
    listen(&socket, libc::SOMAXCONN)?;
    Ok(socket.into())
}

/// Stops the thread that accepts connections when it is dropped.
struct Door(Arc<TcpListener>);

impl Drop for Door {
    fn drop(&mut self) {
        // This cannot fail for a listening socket, and makes accept(2) fail with EINVAL.
        let _ = rustix::net::shutdown(&self.0, rustix::net::Shutdown::Both);
    }
}

enum Input {
    Arrived(Channel, Arrival),
    Report(u32, Report),
    Lost(u32),
    CannotAccept(io::Error),
}

/// Authenticates connections until the [`Door`] closes. Sending fails only after the hub has ended.
fn accept_ranks(listener: &TcpListener, key: Key, inputs: &Sender<Input>) {
    let handshakes = Arc::new(Mutex::new(Handshakes::default()));
    for (id, stream) in listener.incoming().enumerate() {
        let stream = match stream {
            Ok(stream) => stream,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => return,
            Err(error) => {
                let _ = inputs.send(Input::CannotAccept(error));
                return;
            }
        };
        if !handshakes.lock().begin(id, &stream, Instant::now()) {
            continue;
        }
        let handshakes = Arc::clone(&handshakes);
        let inputs = inputs.clone();
        thread::spawn(move || {
            let accepted = Channel::accept(stream, &key);
            handshakes.lock().end(id);
            if let Ok((channel, Report::Arrived(arrival))) = accepted {
                let _ = inputs.send(Input::Arrived(channel, arrival));
            }
        });
    }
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
    Failed(Failure),
}

/// A rank that has arrived.
struct Seat {
    channel: Channel,
    arrival: Arrival,
    /// The lowest rank of the same host. It is known once all ranks have arrived.
    node_rank: u32,
    is_finished: bool,
}

impl Seat {
    fn is_on_another_machine(&self) -> bool {
        self.channel.peer_ip() != self.channel.local_ip()
    }
}

struct Roster {
    config: Config,
    id: String,
    secret: Key,
    invitation: Invitation,
    sender: Sender<Input>,
    seats: BTreeMap<u32, Seat>,
    phase: Phase,
}

impl Roster {
    fn run(mut self, inputs: &Receiver<Input>) {
        loop {
            let input = match &self.phase {
                Phase::Gathering { gathering, .. } => inputs.recv_deadline(gathering.deadline()).ok(),
                Phase::Mounting { deadline, .. } => inputs.recv_deadline(*deadline).ok(),
                _ if self.seats.values().all(|seat| seat.is_finished) => break,
                _ => inputs.recv().ok(),
            };
            match input {
                Some(Input::Arrived(channel, arrival)) => self.on_arrival(channel, arrival),
                Some(Input::Report(rank, Report::Mounted { address })) => self.on_mounted(rank, &address),
                Some(Input::Report(_, Report::Failed(failure))) => self.abort(failure),
                Some(Input::Report(rank, Report::Finished)) => self.finish(rank),
                Some(Input::Report(_, Report::Arrived(_))) => {}
                Some(Input::Lost(rank)) => {
                    // Even a rank that has finished may have had a node.
                    let host = self.seats[&rank].arrival.host.name.clone();
                    self.abort(Failure::from(ClusterError::RankLost { rank, host }));
                    self.finish(rank);
                    if rank == 0 {
                        break;
                    }
                }
                Some(Input::CannotAccept(error)) => self.abort(Failure::from(ClusterError::Listen(error))),
                None => self.on_timeout(),
            }
        }
        for seat in self.seats.values() {
            seat.channel.send(&Instruction::End);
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
            channel.send(&Instruction::End);
            return;
        }
        self.seats
            .insert(rank, Seat { channel: channel.clone(), arrival, node_rank: rank, is_finished: false });
        let inputs = self.sender.clone();
        thread::spawn(move || {
            // Sending fails only after the hub has ended.
            while let Ok(report) = channel.receive() {
                let _ = inputs.send(Input::Report(rank, report));
            }
            let _ = inputs.send(Input::Lost(rank));
        });
        self.gather();
    }

    /// Starts the nodes once all ranks have arrived, and invites them until then.
    fn gather(&mut self) {
        let Phase::Gathering { gathering, published, .. } = &mut self.phase else { return };
        match gathering.is_complete(|rank| self.seats.contains_key(&rank)) {
            Ok(true) => self.start_first_node(),
            Ok(false) if published.is_some() => {}
            Ok(false) => match self.invitation.publish(&self.config) {
                Ok(file) => *published = Some(file),
                Err(error) => self.abort(Failure::from(error)),
            },
            Err(absence) => {
                let dir = self.config.shared_dir.clone().unwrap_or_default();
                self.abort(Failure::from(ClusterError::Absent { absence, dir }));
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
        let listen = self.listen_ip(rank);
        let plan =
            NodePlan { id: self.id.clone(), secret: self.secret, listen, join: join.map(Into::into), cpus };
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
        let Phase::Mounting { pending, .. } = &mut self.phase else { return };
        pending.retain(|other| *other != rank);
        if pending.is_empty() {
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

    fn finish(&mut self, rank: u32) {
        if let Some(seat) = self.seats.get_mut(&rank) {
            seat.is_finished = true;
        }
    }

    /// Tells all ranks of the first failure. Later ones are likely to be its effects.
    fn abort(&mut self, failure: Failure) {
        if matches!(self.phase, Phase::Failed(_)) {
            return;
        }
        self.phase = Phase::Failed(failure.clone());
        let instruction = Instruction::Abort(failure);
        for seat in self.seats.values() {
            seat.channel.send(&instruction);
        }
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

//! The other ranks, as a process of rank 0 uses them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use scifs_spread_abi::Settings;

use crate::clocks::{self, Readings};
use crate::cpu;
use crate::features::Processor;
use crate::futex::Wake;
use crate::link::{Key, Link, Receiver, Sender};
use crate::space::Space;
use crate::wire::{Description, Envelope, Hello, Order, Reply, Welcome};
use crate::{lock, memory, report};

/// Programs that call clock(3) in a loop must not ask all ranks each time.
const CPU_TIME_AGE_MAX: i64 = clocks::SECOND / 50;
/// The launcher of a rank that has failed knows the cause, and gets this long to end the job with it first.
const FAILURE_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(crate) enum AttachError {
    #[error("cannot read the job's key: {0}")]
    Key(std::io::Error),
    #[error(transparent)]
    File(#[from] memory::FileError),
    #[error(
        "cannot connect to rank {rank} ({problem}); pass --ports with a range that the firewalls let through"
    )]
    Connect { rank: usize, problem: String },
    #[error("rank {rank} cannot take part: {problem}")]
    Refused { rank: usize, problem: String },
    #[error(
        "compared with that of rank 0, the processor of rank {rank} {difference}, so a thread could compute \
         wrongly after a move; use machines of one kind"
    )]
    Processor { rank: usize, difference: String },
}

/// A reply that may still be on its way.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    pub(crate) has_arrived: AtomicU32,
    reply: Mutex<Option<Reply>>,
}

impl Pending {
    fn complete(&self, reply: Option<Reply>) {
        *lock(&self.reply) = reply;
        self.has_arrived.store(1, SeqCst);
        cpu::wake_all(&self.has_arrived);
    }

    /// Returns `None` if this process has left the ranks.
    pub(crate) fn wait(&self) -> Option<Reply> {
        cpu::wait_while(&self.has_arrived, |has_arrived| has_arrived == 0);
        lock(&self.reply).take()
    }
}

#[derive(Debug, Default)]
struct Tickets {
    next: u64,
    pending: BTreeMap<u64, Arc<Pending>>,
    is_closed: bool,
}

#[derive(Debug)]
pub(crate) struct Peer {
    node: u32,
    pub(crate) cpus: u32,
    pub(crate) address: SocketAddr,
    sender: Mutex<Sender>,
    tickets: Arc<Mutex<Tickets>>,
    receiver: Mutex<Option<JoinHandle<()>>>,
}

impl Peer {
    fn attach(rank: usize, addresses: &[SocketAddr], key: &Key, hello: &Hello) -> Result<Self, AttachError> {
        let (mut link, address) =
            Link::connect(addresses, key).map_err(|problem| AttachError::Connect { rank, problem })?;
        let welcome =
            link.trust().and_then(|()| link.sender.send(hello)).and_then(|()| link.receiver.receive());
        let welcome: Welcome = welcome.unwrap_or_else(|error| Err(error.to_string()));
        let description = welcome.map_err(|problem| AttachError::Refused { rank, problem })?;
        if let Some(difference) = description.processor.difference_from(&Processor::of_this_rank()) {
            return Err(AttachError::Processor { rank, difference });
        }
        let Link { sender, receiver } = link;
        let tickets = Arc::default();
        let shared = Arc::clone(&tickets);
        let receiver = Mutex::new(Some(cpu::spawn_helper(move || receive_replies(rank, receiver, &shared))));
        let Description { node, cpus, .. } = description;
        Ok(Self { node, cpus, address, sender: Mutex::new(sender), tickets, receiver })
    }

    pub(crate) fn ask(&self, order: Order) -> Arc<Pending> {
        let pending = Arc::<Pending>::default();
        let mut tickets = lock(&self.tickets);
        if tickets.is_closed {
            pending.complete(None);
            return pending;
        }
        let ticket = tickets.next;
        tickets.next += 1;
        tickets.pending.insert(ticket, Arc::clone(&pending));
        drop(tickets);
        self.send(Some(ticket), order);
        pending
    }

    pub(crate) fn tell(&self, order: Order) {
        self.send(None, order);
    }

    fn send(&self, ticket: Option<u64>, order: Order) {
        let mut sender = lock(&self.sender);
        // The receiving thread notices if the link has ended.
        let _ = sender.send(&Envelope { ticket, clocks: Readings::now(), order });
    }

    fn close(&self) {
        lock(&self.tickets).is_closed = true;
        lock(&self.sender).close();
        if let Some(receiver) = lock(&self.receiver).take() {
            receiver.join().expect("a panic ends the process");
        }
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.close();
    }
}

fn receive_replies(rank: usize, mut receiver: Receiver, tickets: &Mutex<Tickets>) {
    let error = loop {
        match receiver.receive::<(u64, Reply)>() {
            Ok((ticket, reply)) => {
                let pending = lock(tickets).pending.remove(&ticket);
                pending.expect("each ticket gets one reply").complete(Some(reply));
            }
            Err(error) => break error,
        }
    };
    if !lock(tickets).is_closed {
        std::thread::sleep(FAILURE_DELAY);
        report::fail(format!("the connection to rank {rank} has ended ({error}); that rank may have failed"));
    }
    for pending in std::mem::take(&mut lock(tickets).pending).into_values() {
        pending.complete(None);
    }
}

#[derive(Debug)]
pub(crate) struct Peers {
    /// The first is rank 1.
    peers: Vec<Peer>,
    /// The number of threads that are on other ranks.
    away: AtomicU32,
    /// No thread may leave any more.
    is_closing: AtomicBool,
    /// The CPU time of all, and when they reported it.
    cpu_nanos: Mutex<(i64, i64)>,
}

/// Counts a thread as away for as long as it exists.
pub(crate) struct Absence<'a>(&'a Peers);

impl Drop for Absence<'_> {
    fn drop(&mut self) {
        if self.0.away.fetch_sub(1, SeqCst) == 1 && self.0.is_closing() {
            cpu::wake_all(&self.0.away);
        }
    }
}

impl Peers {
    /// Has each other rank map the file with a suffix. The caller must have blocked signals.
    pub(crate) fn attach(
        settings: &Settings,
        own_node: u32,
        suffix: &str,
        bytes: usize,
    ) -> Result<Self, AttachError> {
        let key = Key::read(&settings.job_file).map_err(AttachError::Key)?;
        let mut attempts = Vec::new();
        for (rank, addresses) in settings.endpoints.iter().cloned().enumerate().skip(1) {
            let hello = Hello::Attach { suffix: suffix.into(), bytes };
            attempts.push(cpu::spawn_helper(move || Peer::attach(rank, &addresses, &key, &hello)));
        }
        let results: Vec<_> =
            attempts.into_iter().map(|it| it.join().expect("a panic ends the process")).collect();
        let peers: Vec<Peer> = results.into_iter().collect::<Result<_, _>>()?;
        for peer in &peers {
            if peer.node == own_node || peers.iter().filter(|other| other.node == peer.node).count() > 1 {
                peer.tell(Order::ShareNode);
            }
        }
        Ok(Self { peers, away: 0.into(), is_closing: false.into(), cpu_nanos: Mutex::default() })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter()
    }

    pub(crate) fn rank(&self, rank: usize) -> &Peer {
        &self.peers[rank - 1]
    }

    pub(crate) fn ask(&self, ranks: impl IntoIterator<Item = usize>, order: &Order) -> Vec<Reply> {
        let pending: Vec<_> = ranks.into_iter().map(|rank| self.rank(rank).ask(order.clone())).collect();
        pending.iter().filter_map(|pending| pending.wait()).collect()
    }

    pub(crate) fn ask_all(&self, order: &Order) -> Vec<Reply> {
        self.ask(1..=self.peers.len(), order)
    }

    /// Wakes sleepers on some ranks, and returns their number.
    pub(crate) fn wake(&self, ranks: &[usize], wake: Wake) -> u32 {
        let count = |replies: Vec<Reply>| -> u32 {
            replies.iter().map(|reply| if let Reply::Woken(woken) = reply { *woken } else { 0 }).sum()
        };
        if wake.count == i32::MAX as u32 {
            return count(self.ask(ranks.iter().copied(), &Order::Wake(wake)));
        }
        let mut woken = 0;
        for rank in ranks {
            let Some(rest) = wake.after(woken) else { break };
            woken += count(self.ask([*rank], &Order::Wake(rest)));
        }
        woken
    }

    /// Returns the CPU time that the other ranks have used together.
    pub(crate) fn cpu_nanos(&self) -> i64 {
        let (total, reported_at) = &mut *lock(&self.cpu_nanos);
        if clocks::now() - *reported_at > CPU_TIME_AGE_MAX {
            let replies = self.ask_all(&Order::CpuTime);
            let nanos =
                replies.iter().map(|reply| if let Reply::CpuTime(nanos) = reply { *nanos } else { 0 });
            *total = nanos.sum::<i64>().max(*total);
            *reported_at = clocks::now();
        }
        *total
    }

    /// Lets a thread leave, unless this process is leaving the ranks.
    pub(crate) fn begin_absence(&self, space: &Mutex<Space>) -> Option<Absence<'_>> {
        // Whoever changes a protection after the following check sees this count.
        self.away.fetch_add(1, SeqCst);
        let absence = Absence(self);
        self.send_protections(&mut lock(space));
        (!self.is_closing()).then_some(absence)
    }

    pub(crate) fn has_threads(&self) -> bool {
        self.away.load(SeqCst) > 0
    }

    /// Updates the other ranks if they are running threads. Otherwise the next departure does that.
    pub(crate) fn send_protections(&self, space: &mut Space) {
        if !self.has_threads() {
            return;
        }
        let changes = space.take_unsent();
        if !changes.is_empty() {
            self.ask_all(&Order::Protect { fixed: memory::shared().fixed(), changes });
        }
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(SeqCst)
    }

    /// Ends the workers once all threads have returned. `interrupt` must make them look at
    /// [`Self::is_closing`].
    pub(crate) fn close(&self, interrupt: impl FnOnce()) {
        self.is_closing.store(true, SeqCst);
        interrupt();
        cpu::wait_while(&self.away, |away| away > 0);
        for peer in &self.peers {
            peer.close();
        }
    }
}

/// Makes all ranks refuse further connections.
pub(crate) fn retire(settings: &Settings, key: &Key) {
    for addresses in settings.endpoints.iter().skip(1) {
        // A rank that cannot be reached has retired already, or is of no use to the program either.
        if let Ok((mut link, _)) = Link::connect(addresses, key) {
            let _ = link.sender.send(&Hello::Retire).and_then(|()| link.receiver.receive::<Reply>());
        }
    }
}

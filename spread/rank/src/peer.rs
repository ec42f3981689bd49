//! A worker on another rank, as a process of rank 0 uses it.
//!
//! No thread exists only to receive. One of those that wait for a reply reads the link, and hands the others
//! theirs. A process with a single thread thus keeps a single thread, and wakes only once for each reply.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use scifs_channel::roster::{Presence, Roster};
use scifs_processor::Processor;

use crate::clocks::Readings;
use crate::cpu::{self, Call};
use crate::curfew::Anchor;
use crate::link::{Key, Link, ROSTER_INTERVAL, Receiver, Route, Sender};
use crate::wire::{Change, Description, Envelope, Hello, Order, Reply, Welcome};
use crate::{job, lock, memory, report};

/// The launcher of a rank that has failed knows the cause, and gets this long to end the job with it first.
const FAILURE_DELAY: Duration = Duration::from_secs(2);
/// Changes with more data than this are sent without waiting for an order.
const QUEUED_BYTES_MAX: usize = 192 << 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum AttachError {
    #[error("cannot read the job's key: {0}")]
    Key(std::io::Error),
    #[error("cannot open the job's pipe: {0}")]
    Pipe(std::io::Error),
    #[error(transparent)]
    File(#[from] memory::FileError),
    #[error("cannot connect to rank {rank} ({problem}); {}", advice_on_connections())]
    Connect { rank: usize, problem: String },
    #[error("rank {rank} cannot take part: {problem}")]
    Refused { rank: usize, problem: String },
}

fn advice_on_connections() -> &'static str {
    // Once the program has started, each rank has been reached before.
    if job::roster().is_some_and(Roster::are_hosts_dispensable) {
        "its host may have failed"
    } else {
        "pass --ports with a range that the firewalls let through"
    }
}

thread_local! {
    /// The number of operations on links that this thread is in the middle of.
    static USES: Cell<u32> = const { Cell::new(0) };
}

fn using_link<T>(operation: impl FnOnce() -> T) -> T {
    USES.set(USES.get() + 1);
    let result = operation();
    USES.set(USES.get() - 1);
    result
}

/// Returns whether the child of a vfork, which shares this thread's variables, has left a link unusable.
pub(crate) fn is_link_abandoned() -> bool {
    USES.get() > 0
}

/// Names a reply that may still be on its way.
#[derive(Debug)]
#[must_use]
pub(crate) struct Ticket(u64);

#[derive(Debug)]
struct Outbox {
    sender: Sender,
    next_ticket: u64,
    /// These travel with the next order.
    changes: Vec<Change>,
    queued_bytes: usize,
}

#[derive(Debug)]
struct Inbox {
    /// This is `None` while a thread is reading.
    receiver: Option<Receiver>,
    replies: BTreeMap<u64, Reply>,
    /// The words on which the other waiting threads sleep, by their tickets.
    sleepers: BTreeMap<u64, Arc<AtomicU32>>,
    is_closed: bool,
}

fn wake(sleeper: Option<Arc<AtomicU32>>) {
    if let Some(word) = sleeper {
        word.store(1, SeqCst);
        cpu::wake_all(&word);
    }
}

/// The machine of a worker; see [`Description`].
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) node: Option<u32>,
    pub(crate) cpus: u32,
    pub(crate) memory_bytes: usize,
    pub(crate) slack_bytes: i64,
    pub(crate) address: SocketAddr,
    pub(crate) name: String,
    pub(crate) processor: Processor,
}

#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) rank: usize,
    pub(crate) host: Host,
    socket: RawFd,
    outbox: Mutex<Outbox>,
    inbox: Mutex<Inbox>,
    /// The number of threads that run in a worker with shared memory. It can end without harm while there are none.
    guests: Mutex<u32>,
    is_given_up: AtomicBool,
}

/// A thread in a worker with shared memory.
pub(crate) struct Guest<'a> {
    pub(crate) peer: &'a Peer,
    anchor: Option<&'a Anchor>,
}

impl Drop for Guest<'_> {
    fn drop(&mut self) {
        let mut guests = lock(&self.peer.guests);
        *guests -= 1;
        if *guests == 0
            && let Some(anchor) = self.anchor
        {
            anchor.release(self.peer.rank);
        }
    }
}

impl Peer {
    /// Has a rank start a worker.
    pub(crate) fn attach(
        rank: usize,
        addresses: &[SocketAddr],
        key: &Key,
        hello: &Hello,
    ) -> Result<Self, AttachError> {
        let (mut link, address) = Link::connect(rank, addresses, key, Route::NEW_WORKER)
            .map_err(|problem| AttachError::Connect { rank, problem })?;
        let welcome =
            link.trust().and_then(|()| link.sender.send(hello)).and_then(|()| link.receiver.receive());
        let welcome: Welcome = welcome.unwrap_or_else(|error| Err(error.to_string()));
        let Description { node, cpus, memory_bytes, slack_bytes, name, processor } =
            welcome.map_err(|problem| AttachError::Refused { rank, problem })?;
        Ok(Self::new(rank, Host { node, cpus, memory_bytes, slack_bytes, address, name, processor }, link))
    }

    /// Connects to a worker that this one has forked.
    pub(crate) fn connect_to_child(&self, key: &Key, route: Route) -> Option<Self> {
        let (link, _) = Link::connect(self.rank, &[self.host.address], key, route).ok()?;
        link.trust().ok()?;
        Some(Self::new(self.rank, self.host.clone(), link))
    }

    fn new(rank: usize, host: Host, link: Link) -> Self {
        let socket = link.socket().as_raw_fd();
        let Link { sender, receiver } = link;
        let outbox = Outbox { sender, next_ticket: 0, changes: Vec::new(), queued_bytes: 0 };
        let inbox = Inbox {
            receiver: Some(receiver),
            replies: BTreeMap::new(),
            sleepers: BTreeMap::new(),
            is_closed: false,
        };
        Self {
            rank,
            host,
            socket,
            outbox: Mutex::new(outbox),
            inbox: Mutex::new(inbox),
            guests: Mutex::new(0),
            is_given_up: false.into(),
        }
    }

    /// Lets a thread run in this worker, unless that or its host has been given up.
    pub(crate) fn admit<'a>(&'a self, anchor: Option<&'a Anchor>) -> Option<Guest<'a>> {
        let mut guests = lock(&self.guests);
        if self.is_given_up() || (*guests == 0 && anchor.is_some_and(|anchor| !anchor.hold(self.rank))) {
            return None;
        }
        *guests += 1;
        Some(Guest { peer: self, anchor })
    }

    /// Returns whether the threads in this worker must return, for good.
    pub(crate) fn is_given_up(&self) -> bool {
        self.is_given_up.load(SeqCst)
    }

    /// Returns whether that is new.
    pub(crate) fn give_up(&self) -> bool {
        !self.is_given_up.swap(true, SeqCst)
    }

    pub(crate) fn socket(&self) -> RawFd {
        self.socket
    }

    /// Has the worker make a change before it performs any later order.
    pub(crate) fn queue(&self, change: Change) {
        let mut outbox = lock(&self.outbox);
        outbox.queued_bytes += size_of::<Change>() + change.data_bytes();
        outbox.changes.push(change);
        if outbox.queued_bytes >= QUEUED_BYTES_MAX {
            outbox.send(None, Order::Nothing);
        }
    }

    pub(crate) fn tell(&self, order: Order) {
        lock(&self.outbox).send(None, order);
    }

    pub(crate) fn ask(&self, order: Order) -> Ticket {
        let mut outbox = lock(&self.outbox);
        let ticket = outbox.next_ticket;
        outbox.next_ticket += 1;
        outbox.send(Some(ticket), order);
        Ticket(ticket)
    }

    /// Returns `None` if this process has closed the link, or has survived its loss.
    pub(crate) fn take_reply(&self, ticket: Ticket) -> Option<Reply> {
        self.wait(&ticket, None);
        lock(&self.inbox).replies.remove(&ticket.0)
    }

    /// Makes a round trip. The caller must prevent the closing of the link.
    pub(crate) fn request(&self, order: Order) -> Reply {
        self.take_reply(self.ask(order)).expect("the link is open")
    }

    /// Returns false if `should_stop` becomes true before the reply is there. It must be after any signal or
    /// kick.
    pub(crate) fn await_reply(&self, ticket: &Ticket, should_stop: &dyn Fn() -> bool) -> bool {
        self.wait(ticket, Some(should_stop))
    }

    fn wait(&self, ticket: &Ticket, should_stop: Option<&dyn Fn() -> bool>) -> bool {
        using_link(|| {
            loop {
                let mut inbox = lock(&self.inbox);
                inbox.sleepers.remove(&ticket.0);
                let is_over = inbox.is_closed || inbox.replies.contains_key(&ticket.0);
                if is_over || should_stop.is_some_and(|should_stop| should_stop()) {
                    // Somebody else has to go on reading.
                    if inbox.receiver.is_some() {
                        wake(inbox.sleepers.pop_first().map(|(_, word)| word));
                    }
                    return is_over;
                }
                if let Some(receiver) = inbox.receiver.take() {
                    drop(inbox);
                    self.receive(receiver, should_stop);
                    continue;
                }
                let word = Arc::clone(inbox.sleepers.entry(ticket.0).or_default());
                drop(inbox);
                match should_stop {
                    // The loop checks why the sleep has ended.
                    Some(should_stop) => drop(cpu::sleep(should_stop, || cpu::wait_interruptibly(&word, 0))),
                    None => cpu::wait_while(&word, |is_woken| is_woken == 0),
                }
            }
        })
    }

    /// Delivers one reply, unless the thread is interrupted first, and gives the receiver back.
    fn receive(&self, mut receiver: Receiver, should_stop: Option<&dyn Fn() -> bool>) {
        let is_readable = match should_stop {
            Some(should_stop) if !receiver.has_buffered_data() => {
                let mut polled = libc::pollfd { fd: self.socket, events: libc::POLLIN, revents: 0 };
                let timeout = job::roster().map_or(usize::MAX, |_| ROSTER_INTERVAL.as_millis() as usize);
                let poll = Call::new(libc::SYS_poll, &[&raw mut polled as usize, 1, timeout]);
                match cpu::sleep(should_stop, || poll.make_interruptibly()) {
                    Ok(0) => job::presence(self.rank) == Presence::Gone,
                    Err(rustix::io::Errno::INTR | cpu::RESTART) => false,
                    // poll(2) also fails if the program has lowered its limit on descriptors to zero.
                    Ok(_) | Err(_) => true,
                }
            }
            _ => true,
        };
        let message = is_readable.then(|| self.read_reply(&mut receiver));
        let mut inbox = lock(&self.inbox);
        match message {
            Some(Ok((ticket, reply))) => {
                inbox.replies.insert(ticket, reply);
                wake(inbox.sleepers.remove(&ticket));
            }
            Some(Err(error)) if !inbox.is_closed => {
                self.survive_loss(&error);
                inbox.is_closed = true;
            }
            _ => {}
        }
        inbox.receiver = Some(receiver);
    }

    fn read_reply(&self, receiver: &mut Receiver) -> std::io::Result<(u64, Reply)> {
        let reply = receiver.receive()?;
        // The cluster may have removed that host's node by now, so a thread from there may have seen outdated pages.
        if job::presence(self.rank) == Presence::Gone {
            return Err(std::io::ErrorKind::HostUnreachable.into());
        }
        Ok(reply)
    }

    /// Follows the end of the link. Returns only if the worker has had nothing of this process.
    fn survive_loss(&self, error: &std::io::Error) {
        let guests = lock(&self.guests);
        let has_private_memory = self.host.node.is_none();
        if job::roster().is_some() && !has_private_memory && *guests == 0 {
            self.give_up();
            return;
        }
        let rank = self.rank;
        if job::presence(rank) != Presence::Gone {
            std::thread::sleep(FAILURE_DELAY);
        }
        if job::presence(rank) == Presence::Gone {
            job::die_with_rank(rank);
        }
        report::fail(format!(
            "process {} is killed, because its connection to rank {rank} has ended ({error}); that rank may have \
             failed, or the job is over",
            std::process::id()
        ));
    }

    /// Ends the worker.
    pub(crate) fn close(&self) {
        lock(&self.inbox).is_closed = true;
        lock(&self.outbox).sender.close();
    }
}

impl Outbox {
    fn send(&mut self, ticket: Option<u64>, order: Order) {
        self.queued_bytes = 0;
        let changes = std::mem::take(&mut self.changes);
        let envelope = Envelope { ticket, clocks: Readings::now(), changes, order };
        // Whoever waits for a reply notices if the link has ended.
        let _ = using_link(|| self.sender.send(&envelope));
    }
}

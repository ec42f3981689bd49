//! The other ranks, as rank 0 uses them.

use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use crate::clocks::Readings;
use crate::cpu::{Context, Signal};
use crate::mailbox::{MAILBOXES_MAX, Mailbox};
use crate::remote::{Arrival, Departure, Description, Reply, Request, Usage};
use crate::space::Space;
use crate::{lock, memory, report};

/// Keeps a request within its mailbox.
const CHANGES_MAX: usize = 4096;
/// Programs that call clock(3) in a loop must not ask all ranks each time.
const CPU_TIME_AGE_MAX: Duration = Duration::from_millis(20);

/// A thread of another rank that runs one of the program's.
#[derive(Debug)]
pub(crate) struct Carrier {
    rank: usize,
    mailbox: Mailbox<Departure, Arrival>,
    /// The CPU time that it has spent on its present thread.
    pub(crate) cpu_nanos: i64,
}

#[derive(Debug)]
pub(crate) struct Peers {
    size: usize,
    /// The first is that of rank 1.
    mailboxes: Mutex<Vec<Mailbox<Request, Reply>>>,
    carriers: AtomicUsize,
    /// The last rank that has one.
    highest_rank: AtomicUsize,
    /// The carriers of threads that have exited.
    idle: Mutex<Vec<Carrier>>,
    /// The number of threads that are on other ranks.
    away: AtomicUsize,
    /// Their CPU time, and when they reported it.
    cpu_nanos: Mutex<(i64, Instant)>,
}

impl Peers {
    pub(crate) fn new(size: usize) -> Self {
        let mailboxes = Mutex::new((1..size).map(Mailbox::new).collect());
        Self {
            size,
            mailboxes,
            carriers: 0.into(),
            highest_rank: 0.into(),
            idle: Mutex::default(),
            away: 0.into(),
            cpu_nanos: Mutex::new((0, Instant::now())),
        }
    }

    /// Returns whether any thread has ever left rank 0.
    pub(crate) fn were_used(&self) -> bool {
        self.carriers.load(SeqCst) > 0
    }

    /// A team fills the ranks in order, so this is false if all teams were too small.
    pub(crate) fn were_all_used(&self) -> bool {
        self.highest_rank.load(SeqCst) + 1 == self.size
    }

    fn ask_all(&self, request: &Request) -> Vec<Reply> {
        let mut mailboxes = lock(&self.mailboxes);
        for mailbox in mailboxes.iter_mut() {
            mailbox.send(request);
        }
        mailboxes.iter_mut().map(Mailbox::await_reply).collect()
    }

    /// Ends the job unless all ranks are like this one. Returns the number of threads of each.
    pub(crate) fn compare(&self, own: &Description) -> Vec<u32> {
        let mut threads = vec![own.threads];
        for (rank, reply) in (1..).zip(self.ask_all(&Request::Describe)) {
            let Reply::Description(other) = reply else { unreachable!("the reply is {reply:?}") };
            if other.register_format != own.register_format {
                report::fail(format!(
                    "the processor of rank {rank} has other vector registers than that of rank 0; use \
                     machines of one kind"
                ));
            }
            threads.push(other.threads);
        }
        threads
    }

    /// Returns what each rank has used since the last call.
    pub(crate) fn usage(&self, latest_region: usize) -> impl Iterator<Item = Usage> {
        self.ask_all(&Request::Usage { region: latest_region }).into_iter().map(|reply| match reply {
            Reply::Usage(usage) => usage,
            reply => unreachable!("the reply is {reply:?}"),
        })
    }

    /// Returns the CPU time that they have used together.
    pub(crate) fn cpu_nanos(&self) -> i64 {
        let (total, reported_at) = &mut *lock(&self.cpu_nanos);
        if self.were_used() && reported_at.elapsed() > CPU_TIME_AGE_MAX {
            *total = 0;
            for reply in self.ask_all(&Request::CpuTime) {
                let Reply::CpuTime(nanos) = reply else { unreachable!("the reply is {reply:?}") };
                *total += nanos;
            }
            *reported_at = Instant::now();
        }
        *total
    }

    /// Makes all threads that are away return to rank 0, where they decide how to continue.
    pub(crate) fn kick(&self) {
        if self.away.load(SeqCst) > 0 {
            self.ask_all(&Request::Kick);
        }
    }

    /// Updates the other ranks if they are running threads. Otherwise the next departure does that.
    pub(crate) fn send_protections(&self, space: &mut Space) {
        if self.away.load(SeqCst) > 0 {
            for changes in space.take_unsent().chunks(CHANGES_MAX) {
                self.ask_all(&Request::Protect { fixed: memory::shared().fixed(), changes: changes.into() });
            }
        }
    }

    pub(crate) fn hire(&self, rank: usize) -> Carrier {
        if let Some(carrier) = lock(&self.idle).extract_if(.., |carrier| carrier.rank == rank).next() {
            return carrier;
        }
        let mailbox = self.size + self.carriers.fetch_add(1, SeqCst);
        if mailbox >= MAILBOXES_MAX {
            report::fail(format!("the job needs more than {MAILBOXES_MAX} threads; lower --threads"));
        }
        self.highest_rank.fetch_max(rank, SeqCst);
        let peer = &mut lock(&self.mailboxes)[rank - 1];
        peer.send(&Request::StartCarrier { mailbox });
        peer.await_reply();
        Carrier { rank, mailbox: Mailbox::new(mailbox), cpu_nanos: 0 }
    }

    pub(crate) fn dismiss(&self, carrier: Carrier) {
        lock(&self.idle).push(Carrier { cpu_nanos: 0, ..carrier });
    }

    /// Runs a thread on another rank until it needs rank 0. `pending` can return a signal that keeps it here.
    pub(crate) fn run(
        &self,
        carrier: &mut Carrier,
        context: &mut Context,
        space: &Mutex<Space>,
        pending: impl FnOnce() -> Option<Signal>,
    ) -> Option<Signal> {
        // Whoever changes a protection or sends a signal after the following checks sees this count.
        self.away.fetch_add(1, SeqCst);
        self.send_protections(&mut lock(space));
        let signal = pending().or_else(|| {
            carrier.mailbox.send(&Departure { context: std::mem::take(context), clocks: Readings::now() });
            let arrival = carrier.mailbox.await_reply();
            *context = arrival.context;
            carrier.cpu_nanos += arrival.cpu_nanos;
            arrival.signal
        });
        self.away.fetch_sub(1, SeqCst);
        signal
    }
}

//! The workers that map a process's shared memory, one on each other rank.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};

use scifs_channel::roster::{Presence, Roster};
use scifs_spread_abi::Settings;

use crate::curfew::Anchor;
use crate::futex::Wake;
use crate::link::{Key, Link, Route};
use crate::peer::{AttachError, Guest, Peer};
use crate::space::Space;
use crate::wire::{Hello, Order, Reply};
use crate::{clocks, cpu, job, lock, memory, report};

/// Programs that call clock(3) in a loop must not ask all ranks each time.
const CPU_TIME_AGE_MAX: i64 = clocks::SECOND / 50;

#[derive(Debug)]
pub(crate) struct Peers {
    /// With `--hosts`, some ranks may be missing.
    peers: BTreeMap<usize, Peer>,
    /// Only such a job has one.
    anchor: Option<Anchor>,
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
            if !job::presence(rank).is_given_up() {
                let hello =
                    Hello::Attach { name: crate::process_name(settings), suffix: suffix.into(), bytes };
                let attempt = cpu::spawn_helper(move || Peer::attach(rank, &addresses, &key, &hello));
                attempts.push((rank, attempt));
            }
        }
        let results: Vec<_> = attempts
            .into_iter()
            .map(|(rank, it)| (rank, it.join().expect("a panic ends the process")))
            .collect();
        let mut peers = BTreeMap::new();
        for (rank, result) in results {
            match result {
                Ok(peer) => drop(peers.insert(rank, peer)),
                Err(_) if job::presence(rank).is_given_up() => {}
                Err(error) if job::roster().is_some_and(Roster::are_hosts_dispensable) => {
                    report::warn(&format!("a process runs without one of the hosts: {error}"));
                }
                Err(error) => return Err(error),
            }
        }
        for peer in peers.values() {
            if peer.host.node == Some(own_node)
                || peers.values().filter(|other| other.host.node == peer.host.node).count() > 1
            {
                peer.tell(Order::ShareNode);
            }
        }
        let anchor = job::roster().map(|_| Anchor::new()).transpose().map_err(AttachError::Pipe)?;
        Ok(Self { peers, anchor, away: 0.into(), is_closing: false.into(), cpu_nanos: Mutex::default() })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values()
    }

    pub(crate) fn rank(&self, rank: usize) -> Option<&Peer> {
        self.peers.get(&rank)
    }

    /// Lets a thread run on a rank, unless its host is leaving or gone.
    pub(crate) fn admit(&self, rank: usize) -> Option<Guest<'_>> {
        self.rank(rank)?.admit(self.anchor.as_ref())
    }

    /// Gives up the workers on hosts that are leaving or gone. Returns whether there are new ones.
    pub(crate) fn follow_roster(&self) -> bool {
        let mut has_changed = false;
        for peer in self.iter().filter(|peer| job::presence(peer.rank).is_given_up()) {
            has_changed |= peer.give_up();
        }
        has_changed
    }

    /// Returns the replies by rank. Workers that are gone give none.
    pub(crate) fn ask_each(
        &self,
        ranks: impl IntoIterator<Item = usize>,
        order: &Order,
    ) -> Vec<(usize, Reply)> {
        let peers = ranks.into_iter().filter_map(|rank| self.rank(rank));
        let tickets: Vec<_> = peers.map(|peer| (peer, peer.ask(order.clone()))).collect();
        tickets.into_iter().filter_map(|(peer, ticket)| Some((peer.rank, peer.take_reply(ticket)?))).collect()
    }

    fn ask(&self, ranks: impl IntoIterator<Item = usize>, order: &Order) -> Vec<Reply> {
        self.ask_each(ranks, order).into_iter().map(|(_, reply)| reply).collect()
    }

    pub(crate) fn ask_all(&self, order: &Order) -> Vec<Reply> {
        self.ask(self.peers.keys().copied(), order)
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
        for peer in self.iter() {
            peer.close();
        }
    }
}

/// Makes all ranks refuse further connections.
pub(crate) fn retire(settings: &Settings, key: &Key) {
    let ranks = settings.endpoints.iter().enumerate().skip(1);
    for (rank, addresses) in ranks.filter(|(rank, _)| job::presence(*rank) != Presence::Gone) {
        // A rank that cannot be reached has retired already, or is of no use to the program either.
        if let Ok((mut link, _)) = Link::connect(rank, addresses, key, Route::NEW_WORKER) {
            let _ = link.sender.send(&Hello::Retire).and_then(|()| link.receiver.receive::<Reply>());
        }
    }
}

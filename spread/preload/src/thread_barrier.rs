//! `pthread_barrier_t`, which costs one message for each rank.
//!
//! Any threads may pass such a barrier, and they move between ranks, so it cannot count on particular ones. Instead,
//! each round has as many *seats* as it needs threads, and is complete when all are taken. The seats are either
//! all at the barrier's own *table*, or divided among one table for each rank. The threads of a rank then meet on
//! their own page, and the last of them meets the other tables on rank 0.
//!
//! The division follows the ranks of the threads in an earlier round, and affects only speed. A thread that finds
//! its own table full takes a seat at another, after which the seats return to the barrier to be divided anew.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::time::Duration;

use scifs_spread_abi::{OwnPage, call};

use crate::sync::Event;
use crate::sys::{self, OnceBox};

/// A thread that destroys a barrier looks this often whether the others have left it. They need nothing but a CPU.
const LEAVING_PAUSE: Duration = Duration::from_micros(20);

#[derive(Debug, Default)]
struct Table {
    /// The upper half is the number of the round, and the lower half that of its free seats.
    state: AtomicU64,
    /// This counts the rounds whose threads have been released.
    released: Event,
}

#[derive(Clone, Copy, Debug)]
struct Seat {
    round: u32,
    is_last: bool,
}

impl Table {
    fn take_seat(&self) -> Option<Seat> {
        let take = |state: u64| (state as u32 > 0).then(|| state - 1);
        let state = self.state.try_update(SeqCst, SeqCst, take).ok()?;
        Some(Seat { round: (state >> u32::BITS) as u32, is_last: state as u32 == 1 })
    }

    /// Begins the next round of a full table. Without seats, the table is closed.
    fn begin_round(&self, seats: u32) {
        self.state.fetch_add(1 << u32::BITS | u64::from(seats), SeqCst);
    }

    /// Gives seats to a closed table.
    fn open(&self, seats: u32) {
        self.state.fetch_add(seats.into(), SeqCst);
    }

    fn await_release(&self, seat: Seat) {
        loop {
            let released = self.released.count();
            // Other threads may have passed further rounds meanwhile.
            if released.wrapping_sub(seat.round).cast_signed() > 0 {
                return;
            }
            self.released.sleep_until_change(released);
        }
    }
}

#[derive(Debug, Default)]
struct RankTable {
    table: Table,
    // These are set while the table is closed.
    seats: AtomicU32,
    party: AtomicUsize,
    /// The rounds that its party has had on rank 0.
    meetings: AtomicUsize,
    /// The threads of this rank that are using the barrier.
    users: AtomicU32,
}

/// A barrier gets this when it is first used while threads are on other ranks. Rounds that keep the division only
/// read it.
#[derive(Debug)]
struct Division {
    tables: Vec<OwnPage<RankTable>>,
    /// The threads from each rank that sit at the barrier's own table.
    arrivals: Vec<AtomicU32>,
    /// The tables that have been given seats, and those that have not given them back.
    parties: AtomicUsize,
    open_tables: AtomicUsize,
    /// A thread has sat at the table of another rank.
    is_outdated: AtomicBool,
    /// The threads that have found no seat, and the event that tells them of new ones.
    seekers: AtomicU32,
    new_seats: Event,
}

impl Division {
    fn new() -> Self {
        let threads = &sys::board().machine.threads;
        let ranks = threads.iter().rposition(|count| count.load(SeqCst) > 0).map_or(1, |last| last + 1);
        Self {
            tables: (0..ranks).map(|_| OwnPage::default()).collect(),
            arrivals: (0..ranks).map(|_| 0.into()).collect(),
            parties: 0.into(),
            open_tables: 0.into(),
            is_outdated: false.into(),
            seekers: 0.into(),
            new_seats: Event::default(),
        }
    }

    fn own_rank(&self) -> usize {
        sys::rank().min(self.tables.len() - 1)
    }

    /// Returns the name of its meetings on rank 0.
    fn name(&self) -> usize {
        std::ptr::from_ref(self) as usize
    }

    /// Takes the counts of the arrivals. Returns them if they describe one whole round on several ranks.
    fn take_shares(&self, threads: u32) -> Option<Vec<u32>> {
        let shares: Vec<u32> = self.arrivals.iter().map(|count| count.swap(0, SeqCst)).collect();
        let total: u64 = shares.iter().copied().map(u64::from).sum();
        (total == u64::from(threads) && !shares.contains(&threads)).then_some(shares)
    }

    /// All tables must be closed.
    fn open(&self, shares: &[u32]) {
        let parties = shares.iter().filter(|&&seats| seats > 0).count();
        self.parties.store(parties, SeqCst);
        self.open_tables.store(parties, SeqCst);
        self.is_outdated.store(false, SeqCst);
        let used = self.tables.iter().zip(shares).filter(|(_, seats)| **seats > 0);
        for (party, (table, &seats)) in used.enumerate() {
            table.seats.store(seats, SeqCst);
            table.party.store(party, SeqCst);
            table.meetings.store(0, SeqCst);
            table.table.open(seats);
        }
    }

    fn announce_seats(&self) {
        if self.seekers.load(SeqCst) > 0 {
            self.new_seats.advance();
        }
    }
}

/// A seat, and the table of a rank if it is at one.
type Place<'a> = (Seat, Option<&'a RankTable>);

/// This fills a `pthread_barrier_t`. One that is never used on several ranks has no other memory, because many
/// programs destroy none.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct ThreadBarrier {
    division: OnceBox<OwnPage<Division>>,
    /// The threads that have begun to use the barrier before it had a division.
    users: AtomicU32,
    /// The number of threads, together with [`Self::MARK`].
    marked_threads: u32,
    table: Table,
}

impl ThreadBarrier {
    /// A barrier of glibc never has this bit at [`Self::MARK_OFFSET`], where it keeps the flag of its futexes. Such a
    /// barrier may come from a process without this library, so it cannot be the one that is marked.
    pub(crate) const MARK: u32 = 1 << 31;
    pub(crate) const MARK_OFFSET: usize = std::mem::offset_of!(Self, marked_threads);

    pub(crate) fn new(threads: u32) -> Self {
        debug_assert!(threads < Self::MARK, "glibc refuses more");
        let table = Table::default();
        table.open(threads);
        Self { division: OnceBox::default(), users: 0.into(), marked_threads: threads | Self::MARK, table }
    }

    fn threads(&self) -> u32 {
        self.marked_threads & !Self::MARK
    }

    /// Returns true in one thread of each round.
    pub(crate) fn wait(&self) -> bool {
        if self.division.get().is_none() && self.threads() > 1 && sys::is_spread() {
            self.division.set(OwnPage(Division::new()));
        }
        let users = self.division.get().map_or(&self.users, |found| &found.tables[found.own_rank()].users);
        users.fetch_add(1, SeqCst);
        let is_serial = match self.find_place() {
            (seat, None) if seat.is_last => self.end_undivided_round(),
            (seat, Some(table)) if seat.is_last => self.end_divided_round(table),
            (seat, table) => {
                table.map_or(&self.table, |of_rank| &of_rank.table).await_release(seat);
                false
            }
        };
        users.fetch_sub(1, SeqCst);
        is_serial
    }

    /// There is no free seat if more threads use the barrier than it needs, or while the seats move.
    fn find_place(&self) -> Place<'_> {
        loop {
            let released = self.table.released.count();
            if let Some(place) = self.take_place() {
                return place;
            }
            let Some(division) = self.division.get() else {
                self.table.released.sleep_until_change(released);
                continue;
            };
            division.seekers.fetch_add(1, SeqCst);
            let seen = division.new_seats.count();
            let place = self.take_place();
            if place.is_none() {
                division.new_seats.sleep_until_change(seen);
            }
            division.seekers.fetch_sub(1, SeqCst);
            if let Some(place) = place {
                return place;
            }
        }
    }

    fn take_place(&self) -> Option<Place<'_>> {
        let Some(division) = self.division.get() else { return Some((self.table.take_seat()?, None)) };
        let rank = division.own_rank();
        if let Some(seat) = division.tables[rank].table.take_seat() {
            return Some((seat, Some(&division.tables[rank])));
        }
        // The last thread must find the counts of all others.
        division.arrivals[rank].fetch_add(1, SeqCst);
        if let Some(seat) = self.table.take_seat() {
            return Some((seat, None));
        }
        division.arrivals[rank].fetch_sub(1, SeqCst);
        let place =
            division.tables.iter().find_map(|other| Some((other.table.take_seat()?, Some(&other.0))))?;
        division.is_outdated.store(true, SeqCst);
        Some(place)
    }

    fn end_undivided_round(&self) -> bool {
        let shares = self.division.get().and_then(|found| Some((found, found.take_shares(self.threads())?)));
        if let Some((division, shares)) = shares {
            self.table.begin_round(0);
            division.open(&shares);
        } else {
            self.table.begin_round(self.threads());
        }
        self.table.released.advance();
        if let Some(division) = self.division.get() {
            division.announce_seats();
        }
        true
    }

    fn end_divided_round(&self, own: &RankTable) -> bool {
        let division = self.division.get().expect("the table is a part of it");
        let party = own.party.load(SeqCst);
        let round = own.meetings.fetch_add(1, SeqCst) + 1;
        // All tables get the answer of the first, so they close in the same round.
        let is_outdated = division.is_outdated.load(SeqCst);
        let arguments = [division.name(), division.parties.load(SeqCst), party, round, is_outdated.into()];
        let must_close = sys::ask_rank(call::GATHER, &arguments) != 0;
        own.table.begin_round(if must_close { 0 } else { own.seats.load(SeqCst) });
        own.table.released.advance();
        if must_close && division.open_tables.fetch_sub(1, SeqCst) == 1 {
            sys::ask_rank(call::DISSOLVE, &[division.name()]);
            self.table.open(self.threads());
        }
        division.announce_seats();
        party == 0
    }

    /// Waits until the released threads have left, after which the barrier may be dropped.
    pub(crate) fn await_disuse(&self) {
        let tables = self.division.get().map_or(&[][..], |division| &division.tables);
        for users in tables.iter().map(|table| &table.users).chain([&self.users]) {
            while users.load(SeqCst) > 0 {
                sys::pause(LEAVING_PAUSE);
            }
        }
    }
}

impl Drop for Division {
    fn drop(&mut self) {
        if self.open_tables.load(SeqCst) > 0 {
            sys::ask_rank(call::DISSOLVE, &[self.name()]);
        }
    }
}

//! How much private memory the job's processes may still take on this host.
//!
//! Two limits apply. The kernel kills for the first, which is that of the machine or a control group, and
//! counts everything on the host. The second is the node's `memory=` if the user has set it, and counts the
//! *accounts* of the job's processes. A *reading* of both gives the *room*, from which watched processes
//! deduct until the next.
//!
//! A thread that is not watched stops after each tick of CPU time, and can fill only so much memory until
//! then. The budget is *tight* once the room no longer covers that.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicUsize};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::futex;
use scifs_spread_abi::{GaugeDescriptors, GroupDescriptors, PAGE_BYTES};
use scios_machine::{Gauge, Group};

use super::{Footprint, costs};
use crate::clocks::{self, SECOND};
use crate::report::{self, Kept};
use crate::{cpus, job, procfs};

/// A thread stops after this much CPU time.
pub(crate) const TICK_NANOS: i64 = SECOND / 50;
/// The bytes that a CPU can fill in a nanosecond with huge pages, and that all CPUs of a machine can
/// together.
const FILL_RATE_OF_CPU: i64 = 10;
const FILL_RATE_MAX: i64 = 100;
/// What a process fills in a tick with small pages. Each needs a tick of its own to see that the budget is
/// tight.
const PROCESS_MARGIN_BYTES: i64 = 64 << 20;
/// Readings are no more frequent than this, and those of a budget that is tight no rarer.
const READING_NANOS_MIN: i64 = SECOND / 200;
const READING_NANOS_MAX: i64 = SECOND;

/// Further processes count only towards the limit of the kernel.
const ACCOUNTS_MAX: usize = 4096;
/// A smaller process has no account.
const ACCOUNT_BYTES_MIN: usize = 8 << 20;
const NO_ACCOUNT: usize = usize::MAX;
/// A process asks the others for room whenever it has evicted about this much.
pub(crate) const REQUEST_BYTES: usize = 2 << 20;
/// Small processes pause when the room is overdrawn by this much, until it has not improved for this long.
const OVERDRAFT_BYTES_MAX: i64 = 4 << 20;
const GIVING_WAY_NANOS: i64 = SECOND / 20;
/// After so many bytes of unknown effect, a reading settles that.
const SUSPECTED_BYTES_MAX: usize = 4 << 20;

static GAUGE: OnceLock<Gauge> = OnceLock::new();
static OWN_ACCOUNT: AtomicUsize = AtomicUsize::new(NO_ACCOUNT);

/// This is a part of the job's table, and is valid when zeroed.
#[repr(C)]
pub(crate) struct Ledger {
    /// The node's `memory=`, or zero.
    share_bytes: AtomicI64,
    /// The sum of all changes that watched processes have made, and the value at which that leaves no room.
    taken_bytes: AtomicI64,
    allowed_bytes: AtomicI64,
    next_reading: AtomicI64,
    is_tight: AtomicBool,
    /// A futex that counts the requests for room. The last came from this process, which had so much memory.
    requests: AtomicU32,
    requester: AtomicU32,
    requester_bytes: AtomicUsize,
    /// The accounts from this one on have never been used.
    accounts_used: AtomicUsize,
    accounts: [Entry; ACCOUNTS_MAX],
}

#[repr(C)]
struct Entry {
    /// This is zero in an unused entry.
    process: AtomicU32,
    own_bytes: AtomicUsize,
    far_bytes: AtomicUsize,
}

fn ledger() -> &'static Ledger {
    &job::table().ledger
}

/// Opens the gauge of this host, in the first process of a rank. Its descendants inherit the descriptors.
pub(crate) fn open_gauge() -> Option<GaugeDescriptors> {
    let keep = |file: File| File::from(report::keep(&file));
    let opened = Gauge::open().inspect_err(warn_of_unknown_room);
    let Gauge { meminfo, groups } = opened.ok()?;
    let groups =
        groups.into_iter().map(|it| Group { usage: keep(it.usage), statistics: keep(it.statistics), ..it });
    let gauge = GAUGE.get_or_init(|| Gauge { meminfo: keep(meminfo), groups: groups.collect() });
    let describe = |group: &Group| GroupDescriptors {
        limit_bytes: group.limit_bytes,
        usage: group.usage.as_raw_fd(),
        statistics: group.statistics.as_raw_fd(),
    };
    Some(GaugeDescriptors {
        meminfo: gauge.meminfo.as_raw_fd(),
        groups: gauge.groups.iter().map(describe).collect(),
    })
}

pub(crate) fn inherit_gauge(descriptors: &GaugeDescriptors, take: impl Fn(i32) -> File) {
    let group = |group: &GroupDescriptors| Group {
        limit_bytes: group.limit_bytes,
        usage: take(group.usage),
        statistics: take(group.statistics),
    };
    GAUGE.get_or_init(|| Gauge {
        meminfo: take(descriptors.meminfo),
        groups: descriptors.groups.iter().map(group).collect(),
    });
}

pub(crate) fn set_share(bytes: u64) {
    ledger().share_bytes.store(bytes.cast_signed(), SeqCst);
}

/// Returns how much may still be allocated on this host before the kernel's limit is near.
pub(crate) fn room_of_host() -> i64 {
    const UNKNOWN: i64 = 1 << 60;
    let reading = GAUGE.get().and_then(|gauge| gauge.read().inspect_err(warn_of_unknown_room).ok());
    reading.map_or(UNKNOWN, |reading| reading.room_bytes())
}

fn warn_of_unknown_room(error: &std::io::Error) {
    report::warn(&format!("the free memory of a host is unknown, so the job may exceed it: {error}"));
}

/// Returns the bytes that this host's threads can fill in a nanosecond.
fn fill_rate() -> i64 {
    static RATE: OnceLock<i64> = OnceLock::new();
    *RATE.get_or_init(|| FILL_RATE_MAX.min(i64::from(cpus::usable()) * FILL_RATE_OF_CPU))
}

/// Returns how much of a host's room may be used without a watch.
fn slack_of(room_bytes: i64) -> i64 {
    room_bytes - fill_rate() * TICK_NANOS
}

pub(crate) fn slack_of_host() -> i64 {
    slack_of(room_of_host())
}

/// Works like [`is_tight`] on a rank other than 0, which has no ledger.
pub(crate) fn is_host_tight() -> bool {
    static NEXT_READING: AtomicI64 = AtomicI64::new(0);
    let now = clocks::now();
    if now < NEXT_READING.load(SeqCst) {
        return false;
    }
    let slack = slack_of_host();
    if slack > 0 {
        NEXT_READING.store(next_reading(now, slack), SeqCst);
    }
    slack <= 0
}

/// Returns the time before which a slack cannot be used up.
fn next_reading(now: i64, slack_bytes: i64) -> i64 {
    now + (slack_bytes / fill_rate()).clamp(READING_NANOS_MIN, READING_NANOS_MAX)
}

impl Ledger {
    fn read_if_due(&self) {
        let due = self.next_reading.load(SeqCst);
        let now = clocks::now();
        if now >= due
            && self.next_reading.compare_exchange(due, now + READING_NANOS_MIN, SeqCst, SeqCst).is_ok()
        {
            self.read();
        }
    }

    fn read(&self) {
        // What is taken during the reading may count twice, but is never missed.
        let taken = self.taken_bytes.load(SeqCst);
        let now = clocks::now();
        let mut own_bytes = 0;
        let mut far_bytes = 0;
        let mut processes = 0;
        for entry in self.entries().iter().filter(|entry| entry.is_live()) {
            own_bytes += entry.own_bytes.load(SeqCst) as i64;
            far_bytes += entry.far_bytes.load(SeqCst);
            processes += 1;
        }
        costs::note_far(far_bytes);

        let mut room = room_of_host();
        let mut slack = slack_of(room) - (processes - 1).max(0) * PROCESS_MARGIN_BYTES;
        if let share @ 1.. = self.share_bytes.load(SeqCst) {
            room = room.min(share - own_bytes);
            // Nothing is killed for exceeding this limit briefly, so a smaller margin will do.
            slack = slack.min(slack_of(share - own_bytes).max(share - own_bytes - share / 4));
        }
        self.allowed_bytes.store(taken + room, SeqCst);
        self.is_tight.store(slack <= 0, SeqCst);
        self.next_reading.store(next_reading(now, slack), SeqCst);
    }

    fn request_room(&self, resident_bytes: usize) {
        if self.entries().iter().any(Entry::is_of_other_process) {
            self.requester.store(std::process::id(), SeqCst);
            self.requester_bytes.store(resident_bytes, SeqCst);
            wake_reclaimers();
        }
    }

    fn entries(&self) -> &[Entry] {
        &self.accounts[..self.accounts_used.load(SeqCst).min(ACCOUNTS_MAX)]
    }

    fn own_entry(&self) -> Option<&Entry> {
        self.accounts
            .get(OWN_ACCOUNT.load(SeqCst))
            .filter(|entry| entry.process.load(SeqCst) == std::process::id())
    }

    fn claim_entry(&self) -> Option<&Entry> {
        let is_claimed =
            |entry: &Entry| entry.process.compare_exchange(0, std::process::id(), SeqCst, SeqCst).is_ok();
        let index = self.accounts.iter().position(is_claimed)?;
        self.accounts_used.fetch_max(index + 1, SeqCst);
        OWN_ACCOUNT.store(index, SeqCst);
        Some(&self.accounts[index])
    }

    fn record(&self, holding: Holding) {
        let is_large = holding.own_bytes.max(holding.resident_bytes) + holding.far_bytes >= ACCOUNT_BYTES_MIN;
        let entry = self.own_entry().or_else(|| if is_large { self.claim_entry() } else { None });
        if let Some(entry) = entry {
            entry.own_bytes.store(holding.own_bytes, SeqCst);
            entry.far_bytes.store(holding.far_bytes, SeqCst);
            costs::note_far(holding.far_bytes);
        }
    }
}

impl Entry {
    fn is_of_other_process(&self) -> bool {
        ![0, std::process::id()].contains(&self.process.load(SeqCst))
    }

    /// Frees the entry of a process that has been killed.
    fn is_live(&self) -> bool {
        let id = self.process.load(SeqCst);
        let Some(process) = Pid::from_raw(id.cast_signed()) else { return false };
        let is_gone = id != std::process::id()
            && (rustix::process::test_kill_process(process) == Err(Errno::SRCH) || procfs::is_zombie(id));
        if is_gone {
            // If this fails, another process has freed it.
            let _ = self.process.compare_exchange(id, 0, SeqCst, SeqCst);
        }
        !is_gone
    }
}

/// Frees the account of this process, before it exits or executes another program.
pub(crate) fn close_account() {
    if let Some(entry) = ledger().own_entry() {
        entry.process.store(0, SeqCst);
    }
}

pub(crate) fn is_tight() -> bool {
    ledger().read_if_due();
    ledger().is_tight.load(SeqCst)
}

/// Returns whether this runtime may allocate so much for a moment, besides what the program has.
pub(crate) fn has_room_for_copy(bytes: usize) -> bool {
    room().min(slack_of_host()) > bytes as i64
}

pub(crate) fn room() -> i64 {
    let ledger = ledger();
    ledger.read_if_due();
    ledger.allowed_bytes.load(SeqCst) - ledger.taken_bytes.load(SeqCst)
}

/// Lets a small process wait a moment while the room is overdrawn and larger ones can still shrink. Many that
/// start at once would otherwise use up the host's reserve. The others may be stopped, so the wait has an
/// end.
pub(crate) fn give_way() {
    let ledger = ledger();
    let is_large =
        |entry: &Entry| entry.is_of_other_process() && entry.own_bytes.load(SeqCst) > 2 * ACCOUNT_BYTES_MIN;
    let mut best = (i64::MIN, 0);
    loop {
        let (room, now) = (room(), clocks::now());
        if room > best.0 {
            best = (room, now);
        }
        if room > -OVERDRAFT_BYTES_MAX
            || now - best.1 > GIVING_WAY_NANOS
            || !ledger.entries().iter().any(is_large)
        {
            return;
        }
        ledger.request_room(0);
        std::thread::sleep(Duration::from_nanos(READING_NANOS_MIN as u64));
    }
}

/// Returns roughly how much the node of this host can keep.
pub(crate) fn bytes_of_node() -> u64 {
    let Some(gauge) = GAUGE.get() else { return u64::MAX };
    let machine_bytes = || gauge.read_machine().map_or(u64::MAX, |reading| reading.limit_bytes);
    let limit_bytes = gauge.cgroup_limit_bytes().unwrap_or_else(machine_bytes);
    match ledger().share_bytes.load(SeqCst) {
        0 => limit_bytes / 2,
        share => share.cast_unsigned().min(limit_bytes / 4 * 3),
    }
}

/// The private memory of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holding {
    /// What it has on this host without, and with, the pages that it still shares with its parent.
    pub(crate) own_bytes: usize,
    pub(crate) resident_bytes: usize,
    pub(crate) far_bytes: usize,
}

/// The account of a watched process, which knows its memory exactly.
#[derive(Debug, Default)]
pub(crate) struct Account {
    published: Holding,
    suspected_bytes: usize,
    /// What the process has had when it last asked for room.
    requested_at: (usize, usize),
}

impl Account {
    /// Begins with memory that the readings already include.
    pub(crate) fn open(&mut self, holding: Holding) {
        self.published = holding;
        ledger().record(holding);
        ledger().read();
    }

    pub(crate) fn publish(&mut self, holding: Holding) {
        let before = std::mem::replace(&mut self.published, holding);
        if before != holding {
            ledger().taken_bytes.fetch_add(holding.own_bytes as i64 - before.own_bytes as i64, SeqCst);
            ledger().record(holding);
        }
        if self.suspected_bytes >= SUSPECTED_BYTES_MAX {
            self.suspected_bytes = 0;
            ledger().read();
        }
    }

    /// Deducts memory from the room that may or may not have been allocated.
    pub(crate) fn suspect(&mut self, bytes: usize) {
        ledger().taken_bytes.fetch_add(bytes as i64, SeqCst);
        self.suspected_bytes += bytes;
    }

    /// Notes that the process lacks room. Now and then, this asks the others to give up some of theirs.
    pub(crate) fn ask_for_room(&mut self, resident_bytes: usize, evicted_bytes: usize) {
        let (resident, evicted) = self.requested_at;
        if resident_bytes.abs_diff(resident) + (evicted_bytes - evicted) < REQUEST_BYTES {
            return;
        }
        self.requested_at = (resident_bytes, evicted_bytes);
        ledger().request_room(resident_bytes);
    }
}

pub(crate) fn requests() -> u32 {
    ledger().requests.load(SeqCst)
}

/// Waits until there have been other requests than those seen, and returns their number. It may return early.
pub(crate) fn await_request(seen: u32) -> u32 {
    // Every error means that the word has to be read again.
    let _ = futex::wait(&ledger().requests, futex::Flags::empty(), seen, None);
    requests()
}

pub(crate) fn wake_reclaimers() {
    ledger().requests.fetch_add(1, SeqCst);
    // It cannot fail for this word.
    let _ = futex::wake(&ledger().requests, futex::Flags::empty(), i32::MAX as u32);
}

pub(crate) fn is_request_of_other_process() -> bool {
    ledger().requester.load(SeqCst) != std::process::id()
}

pub(crate) fn requester_bytes() -> usize {
    ledger().requester_bytes.load(SeqCst)
}

/// Keeps the account of a process that is not watched, from what the kernel says.
#[derive(Debug)]
pub(crate) struct Estimator {
    sizes: Option<Kept>,
    /// What the process has had at its last fork, and what its parent has had at that which has created it.
    bequeathed_bytes: usize,
    inherited_bytes: usize,
}

impl Estimator {
    pub(crate) const fn new() -> Self {
        Self { sizes: None, bequeathed_bytes: 0, inherited_bytes: 0 }
    }

    /// Returns the anonymous memory, unless the process has always been small.
    fn resident_bytes(&mut self, footprint: &Footprint) -> Option<usize> {
        if footprint.peak_pages * PAGE_BYTES < ACCOUNT_BYTES_MIN {
            return None;
        }
        if self.sizes.is_none() {
            self.sizes = Kept::new(&File::open("/proc/thread-self/statm").ok()?).ok();
        }
        let mut text = [0; 128];
        let length = self.sizes.as_ref()?.file().read_at(&mut text, 0).unwrap_or(0);
        if length == 0 || text.starts_with(b"0 ") {
            // The thread that has opened the file has exited.
            self.sizes = None;
            return None;
        }
        let mut pages =
            str::from_utf8(&text[..length]).ok()?.split(' ').map(|word| word.parse::<usize>().ok());
        let (all, of_files) = (pages.nth(1)??, pages.next()??);
        Some(all.saturating_sub(of_files) * PAGE_BYTES)
    }

    pub(crate) fn publish(&mut self) {
        let footprint = Footprint::of_this_process();
        let Some(resident_bytes) = self.resident_bytes(&footprint) else { return };
        // Each fault may have copied an inherited page.
        let still_shared = self.inherited_bytes.saturating_sub(footprint.faults * PAGE_BYTES);
        ledger().record(Holding {
            own_bytes: resident_bytes.saturating_sub(still_shared),
            resident_bytes,
            far_bytes: 0,
        });
    }

    pub(crate) fn prepare_fork(&mut self) {
        self.bequeathed_bytes = self.resident_bytes(&Footprint::of_this_process()).unwrap_or(0);
    }

    /// Continues in a forked child, which has closed the descriptor.
    pub(crate) fn become_child(&mut self) {
        std::mem::forget(self.sizes.take());
        self.inherited_bytes = self.bequeathed_bytes;
    }
}

//! Keeps evicted units in a file on the cluster, which the process reaches through the gateways of the nodes.
//!
//! The file has no name, so its memory is freed however the process ends. Each unit is encrypted with a key
//! that never leaves the process, and its tag stays here too. Damaged or outdated data therefore cannot pass.
//!
//! Only one process writes a file. A forked child reads what it has inherited from its parent's, and holds a
//! *claim* that keeps the parent from reusing those slots.

mod lane;
mod nodes;
mod slots;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use lane::Lane;
use nodes::Nodes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};
use rustix::rand::{GetRandomFlags, getrandom};
use scifs_client::gateway;
use scifs_gateway::Reply;
use scifs_spread_abi::KEY_BYTES;
use slots::{Slot, Slots};

use super::UNIT_BYTES;
use super::frames::Frame;
use crate::cpu::Call;
use crate::memory::{self, ClusterFile};
use crate::report::{Kept, OrFail};
use crate::{curfew, job, procfs};

/// The list of the nodes and their free memory is used for this long.
const LIST_LIFETIME: Duration = Duration::from_secs(1);
/// The nodes free the memory of a process that has just ended in the background, which takes up to two
/// seconds.
const FULL_PATIENCE: Duration = Duration::from_secs(4);
/// A node that stays a member but cannot be reached for this long is behind a firewall.
const REACH_PATIENCE: Duration = Duration::from_secs(60);
/// Asking whether children are gone takes a system call for each group of forks.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The number of the ancestors that had a file when a file was created.
type Depth = usize;

/// What one write has stored.
#[derive(Clone, Copy, Debug)]
struct Record {
    depth: Depth,
    slot: Slot,
    member: u32,
    bytes: usize,
    nonce: u64,
    tag: [u8; 16],
    /// The forks of the writer before this.
    forks: u64,
}

impl Record {
    fn offset(&self) -> u64 {
        (self.slot * UNIT_BYTES) as u64
    }
}

/// Where a node has the contents of a unit. It must be given back to [`Store::release`].
#[derive(Debug)]
#[must_use]
pub(super) struct Backing {
    /// The parts of a unit that has been split share this.
    record: Arc<Record>,
    offset: usize,
}

impl Backing {
    pub(super) fn after(&self, bytes: usize) -> Self {
        Self { record: Arc::clone(&self.record), offset: self.offset + bytes }
    }

    /// Returns how large a frame must be to fetch it.
    pub(super) fn stored_bytes(&self) -> usize {
        self.record.bytes
    }

    /// Returns the addresses at which the other parts of a unit that has been split may still be.
    pub(super) fn surroundings(&self, start: usize) -> Range<usize> {
        let first = start.saturating_sub(self.offset);
        first..first + self.record.bytes
    }

    /// Returns where another unit is in the frame that is fetched for this one, if it is there.
    pub(super) fn offset_of(&self, other: &Self) -> Option<usize> {
        Arc::ptr_eq(&self.record, &other.record).then_some(other.offset)
    }

    /// Moves the unit's bytes to the start of the frame that has been fetched for it.
    pub(super) fn extract(&self, frame: &mut Frame, bytes: usize) {
        if self.offset > 0 {
            frame.bytes(self.offset + bytes).copy_within(self.offset.., 0);
        }
    }
}

/// A unit on its way. The frame of a write is kept until a node has confirmed it.
#[derive(Debug)]
pub(super) struct Transfer {
    start: usize,
    frame: Frame,
    record: Record,
}

impl Transfer {
    fn data(&mut self) -> &mut [u8] {
        self.frame.bytes(self.record.bytes)
    }
}

/// What has become of the unit with a start.
#[derive(Debug)]
pub(super) enum Event {
    Fetched {
        start: usize,
        frame: Frame,
    },
    Stored {
        start: usize,
        frame: Frame,
        backing: Backing,
    },
    /// No other node has room. The caller releases the backings that it can spare, and calls
    /// [`Store::insist`].
    Refused(Transfer),
}

#[derive(Debug)]
struct FarFile {
    file: ClusterFile,
    key: LessSafeKey,
    /// The number of its records that this process still needs.
    records: usize,
    /// A file of an ancestor has one.
    claim: Option<Kept>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LaneId {
    /// Reads come first.
    is_writing: bool,
    depth: Depth,
    member: u32,
}

#[derive(Debug, Default)]
pub(super) struct Store {
    files: BTreeMap<Depth, FarFile>,
    /// The depth of this process's own file, which is created by the first write.
    depth: Depth,
    slots: Slots,
    recovered_at: Option<Instant>,
    writes: u64,
    forks: u64,
    nodes: Nodes,
    listed_at: Option<Instant>,
    lanes: BTreeMap<LaneId, Lane>,
    /// Since when no write has found room, and since when lanes have failed without any reply in between.
    full_since: Option<Instant>,
    failing_since: Option<Instant>,
    events: Vec<Event>,
    /// Counts the transfers that have begun or ended.
    activity: u64,
}

fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; _];
    bytes[..size_of::<u64>()].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

fn fail_lost(problem: impl std::fmt::Display) -> ! {
    if curfew::has_begun() {
        job::fail(
            "a background process had memory on other nodes, and is lost; wait for it before the job ends",
        );
    }
    job::fail(format_args!("memory of the program that was on another node is lost: {problem}"))
}

impl FarFile {
    fn create() -> Self {
        memory::board().machine.is_memory_paged.store(true, SeqCst);
        let (path, _) = job::name_memory_file();
        let file = ClusterFile::create(path.clone(), memory::shared().bytes());
        // The end of the job frees the memory if this fails.
        let _ = std::fs::remove_file(path);
        let file = file.unwrap_or_else(|error| {
            job::fail(format_args!("the program needs more memory than this host has, but {error}"))
        });
        let mut key = [0; KEY_BYTES];
        getrandom(&mut key, GetRandomFlags::empty()).or_fail("generate a key");
        let key =
            LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).expect("the key has the right length"));
        Self { file, key, records: 0, claim: None }
    }
}

/// Transfers.
impl Store {
    /// Starts to store the first bytes of a frame, which it encrypts in place.
    pub(super) fn write(&mut self, start: usize, mut frame: Frame, bytes: usize) {
        let own = self.files.entry(self.depth).or_insert_with(FarFile::create);
        own.records += 1;
        self.writes += 1;
        let tag = own.key.seal_in_place_separate_tag(nonce(self.writes), Aad::empty(), frame.bytes(bytes));
        let tag = tag.expect("a unit is short").as_ref().try_into().expect("a tag has 16 bytes");
        let record = Record {
            depth: self.depth,
            slot: 0,
            member: 0,
            bytes,
            nonce: self.writes,
            tag,
            forks: self.forks,
        };
        if self.listed_at.is_none_or(|time| time.elapsed() > LIST_LIFETIME) {
            self.list_nodes();
        }
        self.place(Transfer { start, frame, record });
    }

    pub(super) fn read(&mut self, start: usize, frame: Frame, backing: &Backing) {
        self.submit(Transfer { start, frame, record: *backing.record }, false);
    }

    fn place(&mut self, transfer: Transfer) {
        match self.take_slot(false) {
            Some(slot) => self.write_to(slot, transfer),
            None => self.events.push(Event::Refused(transfer)),
        }
    }

    /// Tries a refused write again, also on the local node. Ends the job if the cluster stays full.
    pub(super) fn insist(&mut self, transfer: Transfer) {
        loop {
            if let Some(slot) = self.take_slot(true) {
                return self.write_to(slot, transfer);
            }
            if self.full_since.get_or_insert_with(Instant::now).elapsed() > FULL_PATIENCE {
                job::fail(
                    "the program's memory does not fit on this host, and the cluster is out of memory too; add \
                     hosts, raise their memory=, or give them spill=",
                );
            }
            std::thread::sleep(RETRY_INTERVAL);
            self.list_nodes();
        }
    }

    fn write_to(&mut self, (slot, member): (Slot, u32), transfer: Transfer) {
        self.submit(Transfer { record: Record { slot, member, ..transfer.record }, ..transfer }, true);
    }

    fn take_slot(&mut self, may_be_local: bool) -> Option<(Slot, u32)> {
        if let Some(slot) = self.slots.take() {
            return Some(slot);
        }
        self.slots.recover(has_heirs);
        if let Some(slot) = self.slots.take() {
            return Some(slot);
        }
        if self.slots.grow(self.nodes.assign(may_be_local)?) > memory::shared().bytes() {
            job::fail("the program has paged out more than its file can hold; start it on a larger cluster");
        }
        self.slots.take()
    }

    fn list_nodes(&mut self) {
        let Some(far) = self.files.values().next() else { return };
        match gateway::stores(far.file.as_fd()) {
            Ok(listed) => self.nodes = Nodes::new(listed),
            Err(error) => fail_lost(error),
        }
        self.listed_at = Some(Instant::now());
    }

    fn submit(&mut self, transfer: Transfer, is_writing: bool) {
        let Record { depth, member, .. } = transfer.record;
        self.activity += 1;
        loop {
            let member = self.nodes.route(member).unwrap_or(member);
            let id = LaneId { is_writing, depth, member };
            if let Some(lane) = self.lanes.get_mut(&id) {
                return lane.push(transfer);
            }
            let ticket = gateway::ticket(self.files[&depth].file.as_fd(), member).map_err(io::Error::other);
            match ticket.and_then(|ticket| Lane::open(&ticket, is_writing)) {
                Ok(lane) => drop(self.lanes.insert(id, lane)),
                Err(error) => self.note_failure(&error),
            }
        }
    }

    /// Prepares for another attempt after a node could not be used. It may have left, or may be about to.
    fn note_failure(&mut self, error: &dyn std::fmt::Display) {
        if job::is_any_host_silent() {
            self.failing_since = Some(Instant::now());
        }
        match self.failing_since {
            None => self.failing_since = Some(Instant::now()),
            Some(time) if time.elapsed() > REACH_PATIENCE || curfew::has_begun() => fail_lost(format_args!(
                "the node cannot be reached ({error}); this host must be able to connect to its port with TCP"
            )),
            Some(_) => std::thread::sleep(RETRY_INTERVAL),
        }
        self.list_nodes();
    }

    /// Repeats the transfers of a lane on others. The node may still perform its writes, so their slots are
    /// never used again.
    fn abandon(&mut self, id: LaneId, failed: Option<Transfer>, error: &dyn std::fmt::Display) {
        let transfers: Vec<_> =
            self.lanes.remove(&id).expect("the lane is open").close().chain(failed).collect();
        self.note_failure(error);
        for transfer in transfers {
            if id.is_writing { self.place(transfer) } else { self.submit(transfer, false) }
        }
    }

    fn busy_lanes(&self) -> Vec<LaneId> {
        self.lanes.iter().filter(|(_, lane)| !lane.is_idle()).map(|(id, _)| *id).collect()
    }

    /// Sends what it can without blocking.
    pub(super) fn flush(&mut self) {
        for id in self.busy_lanes() {
            if let Err(errno) = self.lanes.get_mut(&id).expect("the lane is open").send() {
                self.abandon(id, None, &errno);
            }
        }
    }

    /// Receives what it can without blocking, and returns what has happened since the last call.
    pub(super) fn collect(&mut self) -> Vec<Event> {
        for id in self.busy_lanes() {
            while self.receive(id) {}
        }
        self.activity += self.events.len() as u64;
        std::mem::take(&mut self.events)
    }

    /// Returns whether the lane may have more.
    fn receive(&mut self, id: LaneId) -> bool {
        let (mut transfer, status) = match self.lanes.get_mut(&id).expect("the lane is open").receive() {
            Ok(Some(answered)) => answered,
            Ok(None) => return false,
            Err(errno) => {
                self.abandon(id, None, &errno);
                return false;
            }
        };
        match (status, id.is_writing) {
            (Reply::DONE, true) => {
                self.full_since = None;
                let backing = Backing { record: Arc::new(transfer.record), offset: 0 };
                self.events.push(Event::Stored { start: transfer.start, frame: transfer.frame, backing });
            }
            (Reply::DONE, false) => {
                self.decrypt(&mut transfer);
                self.events.push(Event::Fetched { start: transfer.start, frame: transfer.frame });
            }
            (Reply::FULL, true) => {
                self.nodes.note_full(id.member);
                self.place(transfer);
            }
            (Reply::LOST, false) => fail_lost("a node has failed, or its spill file is damaged"),
            _ => {
                self.abandon(id, Some(transfer), &"it refuses requests");
                return false;
            }
        }
        self.failing_since = None;
        true
    }

    fn decrypt(&self, transfer: &mut Transfer) {
        let Record { depth, nonce: number, tag, .. } = transfer.record;
        let key = &self.files[&depth].key;
        if key
            .open_in_place_separate_tag(nonce(number), Aad::empty(), Tag::from(tag), transfer.data(), 0..)
            .is_err()
        {
            fail_lost("it has come back damaged; a node has failed, or its memory or the network is faulty");
        }
    }

    /// Gives up the lanes to nodes that the cluster has expelled. A host that is down closes no connections.
    pub(super) fn check_members(&mut self) {
        self.list_nodes();
        for id in self.busy_lanes() {
            if !self.nodes.has(id.member) {
                self.abandon(id, None, &"it has left the cluster");
            }
        }
    }

    pub(super) fn activity(&self) -> u64 {
        self.activity
    }

    pub(super) fn is_idle(&self) -> bool {
        self.events.is_empty() && self.lanes.values().all(Lane::is_idle)
    }

    /// Returns the sockets and the events to wait for, or nothing if there is no reason to wait.
    pub(super) fn interests(&self) -> Vec<(RawFd, i16)> {
        let busy = self.lanes.values().filter(|lane| !lane.is_idle());
        if self.events.is_empty() { busy.map(Lane::interest).collect() } else { Vec::new() }
    }
}

/// Freeing, and forks.
impl Store {
    pub(super) fn has_file(&self) -> bool {
        !self.files.is_empty()
    }

    /// Returns false if a write may have to take the slot of a unit that is in memory too.
    pub(super) fn has_room(&self) -> bool {
        self.nodes.has_room_elsewhere()
    }

    pub(super) fn release(&mut self, backing: Backing) {
        let Some(record) = Arc::into_inner(backing.record) else { return };
        let far = self.files.get_mut(&record.depth).expect("a record keeps its file open");
        far.records -= 1;
        if record.depth == self.depth {
            self.slots.release(record.slot, record.forks..self.forks);
        } else if far.records == 0 {
            self.files.remove(&record.depth);
            self.lanes.retain(|id, _| id.depth != record.depth);
        }
    }

    /// Returns memory to the cluster if the process has freed much.
    pub(super) fn trim(&mut self) {
        if self.slots.has_much_to_recover()
            || self.recovered_at.is_none_or(|time| time.elapsed() > RECOVERY_INTERVAL)
        {
            self.recovered_at = Some(Instant::now());
            self.slots.recover(has_heirs);
        }
        for hole in self.slots.trim() {
            self.files[&self.depth].file.punch_hole(hole);
        }
    }

    /// Returns the claim for the child of the next fork. No transfer may be in progress.
    pub(super) fn bequeath(&mut self) -> io::Result<Option<Kept>> {
        if !self.files.contains_key(&self.depth) {
            return Ok(None);
        }
        let claim = Kept::new(&File::open(procfs::link_to(job::table_descriptor()))?)?;
        lock_forks(claim.as_raw_fd(), libc::F_OFD_SETLK, libc::F_RDLCK, self.forks..self.forks + 1)?;
        self.forks += 1;
        Ok(Some(claim))
    }

    /// Returns the descriptors that a forked child needs.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        let claims = self.files.values().flat_map(|far| &far.claim).map(AsRawFd::as_raw_fd);
        self.files.values().map(|far| far.file.as_fd().as_raw_fd()).chain(claims)
    }

    /// Turns this into the store of a forked child, which has closed all other descriptors.
    pub(super) fn inherit(&mut self, claim: Option<Kept>) {
        std::mem::forget(std::mem::take(&mut self.lanes));
        if let Some(far) = self.files.get_mut(&self.depth) {
            far.claim = claim;
        }
        self.files.retain(|_, far| far.records > 0);
        self.depth += 1;
        self.slots = Slots::default();
    }
}

/// A claim is a lock on one byte of the job's table, which stands for one fork of one process. All
/// descendants share it, and the kernel removes it when the last has ended or has executed another program.
fn lock_forks(file: RawFd, command: i32, kind: i32, forks: Range<u64>) -> rustix::io::Result<i32> {
    let start = (u64::from(std::process::id()) << 40) + forks.start;
    let mut lock = [kind as u64, start, forks.end - forks.start, 0];
    Call::new(libc::SYS_fcntl, &[file as usize, command as usize, lock.as_mut_ptr() as usize]).make()?;
    Ok((lock[0] as i16).into())
}

fn has_heirs(forks: Range<u64>) -> bool {
    lock_forks(job::table_descriptor(), libc::F_OFD_GETLK, libc::F_WRLCK, forks) != Ok(libc::F_UNLCK)
}

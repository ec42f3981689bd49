//! The files of the workload, and one thread per client that accesses them at random and checks the results.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};

use super::Result;
use super::abort::{Abort, POLL_INTERVAL};
use super::client::{Access, Client, HOLE, Operation, PAGE_WORDS, Stamp};
use super::cluster::Paths;
use super::network::Host;
use super::oracle::{History, Log, Phase, is_outage};
use crate::cluster::Rng;
use crate::shared::mapped::first_huge_folio;

const EXTENT_PAGES: usize = 512;
/// The sparse file has one region per extent. Each round uses a window of them, half of which are new.
const SPARSE_REGIONS: usize = 512;
const SPARSE_WINDOW: usize = 4;
const LAZY_FILE: &str = "lazy";
/// Each client's part of the lazy file, which shares its pages with those of other nodes.
const LAZY_WORDS: usize = 200;
const SHARED_LOGS: usize = 3;
/// Logs are truncated once they exceed this size.
const LOG_WORDS_MAX: usize = 16 * PAGE_WORDS;
/// The longest delay between two operations of a client. Saturated CPUs would cause unplanned expulsions.
const THINK_MS_MAX: u64 = 30;

/// Consecutive words of a file.
struct Region {
    file: String,
    writable: Range<usize>,
    readable: Range<usize>,
    history: Mutex<History>,
}

impl Region {
    /// Describes whole pages, followed by one that is never written.
    fn new(file: String, first_page: usize, pages: usize) -> Self {
        let writable = first_page * PAGE_WORDS..(first_page + pages) * PAGE_WORDS;
        let readable = writable.start..writable.end + PAGE_WORDS;
        Self { file, writable, history: Mutex::new(History::new(readable.clone())), readable }
    }

    /// Describes the last pages of a file that ends with a huge folio.
    fn in_huge_folio(file: String, pages: usize) -> Self {
        Self::new(file, first_huge_folio().end - (pages + 1), pages)
    }

    fn lazy(index: usize) -> Self {
        let words = index * LAZY_WORDS..(index + 1) * LAZY_WORDS;
        let history = Mutex::new(History::new(words.clone()));
        Self { file: LAZY_FILE.into(), writable: words.clone(), readable: words, history }
    }
}

struct LogFile {
    file: String,
    /// Locked for the duration of an operation.
    log: Mutex<Log>,
}

/// The files that belong to one host. They outlive its memberships.
struct HostFiles {
    /// One per client. Other clients access it only occasionally.
    private: Vec<Region>,
    /// One per client if files are replicated. No other client accesses it, so there are no data races.
    lazy: Vec<Region>,
    /// Never accessed during a fault, so that it has no second copy.
    cold: Region,
    /// Open on one node only, which therefore gets the size delegation.
    log: LogFile,
    /// Its daemon is being killed, so the results of its clients mean nothing.
    is_killed: AtomicBool,
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) succeeded: AtomicU64,
    pub(super) failed: AtomicU64,
}

/// The state that all client threads share.
struct Shared {
    paths: Paths,
    abort: Abort,
    counts: Arc<Counts>,
    hosts: Vec<HostFiles>,
    contended: Region,
    sparse: Vec<Region>,
    logs: Vec<LogFile>,
    round: AtomicUsize,
    phase: AtomicUsize,
    is_replicated: bool,
    /// Read-locked during each operation of a client thread.
    running: RwLock<()>,
}

/// The clients on one host.
struct Clients {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    verifier: Client,
}

pub(super) struct Workload {
    shared: Arc<Shared>,
    accesses: Vec<Access>,
    clients: BTreeMap<Host, Clients>,
    rng: Rng,
}

impl Workload {
    /// Creates the files through the mount of the first host.
    pub(super) fn create(
        paths: &Paths,
        abort: &Abort,
        counts: &Arc<Counts>,
        hosts: &[Host],
        accesses: &[Access],
        is_replicated: bool,
        seed: u64,
    ) -> Result<Self> {
        let log = |file| LogFile { file, log: Mutex::default() };
        let lazy_regions = if is_replicated { accesses.len() } else { 0 };
        let host_files = |host: &Host| HostFiles {
            lazy: (0..lazy_regions).map(|n| Region::lazy(n * hosts.len() + host.0)).collect(),
            is_killed: AtomicBool::new(false),
            private: (0..accesses.len())
                .map(|n| Region::in_huge_folio(format!("private-{host}-{n}"), 4))
                .collect(),
            cold: Region::new(format!("cold-{host}"), EXTENT_PAGES - 16, 32),
            log: log(format!("log-{host}")),
        };
        let shared = Shared {
            paths: paths.clone(),
            abort: abort.clone(),
            counts: Arc::clone(counts),
            hosts: hosts.iter().map(host_files).collect(),
            contended: Region::new("shared".into(), EXTENT_PAGES - 8, 16),
            sparse: (0..SPARSE_REGIONS).map(|n| Region::new("sparse".into(), n * EXTENT_PAGES, 4)).collect(),
            logs: (0..SHARED_LOGS).map(|n| log(format!("log-shared-{n}"))).collect(),
            round: AtomicUsize::new(0),
            phase: AtomicUsize::new(0),
            is_replicated,
            running: RwLock::default(),
        };
        if is_replicated {
            let path = paths.mountpoint(hosts[0]).join(LAZY_FILE);
            scifs_harness::run(
                Command::new(&paths.scifs).args(["create", "--consistency=lazy", "--size=1M"]).arg(path),
            )?;
        }
        let strict = shared.regions().filter(|region| region.file != LAZY_FILE);
        let sizes = strict.map(|region| (&region.file, region.readable.end));
        let logs = shared.all_logs();
        let mut client = Client::new(hosts[0], Access::Syscall);
        for (file, size) in sizes.chain(logs.map(|log| (&log.file, 0))).collect::<BTreeMap<_, _>>() {
            shared.call(&mut client, file, &Operation::Truncate(size))?;
        }
        let shared = Arc::new(shared);
        let accesses = accesses.to_vec();
        Ok(Self { shared, accesses, clients: BTreeMap::new(), rng: Rng::new(seed) })
    }

    /// Writes the cold data of a host and starts its clients, unless they are running.
    pub(super) fn start(&mut self, host: Host) -> Result {
        if self.clients.contains_key(&host) {
            return Ok(());
        }
        let stop = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::new();
        let mut verifier = Client::new(host, Access::Syscall);
        let cold = &self.shared.hosts[host.0].cold;
        self.shared.hosts[host.0].is_killed.store(false, SeqCst);
        self.shared.overwrite(&mut verifier, cold)?;
        for (index, access) in self.accesses.iter().enumerate() {
            let shared = Arc::clone(&self.shared);
            let stop = Arc::clone(&stop);
            let mut client = Client::new(host, *access);
            let mut rng = Rng::new(self.rng.next_u64());
            threads.push(std::thread::spawn(move || {
                while !stop.load(SeqCst) && shared.abort.check().is_ok() {
                    if let Err(error) = shared.step(&mut client, host, index, &mut rng) {
                        shared.abort.fail(error.to_string());
                    }
                    std::thread::sleep(Duration::from_millis(rng.between(0, THINK_MS_MAX)));
                }
            }));
        }
        self.clients.insert(host, Clients { stop, threads, verifier });
        Ok(())
    }

    /// Stops the clients of a host, so that its mount is no longer busy.
    pub(super) fn stop(&mut self, host: Host) -> Result {
        let Clients { stop, threads, .. } = &self.clients[&host];
        stop.store(true, SeqCst);
        let stopped = || threads.iter().all(JoinHandle::is_finished).then_some(());
        self.shared.abort.retry(|| stopped().ok_or("a client has not exited".into()))?;
        self.clients.remove(&host);
        Ok(())
    }

    /// Tolerates EIO and SIGBUS until the next `verify`.
    pub(super) fn allow_errors(&self) {
        self.shared.phase.fetch_or(1, SeqCst);
    }

    /// Ignores the results of a host's clients from now on. After the kill, they must be stopped.
    pub(super) fn prepare_kill(&self, host: Host) {
        self.allow_errors();
        self.shared.hosts[host.0].is_killed.store(true, SeqCst);
    }

    /// Suspends the clients, calls `settle`, reads back the files in use and begins the next round. `settle`
    /// returns the files that have rolled back.
    pub(super) fn verify(&mut self, settle: impl FnOnce() -> Result<Vec<PathBuf>>) -> Result {
        let shared = Arc::clone(&self.shared);
        let _suspended = shared.suspend()?;
        for path in settle()?.iter().filter(|path| shared.uses(path)) {
            // One sync may report the rollback. After that, no new descriptor is excused.
            let file = File::open(path)?;
            file.sync_all()
                .or_else(|_| file.sync_all())
                .map_err(|error| format!("{}: fsync: {error}", path.display()))?;
        }
        shared.phase.store(shared.phase().next_multiple_of(2), SeqCst);
        for region in shared.regions() {
            region.history.lock().on_healed();
        }
        for region in shared.sparse_window().iter().chain([&shared.contended]) {
            shared.verify(self.verifier(None), region)?;
        }
        shared.logs.iter().try_for_each(|log| shared.verify_log(self.verifier(None), log))?;
        for (host, files) in (0..).map(Host).zip(&shared.hosts) {
            // A read on another node creates a second copy, so most rounds leave the data to its host.
            let reader = (!self.rng.one_in(3)).then_some(host);
            for region in files.private.iter().chain([&files.cold]) {
                shared.verify(self.verifier(reader), region)?;
            }
            for region in &files.lazy {
                // This releases the stores of the host.
                while !shared.sync(self.verifier(Some(host)), region)? {}
                shared.verify(self.verifier(reader), region)?;
            }
            shared.verify_log(self.verifier(reader), &files.log)?;
            if reader.is_none() {
                shared.overwrite(self.verifier(Some(host)), &files.cold)?;
            }
        }
        shared.round.fetch_add(1, SeqCst);
        Ok(())
    }

    /// Suspends the clients during some work that needs the CPUs.
    pub(super) fn suspend_for(&self, work: impl FnOnce() -> Result) -> Result {
        let _suspended = self.shared.suspend()?;
        work()
    }

    /// Reads back the sparse regions of all rounds, and stops the clients.
    pub(super) fn finish(&mut self) -> Result {
        let shared = Arc::clone(&self.shared);
        for region in shared.sparse.iter().take((shared.round.load(SeqCst) + 2) * SPARSE_WINDOW / 2) {
            shared.verify(self.verifier(None), region)?;
        }
        self.clients.keys().copied().collect::<Vec<_>>().into_iter().try_for_each(|host| self.stop(host))
    }

    /// Returns the verifier of the preferred host if that is a member, and otherwise a random one.
    fn verifier(&mut self, preferred: Option<Host>) -> &mut Client {
        let hosts: Vec<_> = self.clients.keys().copied().collect();
        let host = preferred.filter(|host| hosts.contains(host)).unwrap_or(*pick(&mut self.rng, &hosts));
        &mut self.clients.get_mut(&host).expect("the host has clients").verifier
    }
}

impl Shared {
    fn regions(&self) -> impl Iterator<Item = &Region> {
        let of_hosts =
            self.hosts.iter().flat_map(|files| files.private.iter().chain(&files.lazy).chain([&files.cold]));
        of_hosts.chain([&self.contended]).chain(&self.sparse)
    }

    fn all_logs(&self) -> impl Iterator<Item = &LogFile> {
        self.logs.iter().chain(self.hosts.iter().map(|files| &files.log))
    }

    fn uses(&self, path: &Path) -> bool {
        self.regions().any(|region| path.ends_with(&region.file))
            || self.all_logs().any(|log| path.ends_with(&log.file))
    }

    fn suspend(&self) -> Result<RwLockWriteGuard<'_, ()>> {
        self.abort
            .retry(|| self.running.try_write_for(10 * POLL_INTERVAL).ok_or("a client is blocked".into()))
    }

    fn phase(&self) -> Phase {
        self.phase.load(SeqCst)
    }

    fn sparse_window(&self) -> &[Region] {
        let first = self.round.load(SeqCst) * SPARSE_WINDOW / 2 % (SPARSE_REGIONS - SPARSE_WINDOW);
        &self.sparse[first..first + SPARSE_WINDOW]
    }

    /// Performs one random operation as client `index` of `host`.
    fn step(&self, client: &mut Client, host: Host, index: usize, rng: &mut Rng) -> Result {
        let _running = self.running.read();
        let own = &self.hosts[host.0];
        // A client soon blocks if it needs other nodes during a fault. Some therefore keep to their own pages
        // for a round, where they would read stale data if their node were not fenced.
        let stays_local = (self.round.load(SeqCst) + host.0 + index).is_multiple_of(3);
        let region = match if stays_local { 0 } else { rng.between(0, 10) } {
            0..=1 => own.lazy.get(index).filter(|_| rng.one_in(2)).unwrap_or(&own.private[index]),
            2 => {
                let other = pick(rng, &self.hosts);
                pick(rng, &other.private)
            }
            3..=5 => &self.contended,
            6 => pick(rng, self.sparse_window()),
            7..=8 => return self.step_log(client, &own.log, rng),
            _ => return self.step_log(client, pick(rng, &self.logs), rng),
        };
        if self.is_replicated && rng.one_in(5) {
            self.sync(client, region).map(drop)
        } else if rng.one_in(2) {
            self.write(client, region, part_of(rng, &region.writable)).map(drop)
        } else {
            self.read(client, region, part_of(rng, &region.readable)).map(drop)
        }
    }

    fn step_log(&self, client: &mut Client, LogFile { file, log }: &LogFile, rng: &mut Rng) -> Result {
        let Some(mut log) = log.try_lock() else { return Ok(()) };
        let Some(size) = log.size().filter(|_| !rng.one_in(4)) else {
            return self.read_log(client, file, &log).map(drop);
        };
        let (operation, size, stamp) = if size > LOG_WORDS_MAX || rng.one_in(5) {
            let size = within(rng, 0..size + 2 * PAGE_WORDS);
            (Operation::Truncate(size), size, HOLE)
        } else {
            let end = size + within(rng, 1..2 * PAGE_WORDS);
            let stamp = rng.next_u64() as Stamp | 1;
            (Operation::Append(size..end, stamp), end, stamp)
        };
        let is_acked = self.call(client, file, &operation)?.is_some() && self.sync_log(client, file)?;
        log.resize(size, stamp, is_acked);
        if rng.one_in(20) {
            self.call(client, file, &Operation::Close)?;
        }
        Ok(())
    }

    /// Writes, and returns whether that succeeded, like the following functions.
    fn write(&self, client: &mut Client, region: &Region, words: Range<usize>) -> Result<bool> {
        let writer = format!("{client}, round {}", self.round.load(SeqCst) + 1);
        let phase = self.phase();
        let stamp = region.history.lock().begin_write(writer);
        let done = self.call(client, &region.file, &Operation::Write(words.clone(), stamp))?;
        Ok(done.map(|_| region.history.lock().ack_write(words, stamp, phase)).is_some())
    }

    fn sync(&self, client: &mut Client, region: &Region) -> Result<bool> {
        let before = region.history.lock().snapshot(region.readable.clone());
        let done = self.call(client, &region.file, &Operation::Sync)?;
        Ok(done.map(|done| region.history.lock().ack_sync(&before, done.opened)).is_some())
    }

    fn read(&self, client: &mut Client, region: &Region, words: Range<usize>) -> Result<bool> {
        let phase = self.phase();
        let before = region.history.lock().snapshot(words.clone());
        let Some(done) = self.call(client, &region.file, &Operation::Read(words.clone()))? else {
            return Ok(false);
        };
        let verdict = region.history.lock().check_read(words, &before, &done.found, (done.opened, phase));
        verdict.map_err(|error| format!("{client}: {}: {error}", region.file))?;
        Ok(true)
    }

    /// Makes a change to a replicated log count as acknowledged.
    fn sync_log(&self, client: &mut Client, file: &str) -> Result<bool> {
        Ok(!self.is_replicated || self.call(client, file, &Operation::Sync)?.is_some())
    }

    fn read_log(&self, client: &mut Client, file: &str, log: &Log) -> Result<Option<Vec<Stamp>>> {
        let Some(Done { found, .. }) = self.call(client, file, &Operation::ReadAll)? else { return Ok(None) };
        log.check_read(&found, self.is_replicated).map_err(|error| format!("{client}: {file}: {error}"))?;
        Ok(Some(found))
    }

    /// Writes and syncs a whole region between outages, when only a fenced descriptor may fail.
    fn overwrite(&self, client: &mut Client, region: &Region) -> Result {
        while !self.write(client, region, region.writable.clone())? {}
        if self.is_replicated { self.sync(client, region).map(drop) } else { Ok(()) }
    }

    /// Reads a whole region between outages.
    fn verify(&self, client: &mut Client, region: &Region) -> Result {
        while !self.read(client, region, region.readable.clone())? {}
        Ok(())
    }

    fn verify_log(&self, client: &mut Client, LogFile { file, log }: &LogFile) -> Result {
        let mut log = log.lock();
        while !self.sync_log(client, file)? {}
        if let Some(contents) = self.read_log(client, file, &log)? {
            log.on_healed(contents);
        }
        self.call(client, file, &Operation::Close).map(drop)
    }

    /// Performs an operation. Returns `None` if it failed in a way that a fault excuses.
    fn call(&self, client: &mut Client, file: &str, operation: &Operation) -> Result<Option<Done>> {
        let opened = client.opened.get(file).copied();
        let result = client.call(&self.paths, &self.abort, file, operation);
        if self.hosts[client.host.0].is_killed.load(SeqCst) {
            return Ok(None);
        }
        let phase = self.phase();
        let may_be_fenced = self.is_replicated && opened.is_some_and(|opened| opened < phase);
        let error = match result {
            Ok(Ok(found)) => {
                self.counts.succeeded.fetch_add(1, SeqCst);
                // Without replicas nothing may roll back, as if the file had always been open.
                let opened = if self.is_replicated { opened.unwrap_or(phase) } else { 0 };
                match operation {
                    Operation::Close => client.opened.remove(file),
                    _ => client.opened.insert(file.into(), opened),
                };
                return Ok(Some(Done { found, opened }));
            }
            Ok(Err(_)) if is_outage(phase) || may_be_fenced => {
                self.counts.failed.fetch_add(1, SeqCst);
                if self.is_replicated {
                    self.call(client, file, &Operation::Close)?;
                }
                return Ok(None);
            }
            Ok(Err(error)) => format!("{error} while no node was paused, partitioned or dead"),
            Err(error) => error.to_string(),
        };
        Err(format!("{client}: {file}: {operation}: {error}").into())
    }
}

/// The result of an operation that succeeded.
struct Done {
    found: Vec<Stamp>,
    /// The phase by which its descriptor was open.
    opened: Phase,
}

pub(super) fn within(rng: &mut Rng, range: Range<usize>) -> usize {
    rng.between(range.start as u64, range.end as u64) as usize
}

fn pick<'a, T>(rng: &mut Rng, items: &'a [T]) -> &'a T {
    &items[within(rng, 0..items.len())]
}

/// Chooses one or two whole pages, or an unaligned range that may cross a page boundary.
fn part_of(rng: &mut Rng, words: &Range<usize>) -> Range<usize> {
    let start = within(rng, words.clone());
    let end = words.end.min(start + within(rng, 1..PAGE_WORDS));
    let pages = words.start.max(start - start % PAGE_WORDS)..words.end.min(end.next_multiple_of(PAGE_WORDS));
    if rng.one_in(2) { start..end } else { pages }
}

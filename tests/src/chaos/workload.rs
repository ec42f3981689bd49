//! The files of the workload, and one thread per client that accesses them at random and checks the results.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use super::Result;
use super::abort::{Abort, POLL_INTERVAL};
use super::client::{Access, Client, HOLE, Operation, PAGE_WORDS, Stamp};
use super::cluster::Paths;
use super::network::Host;
use super::oracle::{History, Log};
use crate::cluster::Rng;

const EXTENT_PAGES: usize = 512;
/// The sparse file has one region per extent. Each round uses a window of them, half of which are new.
const SPARSE_REGIONS: usize = 512;
const SPARSE_WINDOW: usize = 4;
const SHARED_LOGS: usize = 3;
/// Logs are truncated once they exceed this size.
const LOG_WORDS_MAX: usize = 16 * PAGE_WORDS;
/// The longest delay between two operations of a client. Saturated CPUs would cause unplanned expulsions.
const THINK_MS_MAX: u64 = 30;

/// Consecutive pages of a file, followed by a page that is never written.
struct Region {
    file: String,
    writable: Range<usize>,
    readable: Range<usize>,
    history: Mutex<History>,
}

impl Region {
    fn new(file: String, first_page: usize, pages: usize) -> Self {
        let writable = first_page * PAGE_WORDS..(first_page + pages) * PAGE_WORDS;
        let readable = writable.start..writable.end + PAGE_WORDS;
        Self { file, writable, history: Mutex::new(History::new(readable.clone())), readable }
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
    /// Never accessed during a fault, so that it has no second copy.
    cold: Region,
    /// Open on one node only, which therefore gets the size delegation.
    log: LogFile,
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
    errors_allowed: AtomicBool,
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
        seed: u64,
    ) -> Result<Self> {
        let log = |file| LogFile { file, log: Mutex::default() };
        let host_files = |host| HostFiles {
            private: (0..accesses.len()).map(|n| Region::new(format!("private-{host}-{n}"), 0, 4)).collect(),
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
            errors_allowed: AtomicBool::new(false),
            running: RwLock::default(),
        };
        let sizes = shared.regions().map(|region| (&region.file, region.readable.end));
        let logs = shared.logs.iter().chain(shared.hosts.iter().map(|files| &files.log));
        let mut client = Client::new(hosts[0], Access::Syscall);
        for (file, size) in sizes.chain(logs.map(|log| (&log.file, 0))).collect::<BTreeMap<_, _>>() {
            shared.call(&mut client, file, &Operation::Truncate(size))?;
        }
        let (shared, accesses) = (Arc::new(shared), accesses.to_vec());
        Ok(Self { shared, accesses, clients: BTreeMap::new(), rng: Rng::new(seed) })
    }

    /// Writes the cold data of a host and starts its clients, unless they are running.
    pub(super) fn start(&mut self, host: Host) -> Result {
        if self.clients.contains_key(&host) {
            return Ok(());
        }
        let (stop, mut threads) = (Arc::new(AtomicBool::new(false)), Vec::new());
        let (mut verifier, cold) = (Client::new(host, Access::Syscall), &self.shared.hosts[host.0].cold);
        self.shared.write(&mut verifier, cold, cold.writable.clone())?;
        for (index, access) in self.accesses.iter().enumerate() {
            let (shared, stop) = (Arc::clone(&self.shared), Arc::clone(&stop));
            let (mut client, mut rng) = (Client::new(host, *access), Rng::new(self.rng.next_u64()));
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
        self.shared.errors_allowed.store(true, SeqCst);
    }

    /// Suspends the clients, calls `settle`, reads back the files in use and begins the next round.
    pub(super) fn verify(&mut self, settle: impl FnOnce() -> Result) -> Result {
        let shared = Arc::clone(&self.shared);
        let suspend = || shared.running.try_write_for(10 * POLL_INTERVAL).ok_or("a client is blocked".into());
        let _suspended = shared.abort.retry(suspend)?;
        settle()?;
        shared.errors_allowed.store(false, SeqCst);
        shared.regions().for_each(|region| region.history.lock().on_healed());
        for region in shared.sparse_window().iter().chain([&shared.contended]) {
            shared.read(self.verifier(None), region, region.readable.clone())?;
        }
        shared.logs.iter().try_for_each(|log| shared.verify_log(self.verifier(None), log))?;
        for (host, files) in (0..).map(Host).zip(&shared.hosts) {
            // A read on another node creates a second copy, so most rounds leave the data to its host.
            let reader = Some(host).filter(|_| !self.rng.one_in(3));
            for region in files.private.iter().chain([&files.cold]) {
                shared.read(self.verifier(reader), region, region.readable.clone())?;
            }
            shared.verify_log(self.verifier(reader), &files.log)?;
            if reader.is_none() {
                shared.write(self.verifier(Some(host)), &files.cold, files.cold.writable.clone())?;
            }
        }
        shared.round.fetch_add(1, SeqCst);
        Ok(())
    }

    /// Reads back the sparse regions of all rounds, and stops the clients.
    pub(super) fn finish(&mut self) -> Result {
        let shared = Arc::clone(&self.shared);
        for region in shared.sparse.iter().take((shared.round.load(SeqCst) + 2) * SPARSE_WINDOW / 2) {
            shared.read(self.verifier(None), region, region.readable.clone())?;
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
        let of_hosts = self.hosts.iter().flat_map(|files| files.private.iter().chain([&files.cold]));
        of_hosts.chain([&self.contended]).chain(&self.sparse)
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
            0..=1 => &own.private[index],
            2 => {
                let other = pick(rng, &self.hosts);
                pick(rng, &other.private)
            }
            3..=5 => &self.contended,
            6 => pick(rng, self.sparse_window()),
            7..=8 => return self.step_log(client, &own.log, rng),
            _ => return self.step_log(client, pick(rng, &self.logs), rng),
        };
        if rng.one_in(2) {
            self.write(client, region, part_of(rng, &region.writable))
        } else {
            self.read(client, region, part_of(rng, &region.readable))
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
            let (end, stamp) = (size + within(rng, 1..2 * PAGE_WORDS), rng.next_u64() as Stamp | 1);
            (Operation::Append(size..end, stamp), end, stamp)
        };
        log.resize(size, stamp, self.call(client, file, &operation)?.is_some());
        if rng.one_in(20) {
            self.call(client, file, &Operation::Close)?;
        }
        Ok(())
    }

    fn write(&self, client: &mut Client, region: &Region, words: Range<usize>) -> Result {
        let stamp =
            region.history.lock().begin_write(format!("{client}, round {}", self.round.load(SeqCst) + 1));
        if self.call(client, &region.file, &Operation::Write(words.clone(), stamp))?.is_some() {
            region.history.lock().ack_write(words, stamp);
        }
        Ok(())
    }

    fn read(&self, client: &mut Client, region: &Region, words: Range<usize>) -> Result {
        let expected = region.history.lock().begin_read(words.clone());
        let Some(found) = self.call(client, &region.file, &Operation::Read(words.clone()))? else {
            return Ok(());
        };
        let verdict = region.history.lock().check_read(words, &expected, &found);
        Ok(verdict.map_err(|error| format!("{client}: {}: {error}", region.file))?)
    }

    fn read_log(&self, client: &mut Client, file: &str, log: &Log) -> Result<Option<Vec<Stamp>>> {
        let Some(found) = self.call(client, file, &Operation::ReadAll)? else { return Ok(None) };
        log.check_read(&found).map_err(|error| format!("{client}: {file}: {error}"))?;
        Ok(Some(found))
    }

    fn verify_log(&self, client: &mut Client, LogFile { file, log }: &LogFile) -> Result {
        let mut log = log.lock();
        if let Some(contents) = self.read_log(client, file, &log)? {
            log.on_healed(contents);
        }
        self.call(client, file, &Operation::Close).map(drop)
    }

    /// Performs an operation. Returns `None` if it failed in a way that the current fault excuses.
    fn call(&self, client: &mut Client, file: &str, operation: &Operation) -> Result<Option<Vec<Stamp>>> {
        let error = match client.call(&self.paths, &self.abort, file, operation) {
            Ok(Ok(stamps)) => {
                self.counts.succeeded.fetch_add(1, SeqCst);
                return Ok(Some(stamps));
            }
            Ok(Err(_)) if self.errors_allowed.load(SeqCst) => {
                self.counts.failed.fetch_add(1, SeqCst);
                return Ok(None);
            }
            Ok(Err(error)) => format!("{error} while no node was paused or partitioned"),
            Err(error) => error.to_string(),
        };
        Err(format!("{client}: {file}: {operation}: {error}").into())
    }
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
    if rng.one_in(2) { start..end } else { start - start % PAGE_WORDS..end.next_multiple_of(PAGE_WORDS) }
}

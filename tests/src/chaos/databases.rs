//! Runs SQLite, LMDB and a program that replaces files on every node, and checks that no acknowledged commit
//! is lost.
//!
//! Each node has a writer and an idle connection for each database. The idle ones keep their locks and their
//! mappings of the `-shm` and lock files, which the libraries never sync.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;

use super::Result;
use super::abort::Abort;
use super::cluster::Paths;
use super::network::Host;
use super::oracle::is_outage;
use super::program::{Program, Reply, Role};
use super::task::Task;

/// The delay between two commits of a writer. Saturated CPUs would cause unplanned expulsions.
const THINK_TIME: Duration = Duration::from_millis(60);
/// The delay before a writer that has failed is started again.
const RESTART_DELAY: Duration = Duration::from_millis(300);

struct Database {
    role: Role,
    paths: Paths,
    abort: Abort,
    last_key: AtomicU64,
    /// The keys whose commit has succeeded.
    durable: Mutex<BTreeSet<u64>>,
    /// Odd from the start of a fault until its check.
    phase: AtomicUsize,
    is_suspended: AtomicBool,
}

pub(super) struct Databases {
    databases: Vec<Arc<Database>>,
    abort: Abort,
    writers: BTreeMap<Host, Vec<Task>>,
    idle: BTreeMap<Host, Vec<Program>>,
}

impl Databases {
    pub(super) fn create(paths: &Paths, abort: &Abort, host: Host) -> Result<Self> {
        let mut databases = Vec::new();
        for role in [Role::Sqlite, Role::Lmdb, Role::Files] {
            Program::spawn(paths, abort, host, role)?.run("create")?;
            databases.push(Arc::new(Database {
                role,
                paths: paths.clone(),
                abort: abort.clone(),
                last_key: AtomicU64::new(0),
                durable: Mutex::default(),
                phase: AtomicUsize::new(0),
                is_suspended: AtomicBool::new(false),
            }));
        }
        Ok(Self { databases, abort: abort.clone(), writers: BTreeMap::new(), idle: BTreeMap::new() })
    }

    /// Starts the processes of a host, unless they are running.
    pub(super) fn start(&mut self, host: Host) -> Result {
        if !self.idle.contains_key(&host) {
            let with_locks = self.databases.iter().filter(|database| database.role != Role::Files);
            let idle = with_locks.map(|database| database.connect(host));
            self.idle.insert(host, idle.collect::<Result<_>>()?);
        }
        let spawn = |database: &Arc<Database>| {
            let database = Arc::clone(database);
            Task::spawn(&self.abort, move |should_stop| database.write(host, should_stop))
        };
        self.writers.entry(host).or_insert_with(|| self.databases.iter().map(spawn).collect());
        Ok(())
    }

    pub(super) fn stop(&mut self, host: Host) -> Result {
        self.idle.remove(&host);
        Task::stop_all(self.writers.remove(&host).unwrap_or_default(), &self.abort)
    }

    /// Keeps the writers from starting commits, or lets them continue.
    pub(super) fn set_suspended(&self, is_suspended: bool) {
        for database in &self.databases {
            database.is_suspended.store(is_suspended, SeqCst);
        }
    }

    /// Tolerates errors of the processes that start before the next `verify`.
    pub(super) fn allow_errors(&self) {
        for database in &self.databases {
            database.phase.fetch_or(1, SeqCst);
        }
    }

    /// Checks the databases from new processes on a host, while those from before the fault still exist.
    pub(super) fn verify(&mut self, host: Host) -> Result {
        for database in &self.databases {
            database.phase.store(database.phase.load(SeqCst).next_multiple_of(2), SeqCst);
            database.verify(host)?;
        }
        // They may have been fenced, and the next fault needs connections that hold locks.
        self.idle.clear();
        Ok(())
    }

    pub(super) fn commits(&self) -> u64 {
        self.databases.iter().map(|database| database.durable.lock().len() as u64).sum()
    }
}

impl Database {
    fn connect(&self, host: Host) -> Result<Program> {
        let mut program = Program::spawn(&self.paths, &self.abort, host, self.role)?;
        program.run("open")?;
        Ok(program)
    }

    fn next_key(&self) -> u64 {
        self.last_key.fetch_add(1, SeqCst) + 1
    }

    /// Keeps a writer running on a host, and restarts it when a fault makes it fail.
    fn write(&self, host: Host, should_stop: &dyn Fn() -> bool) -> Result {
        while !should_stop() {
            let started = self.phase.load(SeqCst);
            let Some(error) = self.run_writer(host, should_stop)? else { break };
            if !is_outage(started) && self.phase.load(SeqCst) == started {
                return Err(format!("{error}, although the process has seen no fault").into());
            }
            self.abort.sleep(RESTART_DELAY)?;
        }
        Ok(())
    }

    /// Commits from one process until it should stop. Returns its error if it fails first.
    fn run_writer(&self, host: Host, should_stop: &dyn Fn() -> bool) -> Result<Option<String>> {
        let mut program = Program::spawn(&self.paths, &self.abort, host, self.role)?;
        let mut is_open = false;
        while !should_stop() {
            if is_open && self.is_suspended.load(SeqCst) {
                self.abort.sleep(THINK_TIME)?;
                continue;
            }
            let key = self.next_key();
            let command = if is_open { format!("commit {key}") } else { "open".into() };
            match program.call(&command)? {
                Reply::Done(_) if is_open => _ = self.durable.lock().insert(key),
                Reply::Done(_) => is_open = true,
                Reply::Busy => {}
                Reply::Failed(error) => return Ok(Some(error)),
            }
            // Replacing a file takes several commands in the Raft log.
            self.abort.sleep(if self.role == Role::Files { 4 * THINK_TIME } else { THINK_TIME })?;
        }
        Ok(None)
    }

    fn verify(&self, host: Host) -> Result {
        let expected = self.durable.lock().clone();
        let mut program = self.connect(host)?;
        let found: BTreeSet<u64> = serde_json::from_str(&program.run("check")?)?;
        let lost: Vec<_> = expected.difference(&found).collect();
        if !lost.is_empty() {
            let role = self.role;
            let total = expected.len();
            return Err(
                format!("{role:?} on {host} lacks {} of {total} commits: {lost:?}", lost.len()).into()
            );
        }
        // A former holder's lock must not block the database for ever.
        let key = self.next_key();
        program.run(&format!("commit {key}"))?;
        self.durable.lock().insert(key);
        Ok(())
    }
}

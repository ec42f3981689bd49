//! Recreates the files of an image in a running cluster.
//!
//! The tree is built in a staging directory that only root can enter, and moved into the root directory once
//! it is complete. A restore that fails before then removes it.
//!
//! No step waits for another node once per file. Commands are committed in batches, many writes are in
//! flight, and files are flushed to their replicas together.

use std::collections::VecDeque;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use indicatif::HumanBytes;
use roaring::RoaringBitmap;
use rustix::io::Errno;
use scifs_control::files::parse_replicas;
use scifs_control::reports::checkpoint::Progress;
use scios::limits::PAGE_BYTES;
use thiserror::Error;

use super::image::{Catalog, Image, ImageError, Page, XATTR_ANCESTRY};
use super::source::PageRange;
use crate::namespace::limits::{BATCH_COMMANDS_MAX, REPLICA_CHANGES_MAX};
use crate::namespace::{
    Attr, AttrChanges, Command, CommandResult, Consistency, ExportedBody, ExportedInode, FsError, Inode,
    Kind, NamespaceError, NewInode, Query, QueryResult, ROOT, RenameMode, Rollback, Special, Time,
    XATTR_CONSISTENCY, XATTR_REPLICAS, XATTR_ROLLBACK, XattrMode,
};
use crate::pager::PagerError;
use crate::replication::ReplicationError;
use crate::services::Services;

/// Concurrent commands while an incomplete restore is removed.
const REMOVE_THREADS: usize = 16;
const WRITE_THREADS: usize = 4;
const WRITE_PAGES_MAX: usize = 64;
/// A thread starts writes until it has this many pages in flight.
const WRITE_WINDOW_PAGES: usize = 256;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const STAGING_PREFIX: &str = ".scifs-restore-";

/// The position of the root in a catalog.
const TOP: usize = 0;

#[derive(Debug, Error)]
pub enum RestoreError {
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("{0:?} already exists, and a restore overwrites nothing; move or delete it")]
    Exists(PathBuf),
    #[error("{path:?} needs the address {address:#x}, where inode {inode} is in the way; delete that file")]
    Address { path: PathBuf, address: u64, inode: Inode },
    #[error("{0:?} belongs to another user; restore the image as root")]
    Owner(PathBuf),
    #[error(
        "its {} of data do not fit in the cluster's {} of free memory; add nodes or memory",
        HumanBytes(*needed_bytes),
        HumanBytes(*free_bytes)
    )]
    NoMemory { needed_bytes: u64, free_bytes: u64 },
    #[error("its {0} inodes do not fit in the memory of every member; raise memory= on the smallest")]
    NoMetadataMemory(usize),
    #[error("cannot create {path:?}: {reason}")]
    Create { path: PathBuf, reason: String },
    #[error("{source}; the files that are missing are in the directory {staging}")]
    Incomplete { staging: String, source: Box<Self> },
    #[error("it was cancelled")]
    Cancelled,
}

/// Restores an image, while other threads observe or cancel it.
#[derive(Debug)]
pub struct Restore<'a> {
    image: &'a Image,
    catalog: &'a Catalog,
    services: &'a Services,
    /// How long to wait for memory or addresses to become free.
    timeout: Duration,
    /// The directory entries by depth.
    levels: Vec<Vec<Entry<'a>>>,
    /// The inode that was created for each position of the catalog. That of the root is the staging
    /// directory.
    inodes: Vec<OnceLock<Inode>>,
    /// Each inode counts as one page.
    done_pages: AtomicU64,
    is_cancelled: AtomicBool,
    /// Not all replicas fit, so files become replicated only once all data is restored.
    defers_replicas: AtomicBool,
    /// The files whose reservations did not fit.
    unreserved: OnceLock<Unreserved>,
}

/// The files that were restored without all the memory that they had reserved.
#[derive(Clone, Debug, Error)]
#[error(
    "the cluster has no room for the reserved pages of {files} file(s), such as {first:?}, so writes to \
     them may fail with ENOSPC; add memory and call fallocate again"
)]
pub struct Unreserved {
    first: PathBuf,
    files: usize,
}

#[derive(Clone, Copy, Debug)]
struct Entry<'a> {
    parent: usize,
    name: &'a [u8],
    position: usize,
    /// An earlier entry creates the inode.
    is_link: bool,
}

/// A command, and the position of the inode that it concerns.
struct Step {
    position: usize,
    command: Command,
}

impl Step {
    fn is_creation(&self) -> bool {
        matches!(self.command, Command::Create { .. })
    }
}

/// Consecutive pages of the file at `position`.
#[derive(Clone, Copy)]
struct Run<'a> {
    position: usize,
    pages: &'a [Page],
}

type WriteInFlight = Receiver<Result<(), PagerError>>;

impl<'a> Restore<'a> {
    pub fn new(image: &'a Image, services: &'a Services, timeout: Duration) -> Self {
        let catalog = image.catalog();
        let mut levels = Vec::new();
        let mut parents = vec![TOP];
        let mut is_named = vec![false; catalog.tree.len()];
        while !parents.is_empty() {
            let mut level = Vec::new();
            for parent in parents {
                level.extend(catalog.entries(parent).map(|(name, position)| Entry {
                    parent,
                    name,
                    position,
                    is_link: std::mem::replace(&mut is_named[position], true),
                }));
            }
            parents = level.iter().map(|entry| entry.position).collect();
            levels.push(level);
        }
        let inodes = vec![OnceLock::new(); catalog.tree.len()];
        let (done_pages, is_cancelled, defers_replicas) = Default::default();
        Self {
            image,
            catalog,
            services,
            timeout,
            levels,
            inodes,
            done_pages,
            is_cancelled,
            defers_replicas,
            unreserved: OnceLock::new(),
        }
    }

    /// Returns what a successful restore has had to leave out.
    pub fn unreserved(&self) -> Option<&Unreserved> {
        self.unreserved.get()
    }

    pub fn progress(&self) -> Progress {
        let done = self.done_pages.load(Ordering::Relaxed) * PAGE_BYTES as u64;
        Progress {
            done,
            total: self.catalog.data_bytes() + (self.catalog.tree.len() as u64 - 1) * PAGE_BYTES as u64,
        }
    }

    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Restores the image on behalf of the user `uid`. Blocks.
    pub fn run(&self, uid: u32) -> Result<(), RestoreError> {
        let root = self.check(uid)?;
        let parent = ROOT;
        let now = Time::now();
        let name = format!("{STAGING_PREFIX}{}.{:09}", now.seconds, now.nanos);
        let create = Command::Create {
            parent,
            name: name.clone().into(),
            kind: NewInode::Directory,
            mode: 0,
            uid: 0,
            gid: 0,
            now,
        };
        self.commit_step(&Step { position: TOP, command: create })?;
        let staging = self.inode(TOP);
        let remove_staging =
            || self.commit(TOP, &Command::RmDir { parent, name: name.clone().into(), now: Time::now() });
        if let Err(error) = self.build(staging) {
            if let Err(error) = self.remove().and_then(|()| remove_staging()) {
                tracing::warn!(%error, "cannot remove {name}, which holds an incomplete restore");
            }
            return Err(error);
        }
        let published = self.publish(staging).and_then(|()| remove_staging());
        published
            .map_err(|source| RestoreError::Incomplete { staging: name.clone(), source: source.into() })?;
        match root {
            Some(root) if uid == 0 || uid == root.uid => self.commit_all(self.attribute_steps(TOP, ROOT)),
            _ => Ok(()),
        }
    }

    /// Checks that the image can be restored. Returns the attributes of the root directory if it is empty.
    fn check(&self, uid: u32) -> Result<Option<Attr>, RestoreError> {
        if let Some(entry) =
            self.entries().find(|entry| uid != 0 && self.node(entry.position).attr.uid != uid)
        {
            return Err(RestoreError::Owner(self.path(entry.position)));
        }
        self.services.namespace.catch_up().map_err(|error| self.failed(TOP, error))?;
        let query = |query| self.services.namespace.query_local(&query);
        if let Some(entry) = self.levels[0]
            .iter()
            .find(|entry| query(Query::Lookup { parent: ROOT, name: entry.name.into() }).is_ok())
        {
            return Err(RestoreError::Exists(std::ffi::OsStr::from_bytes(entry.name).into()));
        }
        // Members that are still joining may bring the memory for the reservations and the replicas.
        let members = || self.services.cluster.view().contributors().count();
        let all_pages = |position| self.data_pages(position) + self.reserved_pages(position);
        match self.retry(|| self.check_memory(members(), all_pages)) {
            Err(RestoreError::NoMemory { .. }) => {
                let data_pages = |position| self.data_pages(position);
                self.check_memory(1, data_pages)?;
                let replicas_fit = self.check_memory(members(), data_pages).is_ok();
                self.defers_replicas.store(!replicas_fit, Ordering::Relaxed);
            }
            checked => checked?,
        }
        Ok(
            match (
                query(Query::GetAttr { inode: ROOT }),
                query(Query::ReadDir { inode: ROOT, after: 0, max: 3 }),
            ) {
                // Only "." and "..".
                (Ok(QueryResult::Attr(root)), Ok(QueryResult::Entries(entries))) if entries.len() == 2 => {
                    Some(root)
                }
                _ => None,
            },
        )
    }

    fn data_pages(&self, position: usize) -> u64 {
        self.catalog.pages[position].len() as u64
    }

    fn reserved_pages(&self, position: usize) -> u64 {
        self.catalog.reserved_at(position).iter().map(PageRange::pages).sum()
    }

    /// Checks that the cluster has room for the `pages` of each position, with up to `copies_max` replicas.
    fn check_memory(&self, copies_max: usize, pages: impl Fn(usize) -> u64) -> Result<(), RestoreError> {
        let copies = |position| copies_max.min(replicas(self.node(position)).into()) as u64;
        let pages: u64 = (0..self.inodes.len()).map(|position| pages(position) * copies(position)).sum();
        let needed_bytes = pages.saturating_mul(PAGE_BYTES as u64);
        let free_bytes = self.services.capacity.cluster_memory().free_bytes;
        if needed_bytes > free_bytes {
            Err(RestoreError::NoMemory { needed_bytes, free_bytes })
        } else {
            Ok(())
        }
    }

    fn check_cancelled(&self) -> Result<(), RestoreError> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(RestoreError::Cancelled) } else { Ok(()) }
    }

    /// Repeats a step while it lacks memory or addresses, which deleted files release only after a delay.
    fn retry<T>(&self, mut step: impl FnMut() -> Result<T, RestoreError>) -> Result<T, RestoreError> {
        let start = Instant::now();
        loop {
            self.check_cancelled()?;
            match step() {
                Err(RestoreError::NoMemory { .. } | RestoreError::Address { .. })
                    if start.elapsed() < self.timeout =>
                {
                    std::thread::sleep(RETRY_INTERVAL);
                }
                result => return result,
            }
        }
    }

    fn build(&self, staging: Inode) -> Result<(), RestoreError> {
        // Directories get their properties last, so that no file inherits one.
        for name in [XATTR_CONSISTENCY, XATTR_REPLICAS, XATTR_ROLLBACK] {
            match self.services.namespace.run(&Command::RemoveXattr {
                inode: staging,
                name: name.into(),
                now: Time::now(),
            }) {
                Ok(_) | Err(NamespaceError::Fs(FsError::NoXattr)) => {}
                Err(error) => return Err(self.failed(TOP, error)),
            }
        }
        for level in &self.levels {
            let mut steps = Vec::new();
            for entry in level.iter().filter(|entry| !entry.is_link) {
                steps.push(self.create_step(entry)?);
            }
            self.commit_all(steps)?;
        }
        self.commit_all(self.entries().filter(|entry| entry.is_link).map(|entry| self.link_step(entry)))?;
        for_each(&self.write_windows(), WRITE_THREADS, |window| self.write_all(window))?;
        self.flush_all()?;
        // The data and its replicas have had the first claim on the memory.
        self.reserve_all()?;
        let positions = TOP + 1..self.inodes.len();
        self.commit_all(positions.flat_map(|position| self.attribute_steps(position, self.inode(position))))?;
        self.take_first_cuts()
    }

    /// Gives the files that roll back consistently a cut to return to, as far as the cluster has room.
    fn take_first_cuts(&self) -> Result<(), RestoreError> {
        for position in TOP + 1..self.inodes.len() {
            if property(self.node(position), XATTR_ROLLBACK).is_none() {
                continue;
            }
            self.check_cancelled()?;
            match self.services.replicator.save(self.inode(position)) {
                Ok(()) | Err(ReplicationError::TooFewNodes | ReplicationError::Full) => {}
                Err(error) => return Err(self.failed(position, error)),
            }
        }
        Ok(())
    }

    /// Divides the data into the groups of writes that are in flight together.
    fn write_windows(&self) -> Vec<Vec<Run<'a>>> {
        let mut windows = Vec::new();
        let mut window = Vec::new();
        let mut window_pages = 0;
        for (position, pages) in self.catalog.pages.iter().enumerate() {
            let consecutive = pages.chunk_by(|a, b| a.index + 1 == b.index);
            for pages in consecutive.flat_map(|pages| pages.chunks(WRITE_PAGES_MAX)) {
                window.push(Run { position, pages });
                window_pages += pages.len();
                if window_pages >= WRITE_WINDOW_PAGES {
                    windows.push(std::mem::take(&mut window));
                    window_pages = 0;
                }
            }
        }
        windows.push(window);
        windows
    }

    /// Copies the data to as many replicas as the cluster can provide.
    fn flush_all(&self) -> Result<(), RestoreError> {
        let is_replicated = |position| self.data_pages(position) > 0 && replicas(self.node(position)) > 1;
        let positions = (0..self.inodes.len()).filter(|position| is_replicated(*position));
        let mut inodes: Vec<_> = positions.map(|position| self.inode(position)).collect();
        inodes.sort_unstable();
        let batches: Vec<_> = inodes.chunks(REPLICA_CHANGES_MAX).collect();
        for_each(&batches, WRITE_THREADS, |inodes| {
            self.check_cancelled()?;
            let failures = self.services.replicator.flush(inodes).map_err(|error| self.failed(TOP, error))?;
            for (inode, error) in failures {
                if !matches!(error, ReplicationError::TooFewNodes | ReplicationError::Full) {
                    let position = self.inodes.iter().position(|other| other.get() == Some(&inode));
                    return Err(self.failed(position.unwrap_or(TOP), error));
                }
            }
            Ok(())
        })
    }

    /// Allocates the reserved pages. Failing for lack of memory would withhold intact data, so the files that
    /// do not fit are only reported.
    fn reserve_all(&self) -> Result<(), RestoreError> {
        let mut unreserved = Vec::new();
        for position in (0..self.inodes.len()).filter(|position| self.reserved_pages(*position) > 0) {
            if !self.retry(|| self.reserve(position))? {
                unreserved.push(position);
            }
        }
        if let Some(first) = unreserved.first() {
            let report = Unreserved { first: self.path(*first), files: unreserved.len() };
            tracing::warn!("{report}");
            self.unreserved.get_or_init(|| report);
        }
        Ok(())
    }

    /// Allocates the reserved pages of a file and their replicas. Returns whether they fit.
    fn reserve(&self, position: usize) -> Result<bool, RestoreError> {
        let (file, _) = self
            .services
            .metadata
            .refresh_local(self.inode(position))
            .map_err(|errno| self.failed(position, errno))?;
        let mut holes = RoaringBitmap::new();
        for range in self.catalog.reserved_at(position) {
            holes.insert_range(range.first..=range.last);
        }
        let members = u8::try_from(self.services.cluster.view().contributors().count()).unwrap_or(u8::MAX);
        match self.services.capacity.allocate(
            &file,
            holes,
            replicas(self.node(position)).min(members),
            |_| {},
        ) {
            Ok(()) => self.sync(position),
            Err(Errno::NOSPC) => Ok(false),
            Err(errno) => Err(self.failed(position, errno)),
        }
    }

    fn create_step(&self, entry: &Entry<'_>) -> Result<Step, RestoreError> {
        let node = self.node(entry.position);
        let mut kind = new_inode(node).ok_or_else(|| self.failed(entry.position, FsError::WrongKind))?;
        if let (NewInode::File { replicas, .. }, true) =
            (&mut kind, self.defers_replicas.load(Ordering::Relaxed))
        {
            *replicas = 1;
        }
        let (parent, name, Attr { mode, uid, gid, birth, .. }) =
            (self.inode(entry.parent), entry.name.into(), node.attr);
        let command = Command::Create { parent, name, kind, mode, uid, gid, now: birth };
        Ok(Step { position: entry.position, command })
    }

    fn link_step(&self, entry: &Entry<'_>) -> Step {
        let inode = self.inode(entry.position);
        let parent = self.inode(entry.parent);
        let command = Command::Link { inode, parent, name: entry.name.into(), now: Time::now() };
        Step { position: entry.position, command }
    }

    fn write_all(&self, runs: &[Run<'_>]) -> Result<(), RestoreError> {
        self.check_cancelled()?;
        let mut in_flight = Vec::new();
        for run in runs {
            in_flight.push(self.start_write(run)?);
        }
        for (run, write) in runs.iter().zip(in_flight) {
            let mut first_attempt = Some(write);
            self.retry(|| {
                let write = first_attempt.take().map_or_else(|| self.start_write(run), Ok)?;
                self.finish_write(run, &write)
            })?;
        }
        Ok(())
    }

    fn start_write(&self, &Run { position, pages }: &Run<'_>) -> Result<WriteInFlight, RestoreError> {
        let mut data = Vec::new();
        self.image.read(pages, &mut data)?;
        let offset = u64::from(pages[0].index) * PAGE_BYTES as u64;
        data.truncate((self.node(position).attr.size - offset).try_into().unwrap_or(usize::MAX));
        let (file, _) = self
            .services
            .metadata
            .refresh_local(self.inode(position))
            .map_err(|errno| self.failed(position, errno))?;
        let (sender, receiver) = crossbeam_channel::bounded(1);
        self.services.pager.io().write(&file, offset, data, move |result| _ = sender.send(result));
        Ok(receiver)
    }

    fn finish_write(&self, run: &Run<'_>, write: &WriteInFlight) -> Result<(), RestoreError> {
        match write.recv().unwrap_or(Err(PagerError::MembershipEnded)) {
            Ok(()) => self.done_pages.fetch_add(run.pages.len() as u64, Ordering::Relaxed),
            Err(PagerError::Full) => return Err(self.no_memory()),
            Err(error) => return Err(self.failed(run.position, error)),
        };
        Ok(())
    }

    /// Copies a file to as many of its replicas as the cluster can provide. Returns whether its members had
    /// room for them.
    fn sync(&self, position: usize) -> Result<bool, RestoreError> {
        if replicas(self.node(position)) == 1 {
            return Ok(true);
        }
        match self.services.replicator.sync(self.inode(position)) {
            Ok(()) | Err(ReplicationError::TooFewNodes) => Ok(true),
            Err(ReplicationError::Full) => Ok(false),
            Err(error) => Err(self.failed(position, error)),
        }
    }

    /// Describes a cluster that has filled up, by the data that did fit.
    fn no_memory(&self) -> RestoreError {
        let pages = self.done_pages.load(Ordering::Relaxed).saturating_sub(self.inodes.len() as u64 - 1);
        RestoreError::NoMemory {
            needed_bytes: self.catalog.data_bytes(),
            free_bytes: pages * PAGE_BYTES as u64,
        }
    }

    fn attribute_steps(&self, position: usize, inode: Inode) -> Vec<Step> {
        let ExportedInode { attr, xattrs, .. } = self.node(position);
        let is_deferred = self.defers_replicas.load(Ordering::Relaxed);
        let is_set = |name: &[u8]| {
            attr.kind == Kind::File && (name == XATTR_CONSISTENCY || name == XATTR_REPLICAS && !is_deferred)
        };
        let mut steps = Vec::new();
        for (name, value) in
            xattrs.iter().filter(|(name, _)| !is_set(name) && name != XATTR_ANCESTRY).cloned()
        {
            let command = Command::SetXattr { inode, name, value, mode: XattrMode::Either, now: attr.ctime };
            steps.push(Step { position, command });
        }
        let changes = AttrChanges {
            mode: Some(attr.mode),
            uid: Some(attr.uid),
            gid: Some(attr.gid),
            atime: Some(attr.atime),
            mtime: Some(attr.mtime),
            ..AttrChanges::default()
        };
        steps.push(Step { position, command: Command::SetAttr { inode, changes, now: attr.ctime } });
        steps
    }

    fn publish(&self, staging: Inode) -> Result<(), RestoreError> {
        let mut steps = VecDeque::new();
        for entry in &self.levels[0] {
            let command = Command::Rename {
                parent: staging,
                name: entry.name.into(),
                new_parent: ROOT,
                new_name: entry.name.into(),
                mode: RenameMode::NoReplace,
                now: self.node(entry.position).attr.ctime,
            };
            steps.push_back(Step { position: entry.position, command });
        }
        // A cancellation would now leave half of the files behind.
        while !steps.is_empty() {
            self.commit_leading(&mut steps)?;
        }
        Ok(())
    }

    /// Empties the staging directory.
    fn remove(&self) -> Result<(), RestoreError> {
        let remove = |entry: &Entry<'_>| {
            let (Some(&parent), Some(_)) =
                (self.inodes[entry.parent].get(), self.inodes[entry.position].get())
            else {
                return Ok(());
            };
            let name = entry.name.into();
            let now = Time::now();
            let command = match self.node(entry.position).body {
                ExportedBody::Directory(_) => Command::RmDir { parent, name, now },
                _ => Command::Unlink { parent, name, now },
            };
            match self.services.namespace.run(&command) {
                Ok(_) | Err(NamespaceError::Fs(FsError::NotFound)) => Ok(()),
                Err(error) => Err(self.failed(entry.position, error)),
            }
        };
        self.levels.iter().rev().try_for_each(|level| for_each(level, REMOVE_THREADS, remove))
    }

    /// Commits steps in order, with as few log entries as possible.
    fn commit_all(&self, steps: impl IntoIterator<Item = Step>) -> Result<(), RestoreError> {
        let mut steps = steps.into_iter();
        let mut pending = VecDeque::new();
        loop {
            pending.extend(steps.by_ref().take(BATCH_COMMANDS_MAX - pending.len()));
            if pending.is_empty() {
                return Ok(());
            }
            self.retry(|| self.commit_leading(&mut pending))?;
        }
    }

    /// Commits at least the first of the steps, and removes those that it has committed.
    fn commit_leading(&self, steps: &mut VecDeque<Step>) -> Result<(), RestoreError> {
        let Some(first) = steps.front() else { return Ok(()) };
        if let Some(growing) = steps.iter().take(BATCH_COMMANDS_MAX).find(|step| step.command.needs_room()) {
            self.admit(&growing.command)?;
        }
        let batch = Command::batch(steps.iter().map(|step| &step.command));
        let result = self.commit(first.position, &batch)?;
        let CommandResult::Batch { applied, first_inode } = result else {
            return Err(self.failed(first.position, FsError::Malformed));
        };
        if applied == 0 {
            // A batch does not report why a command has failed.
            self.commit_step(first)?;
            steps.pop_front();
        }
        let creations = steps.drain(..applied as usize).filter(Step::is_creation);
        for (step, inode) in creations.zip(first_inode..) {
            self.on_created(step.position, inode);
        }
        Ok(())
    }

    fn commit_step(&self, step: &Step) -> Result<(), RestoreError> {
        if let CommandResult::Attr(attr) = self.commit(step.position, &step.command)?
            && step.is_creation()
        {
            self.on_created(step.position, attr.inode);
        }
        Ok(())
    }

    fn on_created(&self, position: usize, inode: Inode) {
        self.inodes[position].get_or_init(|| inode);
        if position != TOP {
            self.done_pages.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn commit(&self, position: usize, command: &Command) -> Result<CommandResult, RestoreError> {
        self.admit(command)?;
        match (self.services.namespace.run(command), &self.node(position).body) {
            (Ok(applied), _) => Ok(applied.result),
            (
                Err(NamespaceError::Fs(FsError::Overlaps { inode, .. })),
                &ExportedBody::File { address: Some(address), .. },
            ) => Err(RestoreError::Address { path: self.path(position), address, inode }),
            (Err(error), _) => Err(self.failed(position, error)),
        }
    }

    fn admit(&self, command: &Command) -> Result<(), RestoreError> {
        self.services.metadata.admit(command).map_err(|_| RestoreError::NoMetadataMemory(self.inodes.len()))
    }

    fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry<'a>> {
        self.levels.iter().flatten()
    }

    fn node(&self, position: usize) -> &'a ExportedInode {
        &self.catalog.tree[position]
    }

    fn inode(&self, position: usize) -> Inode {
        *self.inodes[position].get().expect("an inode is created before its entries, links and pages")
    }

    /// Returns a path of an inode, relative to the root.
    fn path(&self, mut position: usize) -> PathBuf {
        let mut names = Vec::new();
        for entry in self.entries().rev() {
            if entry.position == position {
                names.push(std::ffi::OsStr::from_bytes(entry.name));
                position = entry.parent;
            }
        }
        if names.is_empty() { ".".into() } else { names.into_iter().rev().collect() }
    }

    fn failed(&self, position: usize, reason: impl ToString) -> RestoreError {
        RestoreError::Create { path: self.path(position), reason: reason.to_string() }
    }
}

fn property<'n>(node: &'n ExportedInode, name: &[u8]) -> Option<&'n [u8]> {
    node.xattrs.iter().find(|xattr| xattr.0 == name).map(|(_, value)| value.as_slice())
}

fn replicas(node: &ExportedInode) -> u8 {
    property(node, XATTR_REPLICAS).and_then(parse_replicas).unwrap_or(1)
}

fn new_inode(node: &ExportedInode) -> Option<NewInode> {
    let special = |kind| NewInode::Special { kind, device: node.attr.device };
    Some(match (&node.body, node.attr.kind) {
        (ExportedBody::File { address, .. }, Kind::File) => NewInode::File {
            consistency: property(node, XATTR_CONSISTENCY)
                .and_then(Consistency::from_name)
                .unwrap_or_default(),
            address: *address,
            size: node.attr.size,
            delegate: None,
            replicas: replicas(node),
            // The attribute follows the data, which then needs only one cut.
            rollback: Rollback::Pages,
        },
        (ExportedBody::Directory(_), Kind::Directory) => NewInode::Directory,
        (ExportedBody::SymLink(target), Kind::SymLink) => NewInode::SymLink { target: target.clone() },
        (ExportedBody::Special, Kind::Fifo) => special(Special::Fifo),
        (ExportedBody::Special, Kind::Socket) => special(Special::Socket),
        (ExportedBody::Special, Kind::CharDevice) => special(Special::CharDevice),
        (ExportedBody::Special, Kind::BlockDevice) => special(Special::BlockDevice),
        _ => return None,
    })
}

/// Applies `work` to the items on up to `threads` threads, and stops at the first error.
fn for_each<T: Sync>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> Result<(), RestoreError> + Sync,
) -> Result<(), RestoreError> {
    let next = AtomicUsize::new(0);
    let failure = OnceLock::new();
    let run = || {
        while failure.get().is_none()
            && let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed))
        {
            if let Err(error) = work(item) {
                failure.get_or_init(|| error);
            }
        }
    };
    std::thread::scope(|scope| {
        // The work is also completed with fewer threads.
        let spawn = |_| std::thread::Builder::new().name("restore".into()).spawn_scoped(scope, run).map(drop);
        let _ = (1..threads.min(items.len())).try_for_each(spawn);
        run();
    });
    failure.into_inner().map_or(Ok(()), Err)
}

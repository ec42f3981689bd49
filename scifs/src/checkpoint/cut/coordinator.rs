//! Runs the rounds that take a cut, and remembers the cuts that can serve as a base.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::bounded;
use parking_lot::Mutex;
use scifs_control::reports::checkpoint::{CutError, CutId};

use super::access::Credentials;
use super::limits::{
    BASES_MAX, EXTENTS_MAX, FREEZE_TIMEOUTS, PROTECT_PAGES_TARGET, PROTECT_ROUNDS_MAX, RECOVERY_TIMEOUT,
};
use super::members::{Failure, Members};
use super::plan::{Plan, Sizes, allocated_pages};
use super::service::CutService;
use super::stream::Stream;
use super::wire::{Outcome, Step};
use crate::checkpoint::source::{Cut, ExportedInode, PageStream, Source};
use crate::namespace::{Namespace, Query, QueryResult};
use crate::pager::{Extent, Holding};
use crate::replication::ReplicationError;
use crate::services::Services;

/// Takes cuts with this node as the coordinator.
#[derive(Clone)]
pub struct ClusterSource {
    service: Arc<CutService>,
    /// Oldest first.
    bases: Arc<Mutex<Vec<Base>>>,
    /// The user who must be able to read all files. Without one, there is no check.
    reader: Option<Credentials>,
}

struct Base {
    id: CutId,
    parent: Option<CutId>,
    sizes: Arc<Sizes>,
}

impl ClusterSource {
    pub fn new(service: &Arc<CutService>) -> Self {
        Self { service: Arc::clone(service), bases: Arc::default(), reader: None }
    }

    /// Returns a source whose cuts fail unless `reader` may read every file and directory.
    pub fn restricted_to(&self, reader: Credentials) -> Self {
        Self { reader: Some(reader).filter(|reader| reader.uid != 0), ..self.clone() }
    }

    /// Returns the services of this node, unless it is rejoining.
    pub fn services(&self) -> Option<Arc<Services>> {
        Some(self.service.incarnation()?.0)
    }

    fn attempt(&self, base: Option<CutId>, freeze_timeout: Duration) -> Result<(Cut, Stream), Failure> {
        let id = CutId(RandomState::new().hash_one(Instant::now()));
        let members = Members::new(&self.service, id)?;
        let namespace = &members.services.namespace;
        namespace.catch_up().map_err(|error| CutError::Interrupted(error.to_string()))?;
        // A user who will be refused must not pause the writers.
        self.reader.iter().try_for_each(|reader| reader.check(&namespace.read(Namespace::export)))?;
        let epoch = members.services.pager.epoch();
        finish_rollbacks(&members)?;
        check_availability(&members)?;
        members.begin()?;
        let (base_sizes, keep) = self.select_base(base);
        protect(&members)?;

        let arm = Step::Arm { base: base.map(|base| base.0), keep };
        let (tree, has_base) = freeze_and_export(&members, freeze_timeout, &arm, epoch)?;
        self.reader.iter().try_for_each(|reader| reader.check(&tree))?;
        let base_sizes = if has_base { base_sizes } else { None };
        let inventories = list_inventories(&members)?;
        let allocated = allocated_pages(&tree, inventories.iter().flat_map(|(_, inventory)| inventory));
        let pages = assign_pages(&members, inventories, &tree, base_sizes.as_deref())?;
        self.bases.lock().push(Base { id, parent: base, sizes: Arc::new(Sizes::of(&tree)) });

        let estimated_pages = pages.iter().map(|(_, count)| count).sum();
        let cut = Cut { id, is_incremental: base_sizes.is_some(), tree, allocated, estimated_pages };
        Ok((cut, Stream::new(members, pages)))
    }

    /// Forgets the cuts that `base` supersedes: its own base, and the cuts from it that were not stored.
    /// Returns its sizes, and the remaining cuts.
    fn select_base(&self, base: Option<CutId>) -> (Option<Arc<Sizes>>, Vec<u64>) {
        let mut bases = self.bases.lock();
        let selected = bases.extract_if(.., |other| Some(other.id) == base).next();
        let sizes = selected.as_ref().map(|selected| Arc::clone(&selected.sizes));
        if let Some(selected) = selected {
            bases.retain(|other| Some(other.id) != selected.parent && other.parent != base);
            bases.push(selected);
        }
        let excess = bases.len().saturating_sub(BASES_MAX - 1);
        bases.drain(..excess);
        (sizes, bases.iter().map(|base| base.id.0).collect())
    }
}

impl Source for ClusterSource {
    fn open(&self, base: Option<CutId>) -> Result<(Cut, Box<dyn PageStream>), CutError> {
        let [first, longer @ ..] = FREEZE_TIMEOUTS;
        let mut result = self.attempt(base, first);
        for timeout in longer {
            if let Err(Failure { error, may_retry: true }) = &result {
                tracing::info!(%error, "repeating a cut");
                result = self.attempt(base, timeout);
            }
        }
        result.map(|(cut, stream)| (cut, Box::new(stream) as _)).map_err(|failure| failure.error)
    }
}

/// Waits until the files that have rolled back in this or an earlier epoch have their contents again.
fn finish_rollbacks(members: &Members) -> Result<(), CutError> {
    let interrupted = |error: ReplicationError| CutError::Interrupted(error.to_string());
    let is_linked = |inode| {
        let attr = members.services.namespace.query_local(&Query::GetAttr { inode });
        matches!(attr, Ok(QueryResult::Attr(attr)) if attr.links > 0)
    };
    let failures = members.services.replicator.finish_rollbacks().map_err(interrupted)?;
    match failures.into_iter().find(|(inode, _)| is_linked(*inode)) {
        Some((inode, ReplicationError::Lost)) => Err(members.unavailable(inode)),
        Some((_, error)) => Err(interrupted(error)),
        None => Ok(()),
    }
}

/// Waits until all members have recovered, and fails if a file has lost pages. No more are lost in this
/// epoch.
fn check_availability(members: &Members) -> Result<(), CutError> {
    let linked_file = |inode| match members.services.namespace.query_local(&Query::File { inode }) {
        Ok(QueryResult::File(info)) if info.attr.links > 0 => Some(info),
        _ => None,
    };
    let damage = members.services.pager.queries().damage(None, RECOVERY_TIMEOUT, linked_file);
    match damage.ranges.first() {
        Some((inode, ..)) => Err(members.unavailable(*inode)),
        None if damage.silent.is_empty() => Ok(()),
        None => Err(CutError::Interrupted("a member is not responding or is recovering".into())),
    }
}

/// Write-protects pages while the writers run, until few are left for the freeze or that stops helping.
fn protect(members: &Members) -> Result<(), Failure> {
    let mut previous = u64::MAX;
    for _ in 0..PROTECT_ROUNDS_MAX {
        let count = |outcome| if let Outcome::Protected(pages) = outcome { pages } else { 0 };
        let most = members.round(&Step::Protect)?.into_iter().map(count).max().unwrap_or(0);
        if most <= PROTECT_PAGES_TARGET || most >= std::mem::replace(&mut previous, most) {
            break;
        }
    }
    Ok(())
}

/// Fixes the pages and the tree while all writers are paused. Also returns whether all members know the base.
fn freeze_and_export(
    members: &Members,
    timeout: Duration,
    arm: &Step,
    epoch: u64,
) -> Result<(Vec<ExportedInode>, bool), Failure> {
    let interrupted = |reason: &dyn fmt::Display| CutError::Interrupted(reason.to_string());
    let namespace = &members.services.namespace;
    let started = Instant::now();
    members.round(&Step::Freeze { timeout_ms: timeout.as_millis() as u32 })?;
    let has_base = members.round(arm)?.iter().all(|outcome| *outcome == Outcome::Armed { has_base: true });
    namespace.catch_up().map_err(|error| interrupted(&error))?;
    let tree = std::thread::scope(|scope| {
        // The replica cannot change during the export, so the writers need only wait until it has begun.
        let (begun, has_begun) = bounded::<()>(0);
        let export = move || {
            namespace.read(|namespace| {
                drop(begun);
                namespace.export()
            })
        };
        let export = std::thread::Builder::new().name("export".into()).spawn_scoped(scope, export);
        let export =
            export.map_err(|error| interrupted(&format_args!("a thread could not start ({error})")))?;
        let _: Result<(), _> = has_begun.recv();
        members.round(&Step::Seal)?;
        members.round(&Step::Thaw { epoch })?;
        tracing::debug!(paused = ?started.elapsed(), "took a cut");
        export.join().map_err(|_| Failure::from(interrupted(&"the export has panicked")))
    })?;
    if !members.are_current() {
        return Err(Failure { error: interrupted(&"a node has joined or left"), may_retry: true });
    }
    Ok((tree, has_base))
}

/// Returns the number of pages to read from each member, and lets the members forget their other pages.
fn assign_pages(
    members: &Members,
    mut inventories: Vec<(usize, Inventory)>,
    tree: &[ExportedInode],
    base: Option<&Sizes>,
) -> Result<Vec<(usize, u64)>, Failure> {
    // Local pages are the cheapest to read.
    inventories.sort_by_key(|(member, _)| !members.is_local(*member));
    let mut plan = Plan::new(tree, base, inventories.iter().flat_map(|(_, inventory)| inventory));
    let mut pages = Vec::new();
    for (member, inventory) in &inventories {
        let (count, skip) = plan.assign(inventory);
        for skip in skip.chunks(EXTENTS_MAX) {
            members.call(*member, Step::Skip(skip.to_vec()))?;
        }
        pages.push((*member, count));
    }
    let incomplete = || CutError::Interrupted("no member holds a page that has changed".into()).into();
    plan.is_complete().then_some(pages).ok_or_else(incomplete)
}

type Inventory = Vec<(Extent, Holding)>;

fn list_inventories(members: &Members) -> Result<Vec<(usize, Inventory)>, Failure> {
    let calls: Vec<_> = (0..members.count()).map(|member| members.start(member, Step::Inventory)).collect();
    let list = |(member, call)| {
        let mut inventory = Inventory::new();
        let mut outcome = members.finish(call, &mut Vec::new())?;
        while let Outcome::Inventory(part) = outcome {
            inventory.extend(&part);
            outcome = if part.len() < EXTENTS_MAX {
                Outcome::Done
            } else {
                members.call(member, Step::Inventory)?
            };
        }
        Ok((member, inventory))
    };
    calls.into_iter().enumerate().map(list).collect()
}

impl fmt::Debug for ClusterSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSource").field("reader", &self.reader).finish_non_exhaustive()
    }
}

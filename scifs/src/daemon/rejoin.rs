//! Carries a node's data from one incarnation to the next, and completes each join.
//!
//! An expelled node keeps its pages and the file sizes that it had not published. Its next incarnation
//! returns them to the cluster before it serves local requests again.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use scios::NodeId;
use scios::cluster::View;

use crate::namespace::limits::WRITE_REPORTS_MAX;
use crate::namespace::replicas::{ReplicaChange, ReplicaOp};
use crate::namespace::{Command, Inode, WriteReport};
use crate::pager::{FileTable, LocalExtension};
use crate::services::Services;

/// How often a joining node checks its progress and repeats its requests.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

const PRUNE_INTERVAL: Duration = Duration::from_secs(1);

/// What a process knows about its earlier incarnations.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    lineage: Option<Lineage>,
    /// The member number of the last incarnation that served requests, and may hold size delegations.
    delegate: Option<u32>,
    /// The log index and size of each file that it had extended without publishing the size.
    sizes: BTreeMap<Inode, LocalExtension>,
    /// The files whose unreleased lazy stores it has discarded.
    discarded: BTreeSet<Inode>,
}

#[derive(Clone, Copy, Debug)]
struct Lineage {
    /// The member number of the first incarnation in this cluster.
    first: u32,
    /// The latest incarnation that became a member, and the last `View::departures` that it saw.
    id: NodeId,
    departures: u64,
}

impl History {
    /// Follows the views of incarnation `id`. Returns false if its first one shows that it has joined a
    /// cluster in which the data of earlier incarnations has no meaning.
    pub(super) fn on_view(&mut self, id: NodeId, view: &View) -> bool {
        let Some(member) = view.member(id) else { return true };
        let continues = self.lineage.is_none_or(|old| {
            old.id == id
                || view.absent.iter().any(|absent| absent.id == old.id && absent.since > old.departures)
        });
        if !continues {
            *self = Self::default();
        }
        let first = self.lineage.map_or(member.number, |old| old.first);
        self.lineage = Some(Lineage { first, id, departures: view.departures });
        continues
    }

    /// Saves the unpublished sizes of an incarnation that has ended, except for files that have rolled back.
    pub(super) fn save_sizes(&mut self, files: &FileTable, has_rolled_back: impl Fn(Inode) -> bool) {
        for file in files.all() {
            if let Some(size) = file.cached_size().take_uncommitted()
                && !has_rolled_back(file.inode())
            {
                self.sizes.insert(file.inode(), size);
            }
        }
    }

    pub(super) fn on_writes_discarded(&mut self, files: BTreeSet<Inode>) {
        self.discarded.extend(files);
    }

    /// Records that an incarnation starts to serve requests.
    pub(super) fn on_activated(&mut self, member: Option<u32>) {
        self.delegate = member;
        self.sizes = BTreeMap::new();
        self.discarded = BTreeSet::new();
    }

    /// Returns the saved data to the cluster and makes the incarnation ready. Blocks until `is_done`.
    pub(super) fn complete_join(&self, services: &Services, is_done: impl Fn() -> bool) {
        let retry = |step: &dyn Fn() -> bool| {
            while !is_done() && !step() {
                std::thread::sleep(POLL_INTERVAL);
            }
        };
        retry(&|| self.report_discarded_writes(services));
        retry(&|| self.publish_sizes(services));
        // A lookup for a deleted file gets no reply, and the event of its deletion can be skipped.
        let pruned_at = Cell::new(None::<Instant>);
        retry(&|| {
            if pruned_at.get().is_none_or(|at| at.elapsed() > PRUNE_INTERVAL) {
                services.pager.lifecycle().prune_adopted(|inode| services.metadata.local_layout(inode));
                pruned_at.set(Some(Instant::now()));
            }
            services.pager.lifecycle().locate_adopted()
        });
        retry(&|| {
            if let Some(lineage) = self.lineage {
                services.cluster.announce_ready(lineage.first);
            }
            false
        });
    }

    /// Makes the next fsync(2) fail on each file that has lost writes. Returns whether that succeeded.
    fn report_discarded_writes(&self, services: &Services) -> bool {
        let Some(member) = self.delegate else { return true };
        // A member that extended a file meanwhile has ended the delegation, and discarded the appends.
        let delegated = BTreeSet::from_iter(services.namespace.delegated_to(member));
        let overtaken = self.sizes.keys().filter(|inode| !delegated.contains(inode));
        let change = |&inode| ReplicaChange { inode, op: ReplicaOp::SetWriteError };
        let changes: Vec<_> = overtaken.chain(&self.discarded).map(change).collect();
        Command::change_replicas(&changes).all(|command| services.namespace.run(&command).is_ok())
    }

    /// Ends the suspended size delegations. Returns whether that succeeded.
    fn publish_sizes(&self, services: &Services) -> bool {
        let Some(member) = self.delegate else { return true };
        let report = |&inode: &Inode| {
            let unchanged = LocalExtension { index: services.cluster.applied(), size: 0 };
            let LocalExtension { index, size } = self.sizes.get(&inode).copied().unwrap_or(unchanged);
            WriteReport { inode, written: None, size, index, keep_delegation: false, is_closed: false }
        };
        services.namespace.delegated_to(member).chunks(WRITE_REPORTS_MAX).all(|inodes| {
            let files = inodes.iter().map(report).collect();
            services.namespace.run(&Command::ReportWrites { member, files }).is_ok()
        })
    }
}

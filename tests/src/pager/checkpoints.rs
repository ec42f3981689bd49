//! Takes consistent cuts with the steps of `scifs/src/checkpoint/DESIGN.md`, and checks their pages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use scifs::coherence::Epoch;
use scifs::namespace::Layout;
use scifs::pager::{Extent, PageMask, Snapshot, SnapshotError, SnapshotId};
use scios::Nanos;
use scios::limits::PAGE_BYTES;
use scios::sync::{Condvar, Mutex, sleep};

use super::PageBytes;
use super::cluster::{Cluster, Node};
use super::oracle::Load;
use super::plan::{between, pause_below};
use super::runtime::{fail, now, spawn};

const FREEZE_TIMEOUT: Duration = Duration::from_millis(500);

/// The longest time that a step takes to reach a member.
const STEP_DELAY_MAX: Duration = Duration::from_millis(1);

/// A page of one generation of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Page {
    inode: u64,
    generation: u32,
    index: u32,
}

type Image = BTreeMap<Page, Box<PageBytes>>;

/// What is fixed while the writers are paused.
struct Cut {
    load: Load,
    layouts: Vec<Layout>,
    /// Whether all members know what has changed since the previous cut.
    has_base: bool,
}

/// Pauses the writers. As in the daemon, each member resumes them by itself at the deadline, because a step
/// may be waiting for one of them.
struct Freeze {
    cluster: Arc<Cluster>,
    is_frozen: Mutex<Vec<bool>>,
    thawed: Condvar,
}

impl Freeze {
    fn begin(cluster: &Arc<Cluster>, deadline: Nanos) -> Arc<Self> {
        for node in &cluster.nodes {
            node.pager.writes().freeze();
        }
        let is_frozen = Mutex::new(vec![true; cluster.nodes.len()]);
        let freeze = Arc::new(Self { cluster: Arc::clone(cluster), is_frozen, thawed: Condvar::new() });
        let this = Arc::clone(&freeze);
        spawn("freeze timeout", move || {
            let is_any_frozen = |members: &mut Vec<bool>| members.contains(&true);
            this.thawed.wait_while_for(&mut this.is_frozen.lock(), is_any_frozen, deadline.since(now()));
            for member in 0..this.cluster.nodes.len() {
                this.thaw(member);
            }
        });
        freeze
    }

    /// Returns whether the member was still frozen.
    fn thaw(&self, member: usize) -> bool {
        let mut is_frozen = self.is_frozen.lock();
        let was_frozen = std::mem::take(&mut is_frozen[member]);
        if was_frozen {
            self.cluster.nodes[member].pager.writes().thaw();
            self.thawed.notify_one();
        }
        was_frozen
    }
}

pub(super) struct Checkpoints {
    cluster: Arc<Cluster>,
    attempts: u64,
    /// The number and the pages of the last cut that succeeded.
    base: Option<(u64, Image)>,
}

impl Checkpoints {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        Self { cluster: Arc::clone(cluster), attempts: 0, base: None }
    }

    pub(super) fn take(&mut self) {
        self.attempts += 1;
        let begin = |node: &Node| node.pager.snapshot().expect("no other snapshot exists");
        let snapshots: Vec<_> = self.cluster.nodes.iter().map(begin).collect();
        let Some(cut) = self.cut(&snapshots) else { return };
        match self.read(&snapshots, &cut) {
            Ok(image) => {
                self.cluster.runtime.count(if cut.has_base { "incremental cuts" } else { "full cuts" });
                self.base = Some((self.attempts, image));
            }
            // The daemon reports these, and its user tries again.
            Err(SnapshotError::OutOfMemory | SnapshotError::Discarded) => {
                self.cluster.runtime.count("failed cuts")
            }
            Err(error) => fail(format!("a member of a cut {error}")),
        }
    }

    /// Returns `None` if the epoch has changed or the pause was too long.
    fn cut(&self, snapshots: &[Snapshot]) -> Option<Cut> {
        let Cluster { nodes, oracle, .. } = &*self.cluster;
        let epoch = self.cluster.epoch();
        let deadline = now() + FREEZE_TIMEOUT;
        let is_in_time = || now() < deadline;
        let round = |step: &dyn Fn(usize) -> bool| {
            let mut has_succeeded = true;
            for member in 0..nodes.len() {
                sleep(pause_below(STEP_DELAY_MAX));
                has_succeeded &= step(member);
            }
            has_succeeded
        };
        let has_recovered =
            |member: usize| nodes[member].pager.lifecycle().has_exchanged_reports(Epoch(epoch));
        if !round(&|member| has_recovered(member) && snapshots[member].settle(is_in_time)) {
            return None;
        }
        for snapshot in snapshots {
            snapshot.protect();
        }

        let freeze = Freeze::begin(&self.cluster, deadline);
        let mut is_valid = round(&|member| snapshots[member].quiesce(is_in_time));
        let start = oracle.lock().tick();
        let id = SnapshotId { requester: nodes[0].rpc.fabric().id(), number: self.attempts };
        let base = self.base.as_ref().map(|(number, _)| *number);
        let mut has_base = true;
        for snapshot in snapshots {
            sleep(pause_below(STEP_DELAY_MAX));
            has_base &= is_valid && snapshot.arm(id, base, base.as_slice());
            is_valid = is_valid && snapshot.settle(is_in_time);
        }
        let layouts = self.cluster.layouts();
        let load = Load { node: None, start, end: oracle.lock().tick() };
        for snapshot in snapshots {
            sleep(pause_below(STEP_DELAY_MAX));
            snapshot.seal();
        }
        is_valid &= round(&|member| {
            let was_quiescent = snapshots[member].end_protection();
            freeze.thaw(member) && was_quiescent && nodes[member].pager.epoch() == epoch
        });
        is_valid.then_some(Cut { load, layouts, has_base })
    }

    /// Checks every copy that any member supplies, and that the unchanged pages of the base are still valid.
    fn read(&self, snapshots: &[Snapshot], cut: &Cut) -> Result<Image, SnapshotError> {
        let mut image = Image::new();
        let mut changed = Vec::new();
        for snapshot in snapshots {
            let mut unread = 0;
            for (extent, holding) in snapshot.inventory()? {
                changed.extend(pages_of(extent, holding.changed));
                let is_wanted = |page: &Page| self.file_of(cut, *page).is_some();
                let mut unwanted = PageMask::default();
                for page in pages_of(extent, holding.held) {
                    if is_wanted(&page) {
                        unread += 1;
                    } else {
                        let index = u64::from(page.index);
                        unwanted = unwanted | PageMask::of_range(extent, index..index + 1);
                    }
                }
                snapshot.skip(&[(extent, unwanted)]);
            }
            while unread > 0 {
                sleep(pause_below(STEP_DELAY_MAX));
                let count = between(1..=16).min(unread);
                let mut data = vec![[0; PAGE_BYTES]; count as usize];
                let masks = snapshot.read(data.as_flattened_mut())?;
                for (page, bytes) in
                    masks.into_iter().flat_map(|(extent, mask)| pages_of(extent, mask)).zip(data)
                {
                    self.check(cut, page, &bytes, "a cut");
                    image.insert(page, Box::new(bytes));
                }
                unread -= count;
            }
        }

        changed.sort_unstable();
        for (plan, layout) in self.cluster.plan.files.iter().zip(&cut.layouts) {
            for index in plan.pages.clone() {
                let page = Page { inode: plan.inode, generation: layout.generation(index), index };
                if !image.contains_key(&page) {
                    self.check(cut, page, &[0; PAGE_BYTES], "a hole of a cut");
                }
                if let Some((_, base)) = &self.base
                    && cut.has_base
                    && changed.binary_search(&page).is_err()
                {
                    let bytes = base.get(&page).map_or(&[0; PAGE_BYTES], Box::as_ref);
                    self.check(cut, page, bytes, "the base of an incremental cut");
                }
            }
        }
        Ok(image)
    }

    /// Returns the position of a page's file in the plan, unless the page was truncated before the cut.
    fn file_of(&self, cut: &Cut, page: Page) -> Option<usize> {
        let file = self.cluster.plan.files.iter().position(|plan| plan.inode == page.inode)?;
        (cut.layouts[file].generation(page.index) == page.generation).then_some(file)
    }

    fn check(&self, cut: &Cut, page: Page, bytes: &PageBytes, source: &str) {
        let file = self.file_of(cut, page).expect("the other pages are skipped");
        if let Err(violation) = self.cluster.oracle.lock().check(cut.load, file, page.index, bytes) {
            fail(format!("{source}: {violation}"));
        }
    }
}

fn pages_of(extent: Extent, mask: PageMask) -> impl Iterator<Item = Page> {
    let Extent { inode, generation, .. } = extent;
    mask.runs().flatten().map(move |offset| Page { inode, generation, index: extent.first_page() + offset })
}

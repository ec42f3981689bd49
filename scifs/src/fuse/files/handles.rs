//! What this node's processes have open: handles, and for each inode how many there are.
//!
//! An open is counted before names are asked about the inode, and an orphan is let go of only while nothing is counted, and a moment
//! later: so the cluster never deletes a file between the look-up of its name and the end of its opening.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use rustc_hash::{FxHashMap, FxHashSet};
use rustix::io::Errno;

use super::Inner;
use crate::namespace::Inode;
use crate::pager::File;

/// One open file. Directories have none: their names are asked for afresh.
#[derive(Debug)]
pub(super) struct Handle {
    pub(super) inode: Inode,
    pub(super) file: Arc<File>,
    pub(super) maps_for_writing: bool,
    pub(super) readable: bool,
    pub(super) writable: bool,
    /// A lock that was held in the file went with a membership. Whoever relied on it must not go on reading and writing.
    pub(super) has_lost_lock: AtomicBool,
    /// How often the whole cluster was told that the file has become longer by it.
    pub(super) growths: AtomicU32,
}

impl Handle {
    /// Whoever appends once may never do it again. Where others have the file open, asking is in vain; so that is done rarely.
    pub(super) fn wants_authorship(&self) -> bool {
        self.growths.fetch_add(1, Ordering::Relaxed) % 64 == 1
    }
}

/// A file counts as open on this node as long as this is there.
pub struct KeptOpen {
    inner: Weak<Inner>,
    inode: Inode,
}

impl KeptOpen {
    pub(super) fn new(inner: &Arc<Inner>, inode: Inode) -> Result<Self, Errno> {
        inner.opens.count(inode)?;
        Ok(Self { inner: Arc::downgrade(inner), inode })
    }
}

impl Drop for KeptOpen {
    fn drop(&mut self) {
        // Without the mount nobody is left who would tell the cluster.
        if let Some(inner) = self.inner.upgrade()
            && inner.opens.close(self.inode)
        {
            inner.let_go(self.inode);
        }
    }
}

impl fmt::Debug for KeptOpen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeptOpen").field("inode", &self.inode).finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Use {
    opens: u32,
    /// It has no name any more.
    orphan: bool,
    /// Truncations by this node's processes under way. The kernel writes nothing of the inode back until they are answered,
    /// and then drops all of its pages by itself.
    truncations: u32,
    /// The file was changed by others meanwhile.
    changed: bool,
    /// Handles of which a descriptor was closed lately, maybe the last.
    closing: Vec<(u64, Instant)>,
}

/// Longer than it takes from the close of a descriptor to word of its open file, also when many programs want the processors.
pub(super) const CLOSED_WITHIN: Duration = Duration::from_millis(100);

type Run = Box<dyn FnOnce() + Send>;

/// What somebody waits for. Runs once.
#[derive(Clone)]
pub(super) struct Done(Arc<Mutex<Option<Run>>>);

impl Done {
    pub(super) fn new(run: impl FnOnce() + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(Some(Box::new(run)))))
    }

    pub(super) fn run(&self) {
        let run = self.0.lock().take();
        if let Some(run) = run {
            run();
        }
    }

    fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Done").finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Uses {
    by_inode: FxHashMap<Inode, Use>,
    /// Orphans that this node has said it doesn't need, until they are deleted.
    let_go: FxHashSet<Inode>,
    /// Changes that the kernel is being told of, and who waits for that.
    telling: FxHashMap<Inode, Vec<Done>>,
}

impl Uses {
    /// It has no name any more. True when it isn't open either.
    fn orphaned(&mut self, inode: Inode) -> bool {
        let open = self.by_inode.get_mut(&inode).filter(|known| known.opens > 0);
        open.map(|known| known.orphan = true).is_none()
    }

    fn forget_if_idle(&mut self, inode: Inode) {
        if self.by_inode.get(&inode).is_some_and(|known| known.opens == 0 && known.truncations == 0) {
            self.by_inode.remove(&inode);
        }
    }
}

#[derive(Debug, Default)]
struct Table {
    last: u64,
    handles: FxHashMap<u64, Arc<Handle>>,
}

#[derive(Debug, Default)]
pub(super) struct Opens {
    uses: Mutex<Uses>,
    table: RwLock<Table>,
}

impl Opens {
    /// Counts an open that begins; [`Self::close`] takes it back.
    pub(super) fn count(&self, inode: Inode) -> Result<(), Errno> {
        let mut uses = self.uses.lock();
        if uses.let_go.contains(&inode) {
            return Err(Errno::STALE);
        }
        uses.by_inode.entry(inode).or_default().opens += 1;
        Ok(())
    }

    /// True when it has no name and nobody here has it open any more: it is to be let go of.
    pub(super) fn close(&self, inode: Inode) -> bool {
        let mut uses = self.uses.lock();
        let Some(known) = uses.by_inode.get_mut(&inode) else { return false };
        known.opens = known.opens.saturating_sub(1);
        let last = known.opens == 0 && known.orphan;
        uses.forget_if_idle(inode);
        last
    }

    /// A process has closed a descriptor. If it was the last of its open file, word of that follows, but the process goes on before.
    pub(super) fn begin_close(&self, inode: Inode, number: u64) {
        if let Some(known) = self.uses.lock().by_inode.get_mut(&inode) {
            known.closing.retain(|(other, since)| *other != number && since.elapsed() < CLOSED_WITHIN);
            known.closing.push((number, Instant::now()));
        }
    }

    /// The open file is closed and its locks are gone.
    pub(super) fn end_close(&self, inode: Inode, number: u64) {
        if let Some(known) = self.uses.lock().by_inode.get_mut(&inode) {
            known.closing.retain(|(other, _)| *other != number);
        }
    }

    /// Whether word may follow that an open file was closed.
    pub(super) fn is_closing(&self, inode: Inode) -> bool {
        let uses = self.uses.lock();
        let known = uses.by_inode.get(&inode);
        known.is_some_and(|known| known.closing.iter().any(|(_, since)| since.elapsed() < CLOSED_WITHIN))
    }

    /// The last name of an inode is gone. True: nobody here has it open, it is to be let go of.
    pub(super) fn orphaned(&self, inode: Inode) -> bool {
        self.uses.lock().orphaned(inode)
    }

    /// True when nobody can open it any more: the cluster is to be told. Who has opened it meanwhile lets go of it at the last close.
    pub(super) fn let_go(&self, inode: Inode) -> bool {
        let mut uses = self.uses.lock();
        uses.orphaned(inode) && uses.let_go.insert(inode)
    }

    /// The cluster knows that it was let go of, or couldn't be told.
    pub(super) fn end_let_go(&self, inode: Inode) {
        self.uses.lock().let_go.remove(&inode);
    }

    /// Names were learned anew, maybe without deletions that happened meanwhile.
    pub(super) fn forget_let_go(&self) {
        self.uses.lock().let_go.clear();
    }

    pub(super) fn is_open(&self, inode: Inode) -> bool {
        self.uses.lock().by_inode.get(&inode).is_some_and(|known| known.opens > 0)
    }

    /// Whether it is open once.
    pub(super) fn is_last(&self, inode: Inode) -> bool {
        self.uses.lock().by_inode.get(&inode).is_some_and(|known| known.opens == 1)
    }

    /// Whoever waits until the kernel has been told something about the file needn't any more: it is told when it has its answer,
    /// and before that it may not listen.
    pub(super) fn begin_truncation(&self, inode: Inode) {
        let telling = {
            let mut uses = self.uses.lock();
            let telling = uses.telling.remove(&inode).unwrap_or_default();
            let known = uses.by_inode.entry(inode).or_default();
            known.truncations += 1;
            known.changed |= !telling.is_empty();
            telling
        };
        telling.iter().for_each(Done::run);
    }

    /// True when the file has changed since the first of those that are under way began, and this was the last.
    pub(super) fn end_truncation(&self, inode: Inode) -> bool {
        let mut uses = self.uses.lock();
        let Some(known) = uses.by_inode.get_mut(&inode) else { return false };
        known.truncations = known.truncations.saturating_sub(1);
        let changed = known.truncations == 0 && std::mem::take(&mut known.changed);
        uses.forget_if_idle(inode);
        changed
    }

    /// The kernel is to be told that the file has changed, and then `done` runs. False, and it has run, while a process of this node
    /// truncates the file: to wait for the kernel would be to wait for oneself.
    pub(super) fn begin_telling(&self, inode: Inode, done: &Done) -> bool {
        let mut uses = self.uses.lock();
        if let Some(known) = uses.by_inode.get_mut(&inode).filter(|known| known.truncations > 0) {
            known.changed = true;
            drop(uses);
            done.run();
            return false;
        }
        uses.telling.entry(inode).or_default().push(done.clone());
        true
    }

    /// The kernel has been told.
    pub(super) fn end_telling(&self, inode: Inode, done: &Done) {
        {
            let mut uses = self.uses.lock();
            if let Some(telling) = uses.telling.get_mut(&inode) {
                telling.retain(|other| !other.is(done));
                if telling.is_empty() {
                    uses.telling.remove(&inode);
                }
            }
        }
        done.run();
    }

    pub(super) fn insert(&self, handle: Handle) -> u64 {
        let mut table = self.table.write();
        table.last += 1;
        let number = table.last;
        table.handles.insert(number, Arc::new(handle));
        number
    }

    pub(super) fn get(&self, number: u64) -> Result<Arc<Handle>, Errno> {
        self.table.read().handles.get(&number).map(Arc::clone).ok_or(Errno::BADF)
    }

    pub(super) fn lose_locks(&self, inodes: &BTreeSet<Inode>) {
        let table = self.table.read();
        for handle in table.handles.values().filter(|handle| inodes.contains(&handle.inode)) {
            handle.has_lost_lock.store(true, Ordering::Release);
        }
    }

    pub(super) fn has_lost_lock(&self, number: u64) -> bool {
        self.get(number).is_ok_and(|handle| handle.has_lost_lock.load(Ordering::Acquire))
    }

    pub(super) fn remove(&self, number: u64) -> Option<Arc<Handle>> {
        self.table.write().handles.remove(&number)
    }

    /// What is open, and how often handles were opened and not closed.
    pub(super) fn inodes(&self) -> Vec<Inode> {
        self.uses.lock().by_inode.keys().copied().collect()
    }

    pub(super) fn handles(&self) -> usize {
        self.table.read().handles.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_orphan_is_let_go_of_at_the_last_close_and_not_opened_again() {
        let opens = Opens::default();
        assert_eq!(opens.count(7), Ok(()));
        assert_eq!(opens.count(7), Ok(()));
        assert!(!opens.orphaned(7));
        assert!(!opens.close(7));
        assert!(opens.close(7));
        assert_eq!(opens.count(7), Ok(()), "somebody has looked its name up a moment ago");
        assert!(!opens.let_go(7));
        assert!(opens.close(7) && opens.let_go(7));
        assert_eq!(opens.count(7), Err(Errno::STALE));
        opens.end_let_go(7);
        assert!(opens.inodes().is_empty());
    }

    #[test]
    fn an_orphan_that_nobody_has_open_is_let_go_of_once() {
        let opens = Opens::default();
        assert!(opens.orphaned(7));
        assert!(opens.let_go(7));
        assert!(!opens.let_go(7));
    }

    #[test]
    fn a_file_is_being_closed_until_word_came_of_each_handle() {
        let opens = Opens::default();
        opens.count(7).unwrap();
        assert!(!opens.is_closing(7));
        for number in [1, 2, 2] {
            opens.begin_close(7, number);
        }
        opens.end_close(7, 2);
        assert!(opens.is_closing(7));
        opens.end_close(7, 1);
        assert!(!opens.is_closing(7));
    }

    #[test]
    fn nobody_waits_for_the_kernel_while_it_waits_for_a_truncation() {
        let opens = Opens::default();
        let (tell, told) = std::sync::mpsc::channel();
        let done = |number: u32| {
            let tell = tell.clone();
            Done::new(move || tell.send(number).unwrap())
        };
        let (before, meanwhile, after) = (done(1), done(2), done(3));
        assert!(opens.begin_telling(7, &before));
        assert!(told.try_recv().is_err());
        opens.begin_truncation(7);
        assert!(!opens.begin_telling(7, &meanwhile));
        assert_eq!([told.try_recv(), told.try_recv()], [Ok(1), Ok(2)]);
        assert!(opens.end_truncation(7), "the kernel has to be told now");
        assert!(opens.begin_telling(7, &after));
        opens.end_telling(7, &before);
        assert!(told.try_recv().is_err(), "once is enough");
        opens.end_telling(7, &after);
        assert_eq!(told.try_recv(), Ok(3));
        assert!(opens.inodes().is_empty());
    }
}

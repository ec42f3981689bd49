//! The service around the requests: what it is made of, the threads that keep it, and what memberships that come and go
//! mean for it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, RwLock};
use serde::Serialize;

use crate::vm::Attaching;
use super::authored::Authored;
use super::cache::MountedCache;
use super::events::{self, Happening, Listening};
use super::handles::Opens;
use super::interrupts::EarlyInterrupts;
use super::lanes::Lanes;
use super::present::Present;
use super::programs::ForPrograms;
use super::times::Written;
use super::{Inner, Service};
use crate::fuse::kernel::{FileSystem, Notifier};
use crate::namespace::limits::LET_GO_MAX;
use crate::namespace::{Command, Consistency, Inode, Watch};
use crate::pager::{Files, KernelCache};
use crate::vm::Upward;

#[derive(Clone, Copy, Debug)]
pub struct FilesConfig {
    /// Of new files.
    pub consistency: Consistency,
    /// Threads of each lane.
    pub threads: usize,
    /// Threads that will read the kernel's requests; 0 without a mount.
    pub workers: usize,
}

/// How much the mount is used.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct FilesStatus {
    pub open_handles: u64,
    pub open_files: u64,
    pub known_files: u64,
    /// Requests of programs that wait for a word or at a barrier.
    pub waiting: u64,
}

/// The membership in which no file has been opened yet.
const FIRST_LIFE: u64 = 0;

/// What was written reaches the cluster at the latest after this: when, and how long a file has become.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// Longer than it takes from the look-up of a name to the end of an open.
const LET_GO_AFTER: Duration = Duration::from_millis(100);

/// The files of one mount. They outlive memberships, as the mount does.
pub struct FilesService {
    inner: Arc<Inner>,
    to_events: Sender<Happening>,
    to_keeper: Mutex<Option<Sender<()>>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl FilesService {
    pub fn start(config: FilesConfig, files: Arc<Files>) -> std::io::Result<Self> {
        let inner = Arc::new(Inner {
            consistency: config.consistency,
            files,
            lives: RwLock::default(),
            present: ArcSwapOption::empty(),
            cache: Arc::new(MountedCache::new(config.workers)),
            opens: Opens::default(),
            lanes: Lanes::start(config.threads)?,
            written: Written::default(),
            authored: Authored::default(),
            early: EarlyInterrupts::default(),
            attaching: OnceLock::new(),
            letting_go: Mutex::default(),
        });
        let (to_events, happenings) = channel();
        let (to_keeper, told) = channel();
        let (to_dropper, news) = channel();
        let cache = Arc::clone(&inner.cache);
        let (follower, teller) = (Arc::downgrade(&inner), Arc::downgrade(&inner));
        let keeper = Arc::clone(&inner);
        let threads = vec![
            spawn("events", move || events::follow(&follower, &happenings, &to_dropper))?,
            spawn("dropper", move || events::tell_kernel(&teller, cache, &news))?,
            spawn("touch", move || keep(&keeper, &told))?,
        ];
        Ok(Self { inner, to_events, to_keeper: Mutex::new(Some(to_keeper)), threads: Mutex::new(threads) })
    }

    /// What answers the kernel.
    pub fn requests(&self) -> Arc<dyn FileSystem> {
        Arc::new(Service(Arc::clone(&self.inner)))
    }

    /// What the names of one membership are to be given.
    pub fn watch(&self, number: u64) -> Arc<dyn Watch> {
        let to_thread = Mutex::new(self.to_events.clone());
        let (files, inner) = (Arc::clone(&self.inner.files), Arc::downgrade(&self.inner));
        Arc::new(Listening { number, files, inner, to_thread })
    }

    /// The kernel's page cache, also before there is a mount.
    pub fn cache(&self) -> Arc<dyn KernelCache> {
        Arc::clone(&self.inner.cache) as Arc<dyn KernelCache>
    }

    /// Programs may share memory with this node from now on. Once.
    pub fn set_attaching(&self, attaching: Arc<dyn Attaching>) {
        self.inner.cache.share(&attaching);
        if self.inner.attaching.set(attaching).is_err() {
            tracing::error!("there is somebody already who shares memory with programs");
        }
    }

    /// For programs that share memory.
    pub fn for_programs(&self) -> Box<dyn Upward> {
        Box::new(ForPrograms(Arc::downgrade(&self.inner)))
    }

    /// Serves a request of the kernel, if there is one; see [`Notifier::look`].
    pub fn look(&self) -> bool {
        self.inner.cache.notifier().is_some_and(Notifier::look)
    }

    /// See [`Notifier::leave`].
    pub fn leave(&self) {
        if let Some(notifier) = self.inner.cache.notifier() {
            notifier.leave();
        }
    }

    /// The mount is there.
    pub fn mounted(&self, notifier: Notifier) {
        self.inner.cache.mounted(notifier);
    }

    /// A membership begins: its events mean something from now on.
    pub fn begin(&self, number: u64, present: Arc<Present>) {
        self.inner.lives.write().insert(number, present);
    }

    /// The membership may act: requests go to its parts. Those of a later membership only after what open files were taken for
    /// in the one before was compared with the names as they are now, which the thread that takes events does.
    pub fn serve(&self, number: u64) {
        if number == FIRST_LIFE {
            return self.inner.serve(number);
        }
        // Without the thread the mount has ended.
        let _ = self.to_events.send(Happening::Serve { number });
    }

    /// The membership is over: requests get EIO until the next serves.
    pub fn end_life(&self, number: u64) {
        let ended = self.inner.lives.write().remove(&number);
        self.inner.authored.end_all();
        if let Some(ended) = ended {
            // Unless the next one serves already.
            self.inner.present.compare_and_swap(Arc::as_ptr(&ended), None);
        }
    }

    /// Programs held locks in these files that others may have by now: what they have open of them is of no use any more.
    pub fn lose_locks(&self, inodes: &BTreeSet<Inode>) {
        self.inner.opens.lose_locks(inodes);
        if let Some(attaching) = self.inner.attaching.get() {
            attaching.lose_locks(inodes);
        }
    }

    pub fn status(&self) -> FilesStatus {
        FilesStatus {
            open_handles: self.inner.opens.handles() as u64,
            open_files: self.inner.opens.inodes().len() as u64,
            known_files: self.inner.files.all().len() as u64,
            waiting: self
                .inner
                .present()
                .ok()
                .and_then(|p| p.waits.get().map(|w| w.waiting()))
                .unwrap_or_default(),
        }
    }

    /// Tells the cluster what is left to tell and ends the threads. The mount is gone already.
    pub fn end(&self) {
        self.inner.lanes.end();
        drop(self.to_keeper.lock().take());
        // The thread ends only here.
        let _ = self.to_events.send(Happening::End);
        for thread in self.threads.lock().drain(..) {
            if thread.join().is_err() {
                tracing::error!("a thread of the mount had panicked");
            }
        }
    }
}

impl Drop for FilesService {
    fn drop(&mut self) {
        self.end();
    }
}

impl fmt::Debug for FilesService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FilesService").field("status", &self.status()).finish_non_exhaustive()
    }
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.into()).spawn(run)
}

/// Until its sender is dropped, and once more then.
fn keep(inner: &Inner, told: &Receiver<()>) {
    while told.recv_timeout(TELL_EVERY) == Err(RecvTimeoutError::Timeout) {
        tell(inner, LET_GO_AFTER);
    }
    tell(inner, Duration::ZERO);
}

fn tell(inner: &Inner, let_go_after: Duration) {
    let Ok(present) = inner.present() else { return };
    let (open, closed): (Vec<_>, Vec<_>) = inner
        .authored
        .all()
        .into_iter()
        .partition(|inode| inner.opens.is_open(*inode) && !let_go_after.is_zero());
    inner.end_authorship(&present, &closed);
    let untold = inner.written.untold().into_iter().chain(open).filter(|inode| inner.is_untold(*inode));
    let untold: BTreeSet<Inode> = untold.collect();
    inner.tell_written(&present, &Vec::from_iter(untold));
    inner.tell_let_go(&present, let_go_after);
    present.tell_free_memory();
}

impl Inner {
    pub(super) fn serve(&self, number: u64) {
        let present = self.life(number);
        // Somebody may just have begun to be an author in the one before.
        self.authored.end_all();
        self.present.store(present);
    }

    /// What can't be told now is told again.
    fn tell_let_go(&self, present: &Present, after: Duration) {
        let Some(member) = present.names.member() else { return };
        let due = |(since, _): &mut (Instant, Inode)| since.elapsed() >= after;
        let due: Vec<_> = self.letting_go.lock().extract_if(.., due).collect();
        let inodes: Vec<Inode> =
            due.into_iter().map(|(_, inode)| inode).filter(|inode| self.opens.let_go(*inode)).collect();
        for inodes in inodes.chunks(LET_GO_MAX) {
            let command = Command::LetGo { member, inodes: inodes.to_vec() };
            if let Err(error) = present.names.run(&command) {
                tracing::debug!(%error, "orphans could not be let go of; trying again");
                for inode in inodes {
                    self.opens.end_let_go(*inode);
                    self.let_go(*inode);
                }
            }
        }
    }
}

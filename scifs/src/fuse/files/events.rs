//! What changes of the name space mean for this node's pages and the kernel's: one thread that takes events in order.
//!
//! It waits for nobody who may wait for others: whoever waits until an event has taken effect may hold what they need.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::Inner;
use super::cache::MountedCache;
use super::handles::Done;
use super::lanes::Lane;
use super::present::{Present, layout};
use crate::namespace::{self, Attr, Consequences, Event, Found, Inode, Query, Watch};
use crate::pager::{File, Files, KernelCache};

/// What the thread is told.
pub(super) enum Happening {
    Event {
        number: u64,
        index: u64,
        event: Event,
    },
    /// A file that this node has nothing of has another layout.
    RelaidUnseen {
        number: u64,
        inode: Inode,
        layout: namespace::Layout,
    },
    /// A membership serves, as soon as all events before have been taken.
    Serve {
        number: u64,
    },
    End,
}

/// Given to the names of one membership. Only puts what it hears into a queue.
pub(super) struct Listening {
    pub(super) number: u64,
    pub(super) files: Arc<Files>,
    pub(super) inner: Weak<Inner>,
    pub(super) to_thread: Mutex<Sender<Happening>>,
}

impl Watch for Listening {
    fn event(&self, index: u64, event: Event) -> Consequences {
        let consequences = match &event {
            Event::Grown { inode, .. } if self.files.get(*inode).is_none() => return Consequences::Done,
            Event::Relaid { inode, layout, .. } if self.files.get(*inode).is_none() => {
                let (number, inode, layout) = (self.number, *inode, layout.clone());
                // Without the thread the mount has ended.
                let _ = self.to_thread.lock().send(Happening::RelaidUnseen { number, inode, layout });
                return Consequences::Done;
            }
            Event::Consistency { .. } => return Consequences::Done,
            Event::Grown { .. } | Event::Relaid { .. } => Consequences::Later,
            _ => Consequences::Done,
        };
        let happening = Happening::Event { number: self.number, index, event };
        match self.to_thread.lock().send(happening) {
            Ok(()) => consequences,
            // The thread has ended with the mount.
            Err(_) => Consequences::Done,
        }
    }

    fn tell_size(&self, inode: Inode, done: Box<dyn FnOnce() + Send>) {
        let Some(inner) = self.inner.upgrade() else { return done() };
        let Some(present) = inner.life(self.number) else { return done() };
        let teller = Arc::clone(&inner);
        // If too many wait, the asker asks again.
        inner.lanes.run(Lane::Tell, move || {
            teller.end_authorship(&present, &[inode]);
            done();
        });
    }

    fn is_open(&self, inode: Inode) -> bool {
        self.inner.upgrade().is_some_and(|inner| inner.opens.is_open(inode))
    }

    fn correct(&self, index: u64, attr: &mut Attr) {
        if let Some(file) = self.files.get(attr.inode) {
            attr.size = file.size_at(index, attr.size);
        }
        if let Some(written) = self.inner.upgrade().and_then(|inner| inner.written.get(attr.inode)) {
            attr.touch(written);
        }
    }
}

pub(super) fn follow(inner: &Weak<Inner>, happenings: &Receiver<Happening>, to_dropper: &Sender<Told>) {
    while let Ok(happening) = happenings.recv() {
        let Some(inner) = inner.upgrade() else { return };
        match happening {
            Happening::Event { number, index, event } => take(&inner, to_dropper, number, index, event),
            Happening::RelaidUnseen { number, inode, layout: new } => {
                if let Some(present) = inner.life(number) {
                    present.pages.relayout_unseen(inode, &layout(&new));
                }
            }
            Happening::Serve { number } => inner.serve(number),
            Happening::End => return,
        }
    }
}

fn take(inner: &Inner, to_dropper: &Sender<Told>, number: u64, index: u64, event: Event) {
    let Some(present) = inner.life(number) else { return };
    match event {
        Event::Grown { inode, size } => {
            let names = Arc::clone(&present.names);
            let done = Done::new(move || names.consequences_done(index));
            let Some(file) = inner.files.get(inode) else { return done.run() };
            file.resize(index, size);
            if inner.opens.is_open(inode) {
                tell(inner, to_dropper, Told { file, cut: Vec::new(), done });
            } else {
                done.run();
            }
        }
        Event::Relaid { inode, size, layout: new } => {
            let names = Arc::clone(&present.names);
            let done = Done::new(move || names.consequences_done(index));
            relay(inner, &present, to_dropper, inode, (index, size, &new), done);
        }
        Event::Orphaned { inode } => {
            if inner.opens.orphaned(inode) {
                inner.let_go(inode);
            }
        }
        Event::Deleted { inode } => delete(inner, &present, inode),
        Event::Restored => restore(inner, &present, to_dropper),
        // Nobody waits for it: it may wait for a process that moves something on this node, and that one for another node.
        Event::Moved { parent, name } => {
            let cache = Arc::clone(&inner.cache);
            let forget = move || cache.forget_name(parent, OsStr::from_bytes(&name));
            if let Err(error) = std::thread::Builder::new().name("moved".into()).spawn(forget) {
                tracing::warn!(%error, parent, "no thread to have the kernel forget where a directory was");
            }
        }
        Event::Consistency { .. } => {}
    }
}

/// First the pages move, then the kernel drops what it has: what it fetches in between is of the new layout. `done` runs
/// when the kernel has nothing of before any more; or at once when a process of this node truncates the file: the kernel
/// drops its pages then when that is answered, which may wait for `done`.
fn relay(
    inner: &Inner,
    present: &Present,
    to_dropper: &Sender<Told>,
    inode: Inode,
    (index, size, new): (u64, u64, &namespace::Layout),
    done: Done,
) {
    let Some(file) = inner.files.get(inode) else { return done.run() };
    present.pages.relayout(&file, &layout(new), (index, size));
    // Also those that moved when this node asked about the file, before it was told of the cut.
    let cut = file.take_undropped();
    tell(inner, to_dropper, Told { file, cut, done });
}

fn tell(inner: &Inner, to_dropper: &Sender<Told>, news: Told) {
    if inner.opens.begin_telling(news.file.inode(), &news.done) {
        // The thread lives as long as the sender does.
        let _ = to_dropper.send(news);
    }
}

/// The kernel is to be told that a file has another size.
pub(super) struct Told {
    file: Arc<File>,
    /// First and last pages of the runs to drop.
    cut: Vec<(u32, u32)>,
    done: Done,
}

/// A thread of its own. Where pages have to be dropped, that may wait for a truncation to be answered which began after the cut, and
/// which waits for events of other files; so each such cut gets a thread, too. Their order doesn't matter: the kernel hears how
/// long the file is by then, and asks again for pages that are dropped once too often.
pub(super) fn tell_kernel(inner: &Weak<Inner>, cache: Arc<MountedCache>, news: &Receiver<Told>) {
    while let Ok(told) = news.recv() {
        if told.cut.is_empty() {
            tell_one(inner, &cache, &told);
            continue;
        }
        let told = Arc::new(told);
        let (inner_too, cache_too, told_too) = (Weak::clone(inner), Arc::clone(&cache), Arc::clone(&told));
        let work = move || tell_one(&inner_too, &cache_too, &told_too);
        if let Err(error) = std::thread::Builder::new().name("cut".into()).spawn(work) {
            tracing::warn!(%error, "no thread for a cut; others wait for it");
            tell_one(inner, &cache, &told);
        }
    }
}

fn tell_one(inner: &Weak<Inner>, cache: &MountedCache, Told { file, cut, done }: &Told) {
    const PAGE: u64 = scios::limits::PAGE_BYTES as u64;
    for (first, last) in cut {
        let pages = u64::from(last - first) + 1;
        cache.drop_pages(file.inode(), u64::from(*first) * PAGE, pages * PAGE);
    }
    // After a cut, too: it may have been told less, by an earlier one.
    cache.grow(file);
    match inner.upgrade() {
        Some(inner) => inner.opens.end_telling(file.inode(), done),
        None => done.run(),
    }
}

fn delete(inner: &Inner, present: &Present, inode: Inode) {
    inner.opens.end_let_go(inode);
    inner.written.forget(inode);
    present.pages.forget(inode);
    if let Ok(locks) = present.locks() {
        locks.forget(inode);
        locks.forget(super::turns::lock_of(inode));
    }
}

/// Events are missing: every file that this node knows is compared with its own, new replica.
fn restore(inner: &Inner, present: &Arc<Present>, to_dropper: &Sender<Told>) {
    inner.opens.forget_let_go();
    // Whoever has made them longer alone didn't know that somebody here has them open.
    let (open, asks) = (inner.opens.inodes(), Arc::clone(present));
    inner.lanes.run(Lane::Ask, move || {
        for inode in open {
            if let Err(errno) = asks.look(inode) {
                tracing::debug!(inode, %errno, "an open file was not looked at after its node has come back");
            }
        }
    });
    for file in inner.files.all() {
        let inode = file.inode();
        match present.names.local_at(&Query::File { inode }) {
            Ok((index, Found::File(info))) => {
                let place = (index, info.attr.size, &info.layout);
                relay(inner, present, to_dropper, inode, place, Done::new(|| ()));
            }
            Ok(_) => {}
            Err(_) => delete(inner, present, inode),
        }
    }
    // Others lost their names before this node came to know them. As a member it is taken to need them all the same.
    for inode in present.names.orphans() {
        if inner.opens.orphaned(inode) {
            inner.let_go(inode);
        }
    }
}

//! Changes of a file's size: cuts, and whatever makes it longer. They take turns in the whole cluster, so that each finds the size
//! that the one before has left: first the bytes change, then the size.
//!
//! # What lies behind the end
//!
//! Writes inside of the file take no turn, so one that races a cut may leave bytes in the last page, behind the new end. Hence
//! whoever makes the file longer puts zeros from the old end to the end of its page first. The pages behind are of a new generation.
//!
//! # Why nobody waits for ever
//!
//! While a process truncates a file, its kernel gives back no page of it that was stored into. Whoever has the turn may need such a
//! page, and the truncation waits for the turn. So who has waited for a page for too long goes to the end of the line and
//! tries again; and a cut does without, since there are zeros before the file grows again. The turn ends before other nodes are
//! waited for: their kernels may wait for truncations too.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use scios::limits::PAGE_BYTES;

use super::Inner;
use super::answer::{Answer, Outcome, errno, mismatch, send};
use super::attributes;
use super::convert;
use super::lanes::Lane;
use super::present::{PAGES_MAX, Present, fault, told, wait_or_give_up};
use super::space::cut_off;
use super::turns::{self, Turn};
use crate::coherence::limits::EXTENT_PAGES;
use crate::fuse::kernel::{Reply, SetAttr};
use crate::namespace::limits::FILE_BYTES_MAX;
use crate::namespace::{self, Command, Inode};
use crate::pager::{File, PageFault};

const PAGE: u64 = PAGE_BYTES as u64;
const EXTENT_BYTES: u64 = EXTENT_PAGES as u64 * PAGE;

/// Longer than a page takes to come when no truncation holds it up. Each further try waits this many times as long as the one before: a page
/// may also have to wait for memory, and that there is none has to turn out in some turn.
const HELD_UP_AFTER: Duration = Duration::from_millis(50);
const LONGER_EACH_TIME: u32 = 4;
const HELD_UP_AFTER_MAX: Duration = Duration::from_secs(4);

/// A change that is still held up then fails.
const TRY_FOR: Duration = Duration::from_secs(30);

/// What a turn has led to.
pub(super) struct Made {
    pub(super) answer: Answer,
    /// Where in the log the size changed: the answer waits until that is everywhere.
    pub(super) index: Option<u64>,
}

/// Why a turn has led to nothing.
pub(super) enum Stop {
    Failed(Errno),
    /// By a page that doesn't come. Something may still be under way, and the next try has to come after it.
    HeldUp(Option<Landing>),
}

/// Told when bytes have been written after all.
pub(super) type Landing = Receiver<Result<(), PageFault>>;

impl From<Errno> for Stop {
    fn from(errno: Errno) -> Self {
        Self::Failed(errno)
    }
}

/// What is done in a turn; maybe in several. It is told how long to wait for a page.
type Make = Box<dyn Fn(&Inner, &Present, Duration) -> Result<Made, Stop> + Send>;

/// A change of size that waits for its turn, or has it.
pub(super) struct Change {
    inode: Inode,
    began: Instant,
    /// In the next turn.
    patience: Duration,
    make: Make,
    /// Whether a process of this node truncates the file, so that the kernel holds back its pages.
    truncates: bool,
}

impl Change {
    pub(super) fn new(
        inode: Inode,
        make: impl Fn(&Inner, &Present, Duration) -> Result<Made, Stop> + Send + 'static,
    ) -> Self {
        let patience = HELD_UP_AFTER;
        Self { inode, began: Instant::now(), patience, make: Box::new(make), truncates: false }
    }

    /// Waits for its turn without a thread.
    pub(super) fn begin(self, inner: &Arc<Inner>, present: Arc<Present>, reply: Reply) {
        let (inner, serves) = (Arc::clone(inner), Arc::clone(&present));
        turns::take(&serves, self.inode, reply.unique(), move |turn| match turn {
            Ok(turn) => inner.later(Lane::Resize, reply, |inner, reply| {
                self.take_turn(inner, present, turn, reply);
            }),
            Err(errno) => self.fail(&inner, reply, errno),
        });
    }

    /// In a lane, since it may wait for the kernel.
    fn fail(self, inner: &Arc<Inner>, reply: Reply, errno: Errno) {
        inner.later(Lane::Settle, reply, move |inner, reply| self.end(inner, reply, Err(errno)));
    }

    fn take_turn(mut self, inner: &Arc<Inner>, present: Arc<Present>, turn: Turn, reply: Reply) {
        let made = self.make_alone(inner, &present);
        drop(turn);
        self.patience = HELD_UP_AFTER_MAX.min(self.patience * LONGER_EACH_TIME);
        match made {
            Ok(Made { answer, index: None }) => self.end(inner, reply, Ok(answer)),
            Ok(Made { answer, index: Some(index) }) => {
                inner.later(Lane::Settle, reply, move |inner, reply| {
                    // On every node the cut pages are gone, and mappings reach up to the new end.
                    let settled = present.names.settle_file(index, self.inode).map_err(errno);
                    if let Ok(is_open) = settled {
                        inner.begin_authorship(&present, self.inode, is_open);
                    }
                    self.end(inner, reply, settled.map(|_| answer));
                })
            }
            Err(Stop::Failed(errno)) => self.end(inner, reply, Err(errno)),
            Err(Stop::HeldUp(_)) if self.began.elapsed() > TRY_FOR => self.end(inner, reply, Err(Errno::IO)),
            Err(Stop::HeldUp(None)) => self.begin(inner, present, reply),
            Err(Stop::HeldUp(Some(landing))) => inner.later(Lane::Settle, reply, move |inner, reply| {
                // What it ends in, the next try will find out.
                let _ = landing.recv_timeout(PAGES_MAX);
                self.begin(inner, present, reply);
            }),
        }
    }

    /// What this node does as the file's author waits until it is done.
    fn make_alone(&self, inner: &Inner, present: &Present) -> Result<Made, Stop> {
        let _closed = inner.authored.close(self.inode).ok_or(Errno::IO)?;
        if inner.has_untold_size(self.inode) {
            inner.tell_written(present, &[self.inode]);
        }
        if inner.has_untold_size(self.inode) {
            return Err(Errno::IO.into());
        }
        (self.make)(inner, present, self.patience)
    }

    fn end(self, inner: &Inner, reply: Reply, mut outcome: Outcome) {
        if !self.truncates {
            return send(reply, outcome, &inner.files);
        }
        let failed = outcome.is_err();
        let file = inner.files.get(self.inode);
        if let Some(file) = &file {
            if failed {
                file.forget_cut_in_kernel();
            } else if let Some(attaching) = inner.attaching.get() {
                attaching.resized(self.inode, file.size());
            }
        }
        let sizing = inner.cache.sizing(self.inode);
        if let (Ok(Answer::Attr(attr)), Some(file)) = (&mut outcome, file) {
            // Others may have changed it since; the kernel believes the answer.
            attr.size = file.size();
        }
        send(reply, outcome, &inner.files);
        drop(sizing);
        end_truncation(inner, self.inode, failed);
    }
}

/// Truncates a file for a process of this node. Until this is answered the kernel writes nothing of the file back.
pub(super) fn truncate(inner: &Arc<Inner>, inode: Inode, set: SetAttr, reply: Reply) {
    inner.opens.begin_truncation(inode);
    let file = inner.files.get(inode);
    let change =
        Change::new(inode, move |inner, present, patience| resize(inner, present, (inode, &set), patience));
    let change = Change { truncates: true, ..change };
    // As early as possible: from now on nobody begins to take pages on a thread that others need.
    if file.as_ref().is_none_or(|file| file.is_resizable()) {
        return begin_truncation(inner, change, reply);
    }
    inner.later(Lane::Settle, reply, move |inner, reply| {
        match attributes::wait_for_takers(file.as_deref()) {
            Ok(()) => begin_truncation(inner, change, reply),
            Err(errno) => change.end(inner, reply, Err(errno)),
        }
    });
}

fn begin_truncation(inner: &Arc<Inner>, change: Change, reply: Reply) {
    match inner.present() {
        Ok(present) => change.begin(inner, present, reply),
        Err(errno) => change.fail(inner, reply, errno),
    }
}

/// The kernel may not know how long the file is by now, or think it to be as long as it would have become.
fn end_truncation(inner: &Inner, inode: Inode, failed: bool) {
    let changed = inner.opens.end_truncation(inode);
    if (changed || failed)
        && let Some(file) = inner.files.get(inode)
    {
        inner.cache.drop_all(inode);
        inner.cache.grow(&file);
    }
}

fn resize(
    inner: &Inner,
    present: &Present,
    (inode, set): (Inode, &SetAttr),
    patience: Duration,
) -> Result<Made, Stop> {
    let changes = attributes::changes(set);
    let (file, info) = present.look(inode)?;
    let (old, new) = (info.attr.size, changes.size.unwrap_or(info.attr.size));
    if new != old {
        // The kernel may be the one that has the page, and gives nothing back now: so only what is here is cut.
        match clear_tail(old.min(new), patience, |from, done| present.pages.cut_tail(&file, from, done)) {
            Err(Stop::HeldUp(_)) if new < old => {
                tracing::debug!(inode, "the page at a file's new end is cut when the file grows");
            }
            cleared => cleared?,
        }
    }
    if new > old {
        renew_behind(present, &file, old)?;
    }
    // Until the answer the kernel takes the file for as long as can be. So whoever hears of the new size before may use all of it. And
    // the kernel drops all that it has of a file when the answer tells it another size than it knows: what it has of a page that was cut has
    // to go before the process goes on, which may store into it at once.
    inner.cache.grow_in_kernel(inode, FILE_BYTES_MAX);
    // The times are set with the size: those of earlier writes say nothing any more.
    inner.written.forget(inode);
    let (attr, index) = attributes::run(present, inode, changes)?;
    present.relay(inode)?;
    Ok(Made { answer: Answer::Attr(attr), index: Some(index) })
}

/// Makes the file at least so long, if it isn't. `old` is its size. `author`: this node, if it would like to be the file's author.
pub(super) fn lengthen(
    present: &Present,
    file: &Arc<File>,
    (old, size): (u64, u64),
    author: Option<u32>,
) -> Result<Option<u64>, Errno> {
    if size <= old {
        return Ok(None);
    }
    let command = Command::Grow { inode: file.inode(), size, author, now: convert::now() };
    let applied = present.names.run(&command).map_err(errno)?;
    match applied.answer {
        namespace::Answer::Attr(attr) => file.resize(applied.index, attr.size),
        _ => return Err(mismatch("grow")),
    }
    Ok(Some(applied.index))
}

/// Puts zeros behind the end, up to the end of its page.
pub(super) fn clear_behind(
    present: &Present,
    file: &Arc<File>,
    end: u64,
    patience: Duration,
) -> Result<(), Stop> {
    clear_tail(end, patience, |from, done| {
        let bytes = from.next_multiple_of(PAGE) - from;
        present.pages.clear(file, from, bytes as usize, done)
    })
}

/// A home that has died took along also what is behind the end of a file. Nothing can be lost there, so that is made anew before it becomes
/// part of the file. No home has pages of this generation behind the extent that the end is in.
pub(super) fn renew_behind(present: &Present, file: &Arc<File>, end: u64) -> Result<(), Errno> {
    let behind = end.next_multiple_of(PAGE);
    if behind.is_multiple_of(EXTENT_BYTES) || present.cluster.view().departures == 0 {
        return Ok(());
    }
    match told(|done| present.pages.read(file, behind, 1, done)).recv_timeout(PAGES_MAX) {
        Ok(Err(PageFault::Lost)) => forget_pages(present, file, behind),
        _ => Ok(()),
    }
}

/// Pages from `end` on, which is where one begins and the file has ended.
pub(super) fn forget_pages(present: &Present, file: &File, end: u64) -> Result<(), Errno> {
    let first = u32::try_from(end / PAGE).map_err(|_| Errno::FBIG)?;
    cut_off(present, file.inode(), first, 0).map(drop)
}

fn clear_tail(
    end: u64,
    patience: Duration,
    clear: impl FnOnce(u64, Box<dyn FnOnce(Result<(), PageFault>) + Send>) -> Option<crate::pager::Begun>,
) -> Result<(), Stop> {
    if end.is_multiple_of(PAGE) {
        return Ok(());
    }
    match wait_or_give_up(patience, |done| clear(end, done)) {
        Some(result) => result.map_err(|error| Stop::Failed(fault(error))),
        None => Err(Stop::HeldUp(None)),
    }
}

//! The programs on this node and on others, and the checks of what they see.

use std::rc::Rc;

use scifs::fuse::inodes::{Goal, Mark, Values};

use super::{PAGE, PAGES, World};
use crate::procedures::until;

/// Sizes are multiples of this, so that the same ones recur.
const RECORD: usize = PAGE / 8;

#[derive(Default)]
pub(super) struct Oracle {
    /// What the file must contain.
    pub(super) bytes: Vec<u8>,
    /// Programs may use a mapping up to here, because a call that has returned has shown that much.
    known_size: usize,
    /// The offsets of the accesses in progress, which no truncation removes.
    accesses: Vec<usize>,
    truncations_begun: u32,
    truncations_ended: u32,
    /// The hard links that no program is removing. The first name is never removed.
    spare_links: u32,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Stat,
    /// The GETATTR of chown(2), which holds the lock although it names no handle.
    LockedStat,
    Lookup,
    SeekEnd,
    Access,
    Msync,
    Append,
    Truncate,
    Grow,
    Chmod,
    Link,
    Unlink,
}

/// Starts the programs. Each repeats a few kinds of actions, which makes rare races more likely.
pub(super) fn start(world: &Rc<World>) {
    use Action::*;
    let choose = |all: &[Action]| Vec::from_iter((0..3).map(|_| all[world.below(all.len())]));
    world.spawn(run_local(Rc::clone(world), 1, vec![Access, Access, Access, Msync]));
    for thread in 2..3 + world.below(3) as u32 {
        let actions = choose(&[
            Stat, Stat, LockedStat, Lookup, SeekEnd, Access, Append, Truncate, Grow, Chmod, Link, Unlink,
        ]);
        // A thread in another PID namespace has no ID.
        world.spawn(run_local(Rc::clone(world), if world.percent(20) { 0 } else { thread }, actions));
    }
    world.spawn(run_remote(Rc::clone(world), vec![Append]));
    world.spawn(run_remote(Rc::clone(world), choose(&[Append, Truncate, Truncate, Chmod, Link, Unlink])));
}

async fn run_local(world: Rc<World>, thread: u32, actions: Vec<Action>) {
    let is_writable = actions.iter().any(|action| matches!(action, Action::Access | Action::Append));
    let needs_handle = is_writable || actions.iter().any(|action| matches!(action, Action::SeekEnd));
    for _ in 0..4 {
        world.query(world.serve_lookup(world.request_of(thread))).await;
        if needs_handle {
            world.request(world.serve_open(is_writable)).await;
        }
        for _ in 0..world.below(4 * actions.len()) {
            let action = actions[world.below(actions.len())];
            world.trace(format_args!("thread {thread} begins {action:?}"));
            world.perform(thread, action).await;
            world.preempt().await;
        }
        if needs_handle {
            world.write_back_all().await;
            world.request(async { world.serve_release(is_writable) }).await;
        }
        world.put();
        // An eviction loses the mark of a forced reply. A GETATTR that then gets the lock before the daemon
        // does ends in an error, which the simulator would take for a deadlock.
        let has_proof = world.belief.borrow().has_reached(Goal::Applied, world.latest());
        if has_proof && world.percent(70) && world.kernel.borrow_mut().try_evict() {
            world.trace(format_args!("the kernel evicts the inode"));
            world.count("evictions");
            world.belief.borrow_mut().on_forget();
        }
    }
}

async fn run_remote(world: Rc<World>, actions: Vec<Action>) {
    for _ in 0..12 {
        for _ in 0..world.below(20) {
            world.preempt().await;
        }
        match actions[world.below(actions.len())] {
            Action::Append => {
                let append = async {
                    let size = world.append(RECORD).await;
                    world.acknowledge_resize().await;
                    size
                };
                world.learn_size(append).await;
            }
            Action::Truncate => {
                world.shrink().await;
                world.revoke((world.latest().size as usize).div_ceil(PAGE)..PAGES).await;
                world.acknowledge_resize().await;
                world.oracle.borrow_mut().truncations_ended += 1;
            }
            Action::Link => world.link(),
            Action::Unlink if world.take_link() => world.commit(|values| values.links -= 1),
            _ => world.chmod(),
        }
    }
}

impl World {
    async fn perform(self: &Rc<Self>, thread: u32, action: Action) {
        let request = self.request_of(thread);
        let mark = Some(Mark::of(request));
        let first_index = self.last_index();
        let was_true = |test: &dyn Fn(&Values) -> bool| self.log.borrow()[first_index..].iter().any(test);
        let getattr = async |is_locked| {
            let reply = self.query(self.serve_getattr(request, is_locked)).await;
            self.put();
            self.preempt().await;
            reply.size
        };
        match action {
            Action::Stat => {
                self.learn_size(getattr(false)).await;
                // `fuse_permission` checks the inode, and not the reply.
                let checked = self.kernel.borrow().values.permissions;
                if !was_true(&|values| values.permissions == checked) {
                    self.fail(format!(
                        "thread {thread} was checked against the outdated mode {}",
                        checked.mode
                    ));
                }
            }
            Action::LockedStat => _ = self.locked(getattr(false)).await,
            Action::Lookup => {
                self.query(self.serve_lookup(request)).await;
                self.put();
            }
            Action::SeekEnd => {
                let seek = async {
                    self.locked(getattr(true)).await;
                    self.kernel.borrow().values.size
                };
                self.learn_size(seek).await;
                let size = self.kernel.borrow().values.size;
                if !was_true(&|values| values.size == size) {
                    self.fail(format!("thread {thread} found the end of the file at {size}"));
                }
            }
            Action::Access => self.use_mapping().await,
            Action::Msync => self.write_back_all().await,
            Action::Append => {
                let append = self.locked(async {
                    let end = (self.kernel.borrow().values.size + RECORD as u64).min((PAGES * PAGE) as u64);
                    let size = self.request(self.serve_append(request, RECORD, end)).await;
                    self.kernel.borrow_mut().raise_size(end);
                    size
                });
                self.learn_size(append).await;
            }
            Action::Truncate => {
                self.set_attributes(true, mark, self.serve_change(request, self.shrink(), Goal::Truncatable))
                    .await;
                self.oracle.borrow_mut().truncations_ended += 1;
            }
            Action::Grow => {
                self.set_attributes(true, mark, self.serve_change(request, self.grow(), Goal::Truncatable))
                    .await
            }
            Action::Chmod => {
                self.set_attributes(
                    false,
                    mark,
                    self.serve_change(request, async { self.chmod() }, Goal::Forcible),
                )
                .await
            }
            Action::Link => {
                self.locked(async {
                    if self.kernel.borrow().values.links == 0 {
                        self.fail("link(2) fails with ENOENT for a file that exists".into());
                    }
                    self.apply(
                        self.request(self.serve_change(request, async { self.link() }, Goal::Forcible)).await,
                        mark,
                    )
                    .await;
                })
                .await;
            }
            Action::Unlink if self.take_link() => {
                self.locked(async {
                    self.request(self.serve_unlink(request)).await;
                    // `fuse_entry_unlinked`
                    let mut kernel = self.kernel.borrow_mut();
                    kernel.invalidate_attributes();
                    kernel.values.links = kernel.values.links.saturating_sub(1);
                })
                .await;
            }
            Action::Unlink => {}
        }
    }

    /// Loads or stores a byte in one of the last records that are known to exist.
    async fn use_mapping(self: &Rc<Self>) {
        let Some(offset) = self.oracle.borrow().known_size.checked_sub(1 + self.below(2) * RECORD) else {
            return;
        };
        let stored = self.percent(70).then(|| 1 + self.below(255) as u8);
        self.oracle.borrow_mut().accesses.push(offset);
        match self.access(offset, stored).await {
            Some(found) => self.check_byte(offset, found, "a mapping"),
            None => self.fail(format!("SIGBUS at offset {offset}, inside the file")),
        }
        let mut oracle = self.oracle.borrow_mut();
        let position = oracle.accesses.iter().position(|other| *other == offset);
        oracle.accesses.swap_remove(position.expect("the access is listed"));
        if let Some(stored) = stored {
            self.trace(format_args!("{stored} is stored at {offset}"));
            self.count("stores");
            oracle.bytes[offset] = stored;
        }
    }

    /// Runs a call that returns a size. Programs rely on that unless a truncation has overlapped the call.
    async fn learn_size(&self, call: impl Future<Output = u64>) {
        let ended = self.oracle.borrow().truncations_ended;
        let size = call.await as usize;
        let mut oracle = self.oracle.borrow_mut();
        if oracle.truncations_begun == ended {
            self.trace(format_args!("the size {size} is known"));
            oracle.known_size = oracle.known_size.max(size);
        }
    }

    async fn shrink(self: &Rc<Self>) {
        until(|| !self.is_resizing.get()).await;
        let mut oracle = self.oracle.borrow_mut();
        let in_use = oracle.accesses.iter().max().map_or(0, |offset| offset + 1);
        let size = oracle.bytes.len().saturating_sub(self.below(4) * RECORD).max(in_use);
        oracle.truncations_begun += 1;
        oracle.known_size = oracle.known_size.min(size);
        oracle.bytes.truncate(size);
        self.frames.borrow_mut()[size..].fill(0);
        self.commit(|values| values.size = size as u64);
    }

    /// Extends the file within its last page, which a local truncation must leave in the cache.
    async fn grow(self: &Rc<Self>) {
        until(|| !self.is_resizing.get()).await;
        let old = self.latest().size as usize;
        let size = (old + RECORD).min(old.next_multiple_of(PAGE));
        self.frames.borrow_mut()[old..].fill(0);
        self.belief.borrow_mut().on_tail_zeroed(old as u64);
        self.oracle.borrow_mut().bytes.resize(size, 0);
        self.commit(|values| values.size = size as u64);
    }

    fn chmod(self: &Rc<Self>) {
        self.commit(|values| values.permissions.mode = self.below(3) as u32);
    }

    fn link(self: &Rc<Self>) {
        self.oracle.borrow_mut().spare_links += 1;
        self.commit(|values| values.links += 1);
    }

    fn take_link(&self) -> bool {
        let spare = &mut self.oracle.borrow_mut().spare_links;
        std::mem::replace(spare, spare.saturating_sub(1)) > 0
    }

    /// Checks every byte, after all programs have closed the file.
    pub(super) fn check_file(&self) {
        for (offset, found) in self.frames.borrow()[..self.latest().size as usize].iter().enumerate() {
            self.check_byte(offset, *found, "the file");
        }
    }

    fn check_byte(&self, offset: usize, found: u8, place: &str) {
        let expected = self.oracle.borrow().bytes[offset];
        if found == 0 && expected != 0 {
            self.fail(format!("byte {offset} of {place} has become zero"));
        } else if found != expected {
            self.fail(format!("byte {offset} of {place} is {found} instead of {expected}"));
        }
    }
}

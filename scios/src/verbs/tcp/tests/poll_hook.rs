//! Tests of the poll hook on the receive thread and on reader threads.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Weak};
use std::thread::ThreadId;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::event::{EventfdFlags, eventfd};

use super::node::{Mode, Node, Recorded, pair};
use crate::NodeId;
use crate::verbs::{Fabric, PollHook};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A poll hook that sends a message to a peer whenever its eventfd is signaled.
struct Doorbell {
    eventfd: Arc<OwnedFd>,
    fabric: Weak<dyn Fabric>,
    peer: NodeId,
    owner: Mutex<Ownership>,
    released: Condvar,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Ownership {
    /// The first thread to call `watch` becomes the owner.
    #[default]
    Unclaimed,
    Thread(ThreadId),
    Released,
}

impl Doorbell {
    fn at(node: &Node, peer: NodeId) -> Arc<Self> {
        let eventfd = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).unwrap());
        let fabric: Arc<dyn Fabric> = Arc::clone(&node.fabric);
        let fabric = Arc::downgrade(&fabric);
        let owner = Mutex::default();
        let released = Condvar::new();
        let doorbell = Arc::new(Self { eventfd, fabric, peer, owner, released });
        let hook: Weak<Self> = Arc::downgrade(&doorbell);
        node.fabric.set_poll_hook(hook);
        doorbell
    }

    fn ring(&self) {
        let owner = self.owner.lock();
        rustix::io::write(&self.eventfd, &1_u64.to_ne_bytes()).unwrap();
        // A busy-polling thread releases the hook under CPU contention.
        if *owner == Ownership::Released {
            self.notify_peer();
        }
    }

    /// Sends the message and returns true if the eventfd was signaled.
    fn notify_peer(&self) -> bool {
        let rung = rustix::io::read(&self.eventfd, &mut [0; 8]).is_ok();
        if rung && let Some(fabric) = self.fabric.upgrade() {
            fabric.send(self.peer, b"rung", &[]).unwrap();
        }
        rung
    }

    fn wait_until_released(&self) {
        let is_watched = |owner: &mut Ownership| *owner != Ownership::Released;
        let waited = self.released.wait_while_for(&mut self.owner.lock(), is_watched, TIMEOUT);
        assert!(!waited.timed_out(), "the hook was not released");
    }
}

impl PollHook for Doorbell {
    fn poll(&self) -> bool {
        self.watch().is_some() && self.notify_peer()
    }

    fn watch(&self) -> Option<Arc<dyn AsFd + Send + Sync>> {
        let mut owner = self.owner.lock();
        let me = Ownership::Thread(std::thread::current().id());
        if *owner == Ownership::Unclaimed {
            *owner = me;
        }
        (*owner == me).then(|| Arc::clone(&self.eventfd) as _)
    }

    fn release(&self) {
        let mut owner = self.owner.lock();
        if *owner == Ownership::Thread(std::thread::current().id()) {
            *owner = Ownership::Released;
            self.notify_peer();
            self.released.notify_all();
        }
    }
}

#[test]
fn receive_threads_serve_the_hook() {
    for spin_us in [0, 20_000_000] {
        let (a, b) = pair(Mode { secret: None, spin_us });
        let doorbell = Doorbell::at(&a, b.id());
        for n in 0..10 {
            b.fabric.send(a.id(), &[n], &[]).unwrap();
            a.expect(Recorded::Message(vec![n]));
            doorbell.ring();
            b.expect(Recorded::Message(b"rung".to_vec()));
        }
        b.fabric.stop();
        a.fabric.stop();
        doorbell.wait_until_released();
    }
}

#[test]
fn a_reader_thread_releases_an_idle_hook() {
    let (a, b) = pair(Mode { secret: None, spin_us: 0 });
    let doorbell = Doorbell::at(&a, b.id());
    for n in 0..100 {
        b.fabric.send(a.id(), &[n], &[]).unwrap();
        a.expect(Recorded::Message(vec![n]));
    }
    doorbell.wait_until_released();
}

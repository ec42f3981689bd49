//! The FUSE baseline: a minimal file system that moves the pages of one file between two mounts. A fault
//! sends a request over raw TCP; the peer invalidates the page in its page cache and replies. There is no
//! coherence directory, no namespace and no support for a third node.

mod files;
mod link;
mod node;

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use scifs::fuse::{KernelMountOptions, Session};

use self::files::{Files, NAME};
use self::link::Link;
use self::node::Node;
use super::MountBenchError;
use crate::wire::{Connections, serve_requests};
use crate::worker::{MountDir, serve_until_eof};

const FUSE_WORKERS: usize = 2;

/// The mount of one baseline node, unmounted on drop.
struct Mounted {
    /// Dropped first, because a mount point cannot be removed.
    session: Session,
    dir: MountDir,
}

impl Mounted {
    fn new(name: &str, node: &Arc<Node>) -> Result<Self, MountBenchError> {
        let dir = MountDir::new(name)?;
        let kernel_options = KernelMountOptions {
            source: "scifs-bench".into(),
            read_only: false,
            nosuid: true,
            nodev: true,
            noexec: true,
            noatime: true,
            allow_other: false,
            default_permissions: false,
        };
        let session =
            Session::mount(dir.path(), &kernel_options, FUSE_WORKERS, Files::new(node), |session| {
                node.notifier.get_or_init(|| session.notifier());
                Ok(())
            })?;
        Ok(Self { session, dir })
    }

    fn file(&self) -> String {
        self.dir.path().join(NAME).to_string_lossy().into_owned()
    }

    /// Unmounts and leaks the session. Dropping it would join FUSE threads that may be blocked on the peer.
    fn unmount(self) {
        if let Err(error) = self.session.unmount() {
            eprintln!("scifs-bench: {error}");
        }
        std::mem::forget(self.session);
    }
}

/// Runs the node that initially owns all pages, and reports its listening address.
pub(super) fn first(pages: usize, spin: Duration) -> Result<(), MountBenchError> {
    let node = Arc::new(Node::new(pages, true));
    let listener = TcpListener::bind("127.0.0.1:0").map_err(MountBenchError::socket("bind"))?;
    let address = listener.local_addr().map_err(MountBenchError::socket("bind"))?.to_string();
    let accepting = Arc::clone(&node);
    std::thread::spawn(move || {
        let Connections { outgoing, incoming } = Connections::accept(&listener, spin)?;
        let _ = accepting.link.set(Link::Tcp(Mutex::new(outgoing)));
        serve_requests(&*accepting, &incoming)
    });
    let mounted = Mounted::new("baseline-1", &node)?;
    serve_until_eof(&[mounted.file(), address]);
    mounted.unmount();
    Ok(())
}

/// Runs the node that starts without pages.
pub(super) fn second(pages: usize, spin: Duration, address: &str) -> Result<(), MountBenchError> {
    let node = Arc::new(Node::new(pages, false));
    let Connections { outgoing, incoming } =
        Connections::connect(address, spin).map_err(MountBenchError::socket("connect"))?;
    let _ = node.link.set(Link::Tcp(Mutex::new(outgoing)));
    let answering = Arc::clone(&node);
    std::thread::spawn(move || serve_requests(&*answering, &incoming));
    let mounted = Mounted::new("baseline-2", &node)?;
    serve_until_eof(&[mounted.file()]);
    mounted.unmount();
    Ok(())
}

/// Runs both nodes in one process, to measure the cost of FUSE without the network.
pub(super) fn both(pages: usize) -> Result<(), MountBenchError> {
    let nodes = [Arc::new(Node::new(pages, true)), Arc::new(Node::new(pages, false))];
    let [first, second] = &nodes;
    let _ = first.link.set(Link::InProcess(Arc::downgrade(second)));
    let _ = second.link.set(Link::InProcess(Arc::downgrade(first)));
    let mounts = [Mounted::new("baseline-3", first)?, Mounted::new("baseline-4", second)?];
    serve_until_eof(&mounts.each_ref().map(Mounted::file));
    mounts.into_iter().for_each(Mounted::unmount);
    Ok(())
}

//! The userfaultfd baseline: two processes that share pages over raw TCP. Each has a memfd, a thread that
//! resolves its faults and a thread that serves the peer. There is no daemon, no coherence directory, no
//! namespace and no support for a third node.

mod node;
mod userfault;

use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};

use self::node::{Node, PageState};
use self::userfault::Userfault;
use super::generator::{GeneratorError, io_error};
use crate::mapped::{Access, Mapping};
use crate::sweep::{PAGE_BYTES, WORD_BYTES, expected};
use crate::wire::{Connections, serve_requests};

/// Starts the node that initially owns all pages. Also returns its listening address.
pub(super) fn first(pages: usize, spin: Duration) -> Result<(Arc<Node>, String), GeneratorError> {
    let node = node(pages, spin, PageState::Exclusive)?;
    let listener = TcpListener::bind("127.0.0.1:0").map_err(io_error("listen on loopback"))?;
    let address = listener.local_addr().map_err(io_error("listen on loopback"))?.to_string();
    let serving = Arc::clone(&node);
    std::thread::spawn(move || start(&serving, || Connections::accept(&listener, spin)));
    Ok((node, address))
}

/// Starts the node that initially has no pages.
pub(super) fn second(pages: usize, spin: Duration, address: &str) -> Result<Arc<Node>, GeneratorError> {
    let node = node(pages, spin, PageState::Invalid)?;
    let pair = Connections::connect(address, spin).map_err(io_error("connect on loopback"))?;
    let serving = Arc::clone(&node);
    std::thread::spawn(move || start(&serving, || Ok(pair)));
    Ok(node)
}

fn node(pages: usize, spin: Duration, state: PageState) -> Result<Arc<Node>, GeneratorError> {
    let file = memfd_create("scifs-bench", MemfdFlags::CLOEXEC).map_err(io_error("create a memfd"))?;
    let file = File::from(file);
    file.set_len((pages * PAGE_BYTES) as u64).map_err(io_error("resize the memfd"))?;
    if state == PageState::Exclusive {
        for page in 0..pages {
            let mut bytes = [0; PAGE_BYTES];
            bytes[..WORD_BYTES].copy_from_slice(&expected(page, 0).to_ne_bytes());
            file.write_all_at(&bytes, (page * PAGE_BYTES) as u64).map_err(io_error("fill memory"))?;
        }
    }
    let mapped = Mapping::new(&file, pages, Access::ReadWrite).map_err(io_error("map memory"))?;
    let faults = Userfault::new(&mapped, pages, spin.is_zero())
        .map_err(io_error("use userfaultfd (as root, or after sysctl vm.unprivileged_userfaultfd=1)"))?;
    Ok(Arc::new(Node::new(file, mapped, faults, vec![state; pages], spin)))
}

/// Serves faults until the peer disconnects. The parent detects a failure as an unanswered job.
fn start(node: &Arc<Node>, connect: impl FnOnce() -> io::Result<Connections>) {
    // Even local faults wait for the connection, but it is established before timing starts.
    let served = connect().and_then(|Connections { outgoing, incoming }| {
        let answering = Arc::clone(node);
        std::thread::spawn(move || serve_requests(&*answering, &incoming));
        node.serve(&outgoing)
    });
    if let Err(error) = served {
        eprintln!("scifs-bench: baseline: {error}");
    }
}

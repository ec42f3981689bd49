//! The ioctls defined in [`scifs_abi`].

use std::sync::{Arc, Weak};

use fuser::ReplyIoctl;
use rustix::io::Errno;
use scifs_abi as abi;

use super::{control, futex, gateway, lazy, messages, open, prefetch, watch};
use crate::fuse::reply::Reply;
use crate::fuse::state::{Handle, MountState, Pool};
use crate::namespace::Inode;
use crate::pager::FencingToken;
use crate::services::Services;
use crate::services::errno::{namespace_errno, pager_errno};
use crate::vm::{AttachRequest, ConnectRequest};

/// The user that issued an ioctl.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) uid: u32,
    pub(crate) gid: Option<u32>,
    /// The TID in the daemon's PID namespace, or 0 if it has none there.
    pub(crate) thread: u32,
    /// The user asks for the fast path, and is trusted with it.
    pub(crate) may_attach: bool,
}

/// The open file on which an ioctl was issued, with its handle.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    File(u64),
    Control(u64),
    Directory { inode: Inode, fh: u64 },
}

pub(crate) fn dispatch(
    state: &Arc<MountState>,
    caller: Caller,
    target: Target,
    command: u32,
    input: &[u8],
    reply: Reply<ReplyIoctl>,
) {
    match (command, target) {
        _ if abi::messages::ALL.contains(&command) => {
            messages::dispatch(state, caller, target, command, input, reply);
        }
        (abi::INFO, _) => send_output(reply, info(state).map(|info| info.to_bytes())),
        (abi::BARRIER, Target::Control(fh)) => futex::barrier(state, caller, Some(fh), input, reply),
        (abi::BARRIER, _) => futex::barrier(state, caller, None, input, reply),
        (abi::LEAVE, Target::Control(fh)) => futex::leave(state, fh, reply),
        (abi::ATTACH, Target::File(fh)) => state.with_handle(fh, reply, |services, handle, reply| {
            state.defer(Pool::Namespace, move |state| {
                let ticket = attach(state, &services, caller, fh, &handle);
                send_output(reply, ticket.map(|ticket| ticket.to_bytes()));
            });
        }),
        (abi::CONNECT, _) => connect(state, caller, input, reply),
        (abi::PREFETCH, Target::File(fh)) => {
            with_input(abi::Prefetch::from_bytes(input), reply, |range, reply| {
                prefetch::start(state, fh, &[range], false, reply);
            })
        }
        (abi::PREFETCHV, Target::File(fh)) => {
            with_input(abi::PrefetchVector::from_bytes(input), reply, |vector, reply| {
                prefetch::start_vector(state, fh, &vector, reply);
            })
        }
        (abi::KEY, Target::File(fh)) => match key(state, fh) {
            Ok(KeyReply { key, is_lazy }) => reply.finish().ioctl(is_lazy.into(), &key.to_bytes()),
            Err(errno) => reply.error(errno),
        },
        (abi::WRITE_KEY, Target::File(fh)) => {
            send_output(reply, write_key(state, fh).map(|key| key.to_bytes()))
        }
        (abi::KEYED_BARRIER, _) => {
            with_input(abi::KeyedBarrier::from_bytes(input), reply, |barrier, reply| {
                futex::keyed_barrier(state, caller, barrier, reply);
            });
        }
        (abi::DIFF_UNIT, Target::File(fh)) => {
            with_input(abi::DiffUnit::from_bytes(input), reply, |request, reply| {
                reply.send(lazy::set_diff_unit(state, fh, request).map(|()| 0));
            })
        }
        (abi::RELEASE, Target::File(fh)) => {
            lazy::release_file(state, state.handles.get(fh).map(|handle| handle.token.clone()), reply);
        }
        (abi::KEYED_SYNC, _) => with_input(abi::FileKey::from_bytes(input), reply, |key, reply| {
            match control::keyed_file(state, key) {
                Ok(token) => open::fsync(state, token, caller.thread, reply),
                Err(errno) => reply.error(errno),
            }
        }),
        (abi::KEYED_RELEASE, _) => with_input(abi::FileKey::from_bytes(input), reply, |key, reply| {
            lazy::release_file(state, control::keyed_file(state, key), reply)
        }),
        (abi::RELEASE, _) => lazy::release_then(state, reply, |_, reply| reply.send(Ok(0))),
        (abi::PIN, Target::File(fh)) => with_input(abi::Pin::from_bytes(input), reply, |pin, reply| {
            lazy::pin(state, readable_file(state, fh), pin, reply);
        }),
        (abi::KEYED_PIN, _) => {
            with_input(abi::KeyedPin::from_bytes(input), reply, |keyed, reply| {
                lazy::pin(state, control::keyed_file(state, keyed.key), keyed.pin, reply);
            });
        }
        (abi::WAIT, Target::File(fh)) => with_input(abi::Wait::from_bytes(input), reply, |wait, reply| {
            futex::wait(state, caller, readable_file(state, fh), wait, reply);
        }),
        (abi::NOTIFY, Target::File(fh)) => {
            with_input(abi::Notify::from_bytes(input), reply, |notify, reply| {
                futex::notify(state, state.handles.get_live(fh).map(|handle| handle.inode), notify, reply);
            })
        }
        (abi::KEYED_WAIT, _) => {
            with_input(abi::KeyedWait::from_bytes(input), reply, |keyed, reply| {
                futex::wait(state, caller, control::keyed_file(state, keyed.key), keyed.wait, reply);
            });
        }
        (abi::KEYED_NOTIFY, _) => {
            with_input(abi::KeyedNotify::from_bytes(input), reply, |keyed, reply| {
                let inode = control::keyed_file(state, keyed.key).map(|token| token.file.inode());
                futex::notify(state, inode, keyed.notify, reply);
            });
        }
        (abi::CLAIM, Target::Control(fh)) => {
            with_input(abi::Claim::from_bytes(input), reply, |claim, reply| {
                control::claim(state, caller, fh, claim, reply);
            })
        }
        (abi::WATCH_KEY, Target::Directory { inode, fh }) => {
            send_output(reply, Ok(state.control_files.issue_watch_key(inode, fh).to_bytes()))
        }
        (abi::WATCH, Target::Control(fh)) => {
            with_input(abi::Watch::from_bytes(input), reply, |request, reply| {
                state.defer(Pool::Namespace, move |state| {
                    let started = watch::start(state, caller, fh, &request);
                    send_output(reply, started.map(|since| abi::Watch { since, ..request }.to_bytes()));
                });
            })
        }
        (abi::WATCH_READ, Target::Control(fh)) => {
            send_output(reply, state.watches.read(fh).map(|event| event.to_bytes()))
        }
        (abi::gateway::STORES, _) => send_output(reply, gateway::stores(state).map(|list| list.to_bytes())),
        (abi::gateway::TICKET, Target::File(fh)) => {
            with_input(abi::gateway::TicketForm::from_bytes(input), reply, |form, reply| {
                gateway::ticket(state, caller, fh, form, reply);
            })
        }
        (abi::gateway::CONFIGURED_MEMORY, _) => {
            send_output(reply, Ok(gateway::configured_memory(state).unwrap_or(0).to_ne_bytes()))
        }
        _ => reply.error(Errno::NOTTY),
    }
}

/// Passes a decoded argument to `operation`, or fails the request.
fn with_input<T>(
    input: Result<T, abi::Malformed>,
    reply: Reply<ReplyIoctl>,
    operation: impl FnOnce(T, Reply<ReplyIoctl>),
) {
    match input {
        Ok(input) => operation(input, reply),
        Err(abi::Malformed) => reply.error(Errno::INVAL),
    }
}

fn readable_file(state: &MountState, fh: u64) -> Result<FencingToken, Errno> {
    let handle = state.handles.get_live(fh)?;
    if handle.readable { Ok(handle.token.clone()) } else { Err(Errno::BADF) }
}

struct KeyReply {
    key: abi::FileKey,
    is_lazy: bool,
}

fn key(state: &MountState, fh: u64) -> Result<KeyReply, Errno> {
    let FencingToken { file, fences } = readable_file(state, fh)?;
    let key = state.control_files.key(file.inode(), fences);
    let is_lazy = state.open_files.model(file.inode())?.report(&file);
    Ok(KeyReply { key, is_lazy })
}

fn write_key(state: &MountState, fh: u64) -> Result<abi::FileKey, Errno> {
    let handle = state.handles.get_live(fh)?;
    if handle.writable { Ok(state.control_files.write_key(handle.inode)) } else { Err(Errno::BADF) }
}

pub(super) fn send_output(reply: Reply<ReplyIoctl>, output: Result<impl AsRef<[u8]>, Errno>) {
    match output {
        Ok(output) => reply.finish().ioctl(0, output.as_ref()),
        Err(errno) => reply.error(errno),
    }
}

fn info(state: &MountState) -> Result<abi::Info, Errno> {
    let services = state.incarnations.current()?;
    let counts = services.pager.counts();
    let memory = services.memory.status();
    let saturate = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    Ok(abi::Info {
        version: abi::VERSION,
        node: services.namespace.member().ok_or(Errno::IO)?,
        nodes: saturate(services.cluster.view().len()),
        attached: saturate(state.fast_path.process_count()),
        faults: counts.faults,
        faults_remote: counts.remote_faults,
        pages_received: counts.received,
        pages_sent: counts.sent,
        pages_revoked: counts.revoked,
        memory_used: memory.used_bytes() - memory.metadata_bytes,
        memory_budget: memory.budget_bytes,
    })
}

/// Keeps an unlinked file alive while a fast-path mapping outlives its descriptor.
#[derive(Debug)]
struct InodeRef {
    state: Weak<MountState>,
    inode: Inode,
    is_writable: bool,
}

impl Drop for InodeRef {
    fn drop(&mut self) {
        if let Some(state) = self.state.upgrade() {
            if self.is_writable {
                state.on_writer_gone(self.inode);
            }
            state.open_files.drop_ref(self.inode);
        }
    }
}

/// Issues a ticket with which the caller can map the file through the fast path.
fn attach(
    state: &Arc<MountState>,
    services: &Services,
    caller: Caller,
    fh: u64,
    handle: &Handle,
) -> Result<abi::Attach, Errno> {
    state.open_files.add_ref(handle.inode)?;
    let open = Arc::new(InodeRef {
        state: Arc::downgrade(state),
        inode: handle.inode,
        is_writable: handle.allows_writable_mapping(),
    });
    let address = services.namespace.address(handle.inode).map_err(namespace_errno)?;
    let attr = services.metadata.attr(handle.inode)?;
    if handle.allows_writable_mapping() && caller.may_attach {
        state.files.open_memfd(&handle.file).map_err(pager_errno)?;
    }
    // The kernel must not cache the attributes of a file on the fast path.
    state.page_cache.invalidate_attributes(fuser::INodeNo(handle.inode));
    state.fast_path.attach(AttachRequest {
        token: handle.token.clone(),
        handle: fh,
        address,
        size: attr.size,
        writable: handle.allows_writable_mapping(),
        is_trusted: caller.may_attach,
        uid: caller.uid,
        open,
    })
}

fn connect(state: &MountState, caller: Caller, input: &[u8], reply: Reply<ReplyIoctl>) {
    let Ok(socket) = abi::Connect::from_bytes(input) else { return reply.error(Errno::INVAL) };
    if !caller.may_attach {
        return reply.error(Errno::ACCESS);
    }
    let done = Box::new(move |result: Result<(), Errno>| reply.send(result.map(|()| 0)));
    state.fast_path.connect(ConnectRequest { socket, uid: caller.uid, thread: caller.thread, done });
}

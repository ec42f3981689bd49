//! The ioctls for messages. Validates their arguments and passes them to [`crate::sync::messages`].
//!
//! A subscription has the number of its handle of the control file.

use std::sync::Arc;

use fuser::{PollNotifier, ReplyIoctl};
use rustix::io::Errno;
use scifs_abi::messages::{self as abi, PAYLOAD_BYTES_MAX};

use super::ioctl::{Caller, Target};
use super::{control, lazy, locate};
use crate::fuse::reply::Reply;
use crate::fuse::state::MountState;
use crate::sync::messages::{Audience, Delivery, Messages, Payload, Place, Post, SubscriptionId};

pub(super) fn dispatch(
    state: &Arc<MountState>,
    caller: Caller,
    target: Target,
    command: u32,
    input: &[u8],
    reply: Reply<ReplyIoctl>,
) {
    match (command, target) {
        (abi::SUBSCRIBE, Target::Control(fh)) => subscribe(state, caller, fh, input, reply),
        (abi::RECEIVE, Target::Control(fh)) => receive(state, fh, true, reply),
        (abi::TRY_RECEIVE, Target::Control(fh)) => receive(state, fh, false, reply),
        (abi::PROMISE, Target::Control(fh)) => reply.send(promise(state, fh, input)),
        (abi::WITHDRAW, Target::Control(fh)) => match input.try_into() {
            Ok(number) => {
                state.promises.remove(fh, u32::from_ne_bytes(number));
                reply.send(Ok(0));
            }
            Err(_) => reply.error(Errno::INVAL),
        },
        (abi::SEND, _) => send(state, target, input, reply),
        (abi::LOCATE, _) => locate::locate(state, input, reply),
        _ => reply.error(Errno::NOTTY),
    }
}

fn service(state: &MountState) -> Result<Arc<Messages>, Errno> {
    state.incarnations.current()?.messages().cloned()
}

/// Checks that the caller may read the file, and that its mapping has not been fenced.
fn readable_place(state: &MountState, span: abi::Span) -> Result<Place, Errno> {
    if control::keyed_file(state, span.key)?.is_fenced() {
        return Err(Errno::IO);
    }
    if span.bytes == 0 || span.offset.checked_add(span.bytes).is_none() {
        return Err(Errno::INVAL);
    }
    Ok(Place { inode: span.key.inode, offset: span.offset, bytes: span.bytes })
}

fn writable_place(state: &MountState, destination: abi::Destination) -> Result<Place, Errno> {
    if destination.write_secret != state.control_files.write_key(destination.span.key.inode).secret {
        return Err(Errno::ACCESS);
    }
    readable_place(state, destination.span)
}

fn subscribe(state: &MountState, caller: Caller, fh: u64, input: &[u8], reply: Reply<ReplyIoctl>) {
    let Ok(span) = abi::Span::from_bytes(input) else { return reply.error(Errno::INVAL) };
    match (service(state), readable_place(state, span)) {
        (Ok(messages), Ok(place)) => {
            messages.subscribe(SubscriptionId(fh), caller.uid, place, reply.id(), |result| {
                reply.send(result.map(|_| 0));
            });
        }
        (Err(errno), _) | (_, Err(errno)) => reply.error(errno),
    }
}

fn receive(state: &MountState, fh: u64, should_wait: bool, reply: Reply<ReplyIoctl>) {
    match service(state) {
        Ok(messages) => messages.take(SubscriptionId(fh), should_wait, reply.id(), |result| match result {
            Ok(delivery) => send_delivery(&delivery, reply),
            Err(errno) => reply.error(errno),
        }),
        Err(errno) => reply.error(errno),
    }
}

fn send_delivery(delivery: &Delivery, reply: Reply<ReplyIoctl>) {
    let mut output =
        abi::Received { is_gap: 0, node: 0, offset: 0, bytes: 0, payload_bytes: 0, payload: [0; _] };
    match delivery {
        Delivery::Gap => output.is_gap = 1,
        Delivery::Message { sender, place, payload: Payload(payload) } => {
            output.node = sender.0;
            output.offset = place.offset;
            output.bytes = place.bytes;
            output.payload_bytes = payload.len() as u64;
            output.payload[..payload.len()].copy_from_slice(payload);
        }
    }
    let used = abi::Received::BYTES - PAYLOAD_BYTES_MAX + output.payload_bytes as usize;
    reply.finish().ioctl(0, &output.to_bytes()[..used]);
}

/// Returns whether a subscription is readable, or `None` if the handle is none, or no longer one.
pub(crate) fn poll(state: &MountState, fh: u64, notifier: Option<PollNotifier>) -> Option<bool> {
    let id = SubscriptionId(fh);
    let messages = service(state).ok().filter(|messages| messages.has_subscription(id))?;
    // This precedes the test, so that no message can arrive unnoticed between the two.
    if let Some(notifier) = notifier {
        messages.on_growth(id, || {
            if let Err(error) = notifier.notify() {
                tracing::debug!(%error, "failed to wake a subscriber");
            }
        });
    }
    Some(!messages.is_empty(id))
}

fn promise(state: &MountState, fh: u64, input: &[u8]) -> Result<u32, Errno> {
    let destination = abi::Destination::from_bytes(input).map_err(|_| Errno::INVAL)?;
    state.promises.add(fh, writable_place(state, destination)?)
}

fn decode_post(state: &MountState, outgoing: &abi::Outgoing) -> Result<Post, Errno> {
    let audience = match outgoing.is_for_one {
        0 => Audience::All,
        1 => Audience::One,
        _ => return Err(Errno::INVAL),
    };
    let payload = outgoing.payload.get(..outgoing.payload_bytes as usize).ok_or(Errno::MSGSIZE)?;
    let place = writable_place(state, outgoing.destination)?;
    Ok(Post { place, audience, payload: Some(Payload(payload.to_vec())) })
}

fn send(state: &Arc<MountState>, target: Target, input: &[u8], reply: Reply<ReplyIoctl>) {
    let Ok(outgoing) = abi::Outgoing::from_bytes(input) else { return reply.error(Errno::INVAL) };
    let promised = match target {
        Target::Control(fh) => state.promises.remove(fh, outgoing.promise),
        _ => None,
    };
    let id = reply.id();
    let shared = Arc::clone(state);
    let finish = move |result: Result<u32, Errno>| {
        // The transaction has committed, so its subscribers must learn of the failure too.
        if result.is_err() {
            send_gaps(&shared, promised);
        }
        reply.send(result);
    };
    match (service(state), decode_post(state, &outgoing)) {
        (Ok(messages), Ok(post)) => lazy::release_for(state, id, move |released| match released {
            Ok(()) => messages.send(post, Some(id), finish),
            Err(errno) => finish(Err(errno)),
        }),
        (Err(errno), _) | (_, Err(errno)) => finish(Err(errno)),
    }
}

/// Tells subscribers that a promised message may never come.
pub(super) fn send_gaps(state: &MountState, places: impl IntoIterator<Item = Place>) {
    // The end of this node's incarnation gives every subscription a gap anyway.
    let Ok(messages) = service(state) else { return };
    for place in places {
        messages.send(Post { place, audience: Audience::All, payload: None }, None, |_| ());
    }
}

/// Ends the subscription and the promises of a handle.
pub(super) fn release(state: &MountState, fh: u64) {
    send_gaps(state, state.promises.remove_all(fh));
    if let Ok(messages) = service(state) {
        messages.unsubscribe(SubscriptionId(fh));
    }
}

//! The message functions of `scifs.h`, and `scifs_where`.

#![allow(unsafe_code)]
// The safety contracts are in scifs.h.
#![allow(clippy::missing_safety_doc)]

use std::ffi::{c_int, c_void};
use std::os::fd::{AsFd, AsRawFd};
use std::ptr::{null_mut, with_exposed_provenance_mut};

use scifs_client::Error;
use scifs_client::messages::{self, Audience, Event, PAYLOAD_BYTES_MAX, Subscription};
use scifs_heap::Transaction;

use crate::arguments::timeout;
use crate::errors::ffi_call;
use crate::transactions::or_leave;

/// `struct scifs_message`.
#[repr(C)]
#[derive(Debug)]
pub struct Message {
    pub is_gap: c_int,
    pub node: c_int,
    pub address: *mut c_void,
    pub length: usize,
    pub size: usize,
    pub data: [u8; PAYLOAD_BYTES_MAX],
}

fn audience(to: c_int) -> Result<Audience, Error> {
    match to {
        0 => Ok(Audience::All),
        1 => Ok(Audience::One),
        _ => Err(Error::Argument { what: "the audience must be SCIFS_TO_ALL or SCIFS_TO_ONE" }),
    }
}

/// # Safety
/// `data` must be null or point to `size` bytes.
unsafe fn payload<'a>(data: *const u8, size: usize) -> Result<&'a [u8], Error> {
    match size {
        0 => Ok(&[]),
        _ if size > PAYLOAD_BYTES_MAX => Err(Error::MessageTooLong { bytes: size }),
        _ if data.is_null() => Err(Error::Argument { what: "the payload is a null pointer" }),
        // SAFETY: guaranteed by the caller.
        _ => Ok(unsafe { std::slice::from_raw_parts(data, size) }),
    }
}

fn require(subscription: Option<&Subscription>) -> Result<&Subscription, Error> {
    subscription.ok_or(Error::Argument { what: "the subscription is a null pointer" })
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_subscribe(address: *const c_void, length: usize) -> Option<Box<Subscription>> {
    ffi_call(None, || Ok(Some(Box::new(Subscription::new(address.addr(), length)?))))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_unsubscribe(subscription: Option<Box<Subscription>>) {
    scifs_client::sys::without_cancellation(|| drop(subscription));
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_subscription_fd(subscription: Option<&Subscription>) -> c_int {
    ffi_call(-1, || Ok(require(subscription)?.as_fd().as_raw_fd()))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_receive(
    subscription: Option<&Subscription>,
    to: *mut Message,
    timeout_ns: i64,
) -> c_int {
    ffi_call(-1, || {
        if to.is_null() {
            return Err(Error::Argument { what: "the message is a null pointer" });
        }
        let mut output =
            Message { is_gap: 0, node: 0, address: null_mut(), length: 0, size: 0, data: [0; _] };
        match require(subscription)?.receive(timeout(timeout_ns))? {
            Event::Gap => output.is_gap = 1,
            Event::Message(message) => {
                output.node = message.node as c_int;
                output.address = with_exposed_provenance_mut(message.address);
                output.length = message.length;
                output.size = message.payload.len();
                output.data[..output.size].copy_from_slice(&message.payload);
            }
        }
        // SAFETY: the C API requires a pointer to such a structure.
        unsafe { to.write(output) };
        Ok(0)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_send(
    address: *const c_void,
    length: usize,
    data: *const u8,
    size: usize,
    to: c_int,
) -> c_int {
    ffi_call(-1, || {
        // SAFETY: the C API requires a buffer of this size.
        let payload = unsafe { payload(data, size) }?;
        messages::send(address.addr(), length, payload, audience(to)?).map(|count| count as c_int)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn scifs_tx_send(
    tx: &Transaction<'_>,
    address: *const c_void,
    length: usize,
    data: *const u8,
    size: usize,
    to: c_int,
) {
    // SAFETY: the C API requires a buffer of this size.
    or_leave(match (unsafe { payload(data, size) }, audience(to)) {
        (Ok(payload), Ok(audience)) => tx.send(address.addr(), length, payload, audience),
        (Err(error), _) | (_, Err(error)) => Err(tx.fail(error.into())),
    });
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_where(address: *const c_void, length: usize) -> c_int {
    ffi_call(-1, || {
        let holders = messages::holders(address.addr(), length)?;
        holders.first().map(|holder| holder.node as c_int).ok_or(Error::NoHolder)
    })
}

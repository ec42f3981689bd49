//! Asynchronous events, with which a device reports what belongs to no work request.

use std::ffi::CStr;
use std::io;

use super::{Device, VerbsError, bindings};

#[derive(Clone, Debug)]
pub struct AsyncEvent {
    pub kind: AsyncEventKind,
    /// The description that libibverbs has for the event.
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AsyncEventKind {
    /// The state, the LID or one of the tables of a port may have changed.
    PortChanged {
        port: i32,
    },
    QueuePairFailed {
        queue_pair: u32,
    },
    /// The device has failed, or one of the queues that connections share.
    Fatal,
    /// An event of normal operation, such as the end of a queue pair's flush.
    Routine,
}

impl Device {
    /// Reads and acknowledges the next event, without blocking.
    pub fn next_event(&self) -> Result<Option<AsyncEvent>, VerbsError> {
        let verbs = self.library().verbs();
        let mut event = bindings::ibv_async_event::default();
        // SAFETY: the device is open and `event` is valid for writes.
        if unsafe { verbs.ibv_get_async_event(self.raw(), &mut event) } != 0 {
            let source = io::Error::last_os_error();
            return match source.kind() {
                io::ErrorKind::WouldBlock => Ok(None),
                _ => Err(VerbsError::Call { operation: "reading an asynchronous event", source }),
            };
        }
        let kind = match event.event_type {
            bindings::IBV_EVENT_PORT_ACTIVE
            | bindings::IBV_EVENT_PORT_ERR
            | bindings::IBV_EVENT_LID_CHANGE
            | bindings::IBV_EVENT_GID_CHANGE
            | bindings::IBV_EVENT_PKEY_CHANGE
            | bindings::IBV_EVENT_SM_CHANGE
            | bindings::IBV_EVENT_CLIENT_REREGISTER => {
                // SAFETY: the element of these events is a port number.
                AsyncEventKind::PortChanged { port: unsafe { event.element.port_num } }
            }
            bindings::IBV_EVENT_QP_FATAL
            | bindings::IBV_EVENT_QP_REQ_ERR
            | bindings::IBV_EVENT_QP_ACCESS_ERR => {
                // SAFETY: the element is a queue pair, whose destruction waits until the event is
                // acknowledged.
                AsyncEventKind::QueuePairFailed { queue_pair: unsafe { (*event.element.qp).qp_num } }
            }
            bindings::IBV_EVENT_DEVICE_FATAL | bindings::IBV_EVENT_CQ_ERR | bindings::IBV_EVENT_SRQ_ERR => {
                AsyncEventKind::Fatal
            }
            _ => AsyncEventKind::Routine,
        };
        // SAFETY: returns a static C string, even for unknown values.
        let name = unsafe { CStr::from_ptr(verbs.ibv_event_type_str(event.event_type)) };
        // SAFETY: the event was read above, and is acknowledged once.
        unsafe { verbs.ibv_ack_async_event(&mut event) };
        Ok(Some(AsyncEvent { kind, name: name.to_string_lossy().into_owned() }))
    }
}

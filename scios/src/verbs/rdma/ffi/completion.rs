//! Completion queues, work completions and completion channels.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::ptr::NonNull;
use std::sync::Arc;

use super::bindings::{self, IBV_WC_RECV, IBV_WC_SUCCESS, IBV_WC_WITH_IMM, IBV_WC_WR_FLUSH_ERR};
use super::protection::unsupported;
use super::{Device, VerbsError};

/// Maximum completions returned by one `ibv_poll_cq` call.
const POLL_BATCH: usize = 32;

/// A completion channel. Its descriptor becomes readable when an armed completion queue gets an entry.
#[derive(Debug)]
pub struct Channel {
    channel: NonNull<bindings::ibv_comp_channel>,
    device: Arc<Device>,
}

// SAFETY: libibverbs is thread-safe.
unsafe impl Send for Channel {}
// SAFETY: as above.
unsafe impl Sync for Channel {}

impl Channel {
    pub fn new(device: &Arc<Device>) -> Result<Arc<Self>, VerbsError> {
        const OPERATION: &str = "creating a completion channel";
        // SAFETY: the device is open.
        let channel = unsafe { device.library().verbs().ibv_create_comp_channel(device.raw()) };
        let channel = NonNull::new(channel).ok_or_else(|| VerbsError::last(OPERATION))?;
        let this = Self { channel, device: Arc::clone(device) };
        let call_error =
            |errno: rustix::io::Errno| VerbsError::Call { operation: OPERATION, source: errno.into() };
        let flags = rustix::fs::fcntl_getfl(&this).map_err(call_error)?;
        rustix::fs::fcntl_setfl(&this, flags | rustix::fs::OFlags::NONBLOCK).map_err(call_error)?;
        Ok(Arc::new(this))
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the descriptor stays open for the lifetime of the channel.
        unsafe { BorrowedFd::borrow_raw((*self.channel.as_ptr()).fd) }
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        // SAFETY: completion queues hold a reference to their channel, so none remain.
        let ret = unsafe { self.device.library().verbs().ibv_destroy_comp_channel(self.channel.as_ptr()) };
        if let Err(error) = VerbsError::check("destroying a completion channel", ret) {
            tracing::error!(%error);
        }
    }
}

/// A work completion (`ibv_wc`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Completion {
    /// The work request's ID.
    pub id: u64,
    /// Local queue pair number.
    pub queue_pair: u32,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done(CompletionKind),
    /// The request was flushed because the queue pair is in the error state.
    Flushed,
    /// Any other failure, as `enum ibv_wc_status`.
    Failed(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompletionKind {
    Sent,
    Received { bytes: usize, imm: u32 },
}

#[derive(Debug)]
pub struct CompletionQueue {
    cq: NonNull<bindings::ibv_cq>,
    vector: i32,
    channel: Arc<Channel>,
}

// SAFETY: libibverbs is thread-safe.
unsafe impl Send for CompletionQueue {}
// SAFETY: as above.
unsafe impl Sync for CompletionQueue {}

impl CompletionQueue {
    pub fn new(channel: &Arc<Channel>, entries: u32) -> Result<Arc<Self>, VerbsError> {
        Self::on_vector(channel, entries, 0)
    }

    /// Creates a queue on a completion vector, which wraps around if the device has fewer.
    pub fn on_vector(channel: &Arc<Channel>, entries: u32, vector: u32) -> Result<Arc<Self>, VerbsError> {
        let device = &channel.device;
        let vector = (vector % device.completion_vectors()).cast_signed();
        let entries = i32::try_from(entries).unwrap_or(i32::MAX);
        let verbs = device.library().verbs();
        // SAFETY: the device and channel are valid, and the returned queue keeps them alive.
        let cq = unsafe {
            verbs.ibv_create_cq(device.raw(), entries, std::ptr::null_mut(), channel.channel.as_ptr(), vector)
        };
        let cq = NonNull::new(cq).ok_or_else(|| VerbsError::last("creating a completion queue"))?;
        Ok(Arc::new(Self { cq, vector, channel: Arc::clone(channel) }))
    }

    pub(super) fn raw(&self) -> *mut bindings::ibv_cq {
        self.cq.as_ptr()
    }

    pub fn vector(&self) -> i32 {
        self.vector
    }

    pub fn channel(&self) -> &Channel {
        &self.channel
    }

    pub fn status_name(&self, status: u32) -> &str {
        self.channel.device.library().status_name(status)
    }

    /// Passes up to [`POLL_BATCH`] completions to `each`, in order, and returns their number.
    pub fn poll(&self, mut each: impl FnMut(Completion)) -> Result<usize, VerbsError> {
        const OPERATION: &str = "polling a completion queue";
        let poll = self.channel.device.ops().poll_cq.ok_or_else(|| unsupported(OPERATION))?;
        let mut entries = [const { std::mem::MaybeUninit::<bindings::ibv_wc>::uninit() }; POLL_BATCH];
        // SAFETY: the array has space for POLL_BATCH entries.
        let count = unsafe { poll(self.raw(), POLL_BATCH as i32, entries.as_mut_ptr().cast()) };
        let count = usize::try_from(count).map_err(|_| VerbsError::Call {
            operation: OPERATION,
            source: io::Error::from_raw_os_error(-count),
        })?;
        for entry in entries.iter().take(count) {
            // SAFETY: the provider initialized the first `count` entries.
            each(Completion::from_raw(unsafe { entry.assume_init_ref() }));
        }
        Ok(count)
    }

    /// Requests a channel event for the next completion. Completions that are already queued do not trigger
    /// one, so the caller must poll again before sleeping.
    pub fn arm(&self) -> Result<(), VerbsError> {
        self.arm_for(0)
    }

    /// Requests a channel event for solicited receives and errors only. soft-RoCE does not raise it for send
    /// errors.
    pub fn arm_solicited(&self) -> Result<(), VerbsError> {
        self.arm_for(1)
    }

    fn arm_for(&self, solicited_only: i32) -> Result<(), VerbsError> {
        const OPERATION: &str = "arming a completion queue";
        let arm = self.channel.device.ops().req_notify_cq.ok_or_else(|| unsupported(OPERATION))?;
        // SAFETY: the queue is alive.
        VerbsError::check(OPERATION, unsafe { arm(self.raw(), solicited_only) })
    }

    /// Reads and acknowledges all pending channel events.
    pub fn drain_events(&self) {
        let verbs = self.channel.device.library().verbs();
        let mut cq = std::ptr::null_mut();
        let mut context = std::ptr::null_mut();
        // SAFETY: both out-pointers are valid, and the channel is non-blocking.
        while unsafe { verbs.ibv_get_cq_event(self.channel.channel.as_ptr(), &mut cq, &mut context) } == 0 {
            // SAFETY: `cq` is this queue, the only one on the channel. An unacknowledged event would block
            // `ibv_destroy_cq`.
            unsafe { verbs.ibv_ack_cq_events(cq, 1) };
        }
    }
}

impl Drop for CompletionQueue {
    fn drop(&mut self) {
        // SAFETY: queue pairs hold a reference to their completion queue, so none remain.
        let ret = unsafe { self.channel.device.library().verbs().ibv_destroy_cq(self.raw()) };
        if let Err(error) = VerbsError::check("destroying a completion queue", ret) {
            tracing::error!(%error);
        }
    }
}

impl Completion {
    /// Returns true if this completion implies its predecessor `earlier`, which is the case when both are
    /// successful send completions on the same queue pair.
    pub fn implies(&self, earlier: &Self) -> bool {
        let sent = Outcome::Done(CompletionKind::Sent);
        self.outcome == sent && earlier.outcome == sent && self.queue_pair == earlier.queue_pair
    }

    fn from_raw(wc: &bindings::ibv_wc) -> Self {
        let bytes = wc.byte_len as usize;
        // SciFS always sends immediate data. If it is missing, treat it as 0.
        let imm = match wc.wc_flags & IBV_WC_WITH_IMM {
            0 => 0,
            // SAFETY: IBV_WC_WITH_IMM indicates that `imm_data` is the active union member.
            _ => u32::from_be(unsafe { wc.__bindgen_anon_1.imm_data }),
        };
        let outcome = match (wc.status, wc.opcode) {
            (IBV_WC_SUCCESS, IBV_WC_RECV) => Outcome::Done(CompletionKind::Received { bytes, imm }),
            (IBV_WC_SUCCESS, _) => Outcome::Done(CompletionKind::Sent),
            (IBV_WC_WR_FLUSH_ERR, _) => Outcome::Flushed,
            (status, _) => Outcome::Failed(status),
        };
        Self { id: wc.wr_id, queue_pair: wc.qp_num, outcome }
    }
}

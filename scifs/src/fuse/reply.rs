//! Wraps the reply types of `fuser` to measure request latency and to send a `Result` uniformly.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use fuser::{
    FileAttr, FileHandle, FopenFlags, Generation, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite,
    ReplyXattr,
};
use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use rustix::io::Errno;
use scios::Nanos;
use scios::metrics::{Histogram, Registry};
use smallvec::SmallVec;

use super::inodes::Request;
use super::transfers::Permit;
use crate::pager::FencingToken;

/// The kernel never caches names, and caches attributes only from a GETATTR. See `cache/PROTOCOL.md`.
const TTL: Duration = Duration::ZERO;

/// Inode numbers are never reused.
pub(super) const GENERATION: Generation = Generation(0);

/// The page cache backs only mappings, and opening a file again must not flush it.
const OPEN_FLAGS: FopenFlags = FopenFlags::FOPEN_DIRECT_IO
    .union(FopenFlags::FOPEN_KEEP_CACHE)
    .union(FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES);

/// Latency histograms by request kind, each registered on first use.
pub(super) struct RequestMetrics {
    registry: Arc<Registry>,
    by_kind: RwLock<FxHashMap<&'static str, Histogram>>,
}

impl RequestMetrics {
    pub(super) fn new(registry: &Arc<Registry>) -> Self {
        Self { registry: Arc::clone(registry), by_kind: RwLock::default() }
    }

    /// Starts timing a request.
    pub(super) fn track<R>(&self, kind: &'static str, request: Request, raw: R) -> Reply<R> {
        Reply {
            request,
            timer: Timer { histogram: self.histogram(kind), started: Nanos::monotonic(), replied: false },
            raw,
            token: None,
            permit: None,
            counted: SmallVec::new(),
            listeners: Listeners::default(),
        }
    }

    fn histogram(&self, kind: &'static str) -> Histogram {
        if let Some(histogram) = self.by_kind.read().get(kind) {
            return histogram.clone();
        }
        let help = "Time from receiving a FUSE request to sending its reply.";
        let register = || self.registry.histogram("scifs_fuse_request_ns", help, &[("kind", kind)]);
        self.by_kind.write().entry(kind).or_insert_with(register).clone()
    }
}

/// Records the latency of a request when dropped.
struct Timer {
    histogram: Histogram,
    started: Nanos,
    replied: bool,
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.histogram.record_duration(Nanos::monotonic().since(self.started));
        if !self.replied {
            tracing::error!("FUSE request dropped without a reply; failing it with EIO");
        }
    }
}

/// Counts unanswered requests, such as those of an open file.
#[derive(Default)]
pub(crate) struct RequestCount(Arc<AtomicUsize>);

impl RequestCount {
    pub(super) fn is_zero(&self) -> bool {
        self.0.load(Ordering::SeqCst) == 0
    }
}

struct CountedRequest(Arc<AtomicUsize>);

impl Drop for CountedRequest {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Calls its listeners when it is dropped.
#[derive(Default)]
struct Listeners(Vec<Box<dyn FnOnce() + Send>>);

impl Drop for Listeners {
    fn drop(&mut self) {
        for listener in self.0.drain(..) {
            listener();
        }
    }
}

/// The pending reply to a request. Any thread may send it; dropping it sends EIO.
pub(super) struct Reply<R> {
    request: Request,
    timer: Timer,
    raw: R,
    token: Option<FencingToken>,
    permit: Option<Permit>,
    counted: SmallVec<CountedRequest, 2>,
    listeners: Listeners,
}

impl<R> Reply<R> {
    /// Returns the kernel's request ID, which FUSE_INTERRUPT refers to.
    pub(super) fn id(&self) -> u64 {
        self.request.id
    }

    pub(super) fn request(&self) -> Request {
        self.request
    }

    pub(super) fn started(&self) -> Nanos {
        self.timer.started
    }

    /// Makes `send` and `data` fail with EIO if `token` is fenced by then.
    pub(super) fn guard(self, token: FencingToken) -> Self {
        Self { token: Some(token), ..self }
    }

    /// Keeps a transfer from delaying others while it waits for a recall or a lock.
    pub(super) fn step_aside(&mut self) {
        if let Some(permit) = &mut self.permit {
            permit.step_aside();
        }
    }

    /// Keeps the permit of a transfer until the reply is sent.
    pub(super) fn holding(mut self, permit: Permit) -> Self {
        self.permit = Some(permit);
        self
    }

    /// Calls `listener` just before the kernel gets the reply.
    pub(super) fn before_sending(mut self, listener: impl FnOnce() + Send + 'static) -> Self {
        self.listeners.0.push(Box::new(listener));
        self
    }

    /// Includes the request in `count` until it is answered.
    pub(super) fn counted(mut self, count: &RequestCount) -> Self {
        count.0.fetch_add(1, Ordering::SeqCst);
        self.counted.push(CountedRequest(Arc::clone(&count.0)));
        self
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.token.as_ref().is_some_and(FencingToken::is_fenced)
    }

    /// Returns a test like [`Self::is_fenced`] that does not borrow the reply.
    pub(super) fn fence_test(&self) -> impl FnOnce() -> bool + use<R> {
        let token = self.token.clone();
        move || token.is_some_and(|token| token.is_fenced())
    }

    pub(super) fn raw_mut(&mut self) -> &mut R {
        &mut self.raw
    }

    /// Stops the timer and returns the `fuser` reply to send. Recording comes first so that the metrics
    /// include a system call as soon as it has returned.
    pub(super) fn finish(mut self) -> R {
        self.timer.replied = true;
        drop(self.listeners);
        self.raw
    }

    pub(super) fn error(self, errno: Errno)
    where
        R: SendError,
    {
        self.finish().send_error(fuser::Errno::from_i32(errno.raw_os_error()));
    }

    pub(super) fn send(self, result: Result<R::Value, Errno>)
    where
        R: SendValue,
    {
        match result {
            _ if self.is_fenced() => self.error(Errno::IO),
            Ok(value) => self.finish().send_value(value),
            Err(errno) => self.error(errno),
        }
    }
}

impl Reply<ReplyData> {
    pub(super) fn data(self, data: &[u8]) {
        if self.is_fenced() { self.error(Errno::IO) } else { self.finish().data(data) }
    }
}

/// The `error` method that all `fuser` replies have, but not through a common trait.
pub(super) trait SendError: Send + 'static {
    fn send_error(self, errno: fuser::Errno);
}

macro_rules! impl_send_error {
    ($($reply:ty),*) => {$(
        impl SendError for $reply {
            fn send_error(self, errno: fuser::Errno) {
                self.error(errno);
            }
        }
    )*};
}

impl_send_error!(ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl);
impl_send_error!(ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr);

/// A `fuser` reply that can be sent from the return value of an operation.
pub(super) trait SendValue: SendError {
    type Value;

    fn send_value(self, value: Self::Value);
}

macro_rules! impl_send_value {
    ($reply:ty, $value:ty, $send:expr) => {
        impl SendValue for $reply {
            type Value = $value;

            fn send_value(self, value: $value) {
                let send: fn(Self, $value) = $send;
                send(self, value);
            }
        }
    };
}

impl_send_value!(ReplyEmpty, (), |reply, ()| reply.ok());
impl_send_value!(ReplyDirectory, (), |reply, ()| reply.ok());
impl_send_value!(ReplyData, Vec<u8>, |reply, data| reply.data(&data));
impl_send_value!(ReplyWrite, usize, |reply, bytes| reply.written(bytes as u32));
impl_send_value!(ReplyLseek, u64, |reply, offset| reply.offset(offset));
impl_send_value!(ReplyIoctl, u32, |reply, result| reply.ioctl(result.try_into().unwrap_or(i32::MAX), &[]));
impl_send_value!(ReplyAttr, FileAttr, |reply, attr| reply.attr(&TTL, &attr));
impl_send_value!(ReplyEntry, FileAttr, |reply, attr| reply.entry(&TTL, &attr, GENERATION));
impl_send_value!(ReplyOpen, FileHandle, |reply, fh| reply.opened(fh, OPEN_FLAGS));
impl_send_value!(ReplyCreate, (FileAttr, FileHandle), |reply, (attr, fh)| {
    reply.created(&TTL, &attr, GENERATION, fh, OPEN_FLAGS);
});

impl SendValue for ReplyXattr {
    /// The value and the size of the caller's buffer. A size of 0 requests only the length.
    type Value = (Vec<u8>, u32);

    fn send_value(self, (value, capacity): Self::Value) {
        match u32::try_from(value.len()) {
            Err(_) => self.error(fuser::Errno::E2BIG),
            Ok(length) if capacity == 0 => self.size(length),
            Ok(length) if length > capacity => self.error(fuser::Errno::ERANGE),
            Ok(_) => self.data(&value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_and_dropped_requests_are_counted_by_kind() {
        let registry = Registry::new();
        let metrics = RequestMetrics::new(&registry);
        metrics.track("read", Request { thread: 1, id: 2 }, ()).finish();
        metrics.track("read", Request { thread: 1, id: 4 }, ()).finish();
        drop(metrics.track("open", Request { thread: 1, id: 6 }, ()));
        let _pending = metrics.track("write", Request { thread: 1, id: 8 }, ());
        let count = |kind| registry.histogram("scifs_fuse_request_ns", "", &[("kind", kind)]).summary().count;
        assert_eq!((count("read"), count("open"), count("write")), (2, 1, 0));
    }
}

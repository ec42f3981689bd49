//! The identity of a request, by which the daemon proves that the kernel has applied a reply.

/// A request of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The TID of the caller, or 0 if it is outside the daemon's PID namespace.
    pub thread: u32,
    /// Rises with each request of the mount.
    pub id: u64,
}

impl Request {
    /// Returns whether this request proves that the kernel has applied the reply to another.
    pub(super) fn follows(self, earlier: Self) -> bool {
        self.thread != 0 && self.thread == earlier.thread && self.id > earlier.id
    }
}

//! A pool of buffers for large reads, which avoids mapping, zeroing and unmapping memory for each read.

use scios::sync::Mutex;

use crate::pager::limits::{BUFFER_BYTES, POOLED_BUFFERS_MAX};

#[derive(Debug, Default)]
pub(super) struct BufferPool(Mutex<Vec<Vec<u8>>>);

impl BufferPool {
    /// Returns a buffer that may contain stale data. The caller must overwrite all of it.
    pub(super) fn take(&self, bytes: usize) -> Vec<u8> {
        let pooled = if BUFFER_BYTES.contains(&bytes) { self.0.lock().pop() } else { None };
        let mut buffer = pooled.unwrap_or_default();
        buffer.resize(bytes, 0);
        buffer
    }

    pub(super) fn recycle(&self, buffer: Vec<u8>) {
        let mut pooled = self.0.lock();
        if BUFFER_BYTES.contains(&buffer.len()) && pooled.len() < POOLED_BUFFERS_MAX {
            pooled.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_have_the_requested_length_and_the_pool_is_bounded() {
        let buffers = BufferPool::default();
        for _ in 0..2 * POOLED_BUFFERS_MAX {
            buffers.recycle(vec![7; *BUFFER_BYTES.start()]);
        }
        assert_eq!(buffers.0.lock().len(), POOLED_BUFFERS_MAX);
        assert_eq!(buffers.take(5), [0; 5]);
        assert_eq!(buffers.take(*BUFFER_BYTES.end()).len(), *BUFFER_BYTES.end());
        assert_eq!(buffers.0.lock().len(), POOLED_BUFFERS_MAX - 1);
    }
}

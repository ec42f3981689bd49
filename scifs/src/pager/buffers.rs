//! Buffers of long reads that were answered, for the next ones: new ones would be zeroed, and their memory be asked of the kernel and
//! given back, each time.

use parking_lot::Mutex;

use super::limits::{BUFFER_BYTES, BUFFERS_KEPT};

#[derive(Debug, Default)]
pub(super) struct Buffers(Mutex<Vec<Vec<u8>>>);

impl Buffers {
    /// There is anything in it: only for who overwrites all of it.
    pub(super) fn take(&self, bytes: usize) -> Vec<u8> {
        let kept = if BUFFER_BYTES.contains(&bytes) { self.0.lock().pop() } else { None };
        let mut buffer = kept.unwrap_or_default();
        buffer.resize(bytes, 0);
        buffer
    }

    pub(super) fn give_back(&self, buffer: Vec<u8>) {
        let mut kept = self.0.lock();
        if BUFFER_BYTES.contains(&buffer.len()) && kept.len() < BUFFERS_KEPT {
            kept.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_has_the_length_that_was_asked_for_and_only_a_few_are_kept() {
        let buffers = Buffers::default();
        (0..2 * BUFFERS_KEPT).for_each(|_| buffers.give_back(vec![7; *BUFFER_BYTES.start()]));
        assert_eq!(buffers.0.lock().len(), BUFFERS_KEPT);
        assert_eq!(buffers.take(5), [0; 5]);
        assert_eq!(buffers.take(*BUFFER_BYTES.end()).len(), *BUFFER_BYTES.end());
        assert_eq!(buffers.0.lock().len(), BUFFERS_KEPT - 1);
    }
}

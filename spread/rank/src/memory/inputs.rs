//! The bytes that travel with a system call of a process that is away.
//!
//! The worker rehearses the call and records what that reads. Rank 0 then finds its reads among these *inputs*.
//! They affect only speed: anything that they lack is fetched with another round trip.

use std::cell::RefCell;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// A rehearsal ends here. The kernel may take only the start of a large write.
const INPUT_BYTES_MAX: usize = (1 << 20) + (64 << 10);

/// Pieces of the program's memory by their addresses. A later one is newer.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inputs {
    pieces: Vec<(usize, ByteBuf)>,
    bytes: usize,
}

thread_local! {
    /// What a rehearsal in a worker has read so far.
    static RECORDING: RefCell<Option<Inputs>> = const { RefCell::new(None) };
    /// The inputs of the call that a thread of rank 0 is making.
    static CURRENT: RefCell<Inputs> = const { RefCell::new(Inputs { pieces: Vec::new(), bytes: 0 }) };
}

impl Inputs {
    /// Returns what `rehearsal` reads of the program's memory.
    pub(crate) fn record(rehearsal: impl FnOnce()) -> Self {
        RECORDING.set(Some(Self::default()));
        rehearsal();
        RECORDING.take().unwrap_or_default()
    }

    /// Lets the calling thread use these until it installs others.
    pub(crate) fn install(self) {
        CURRENT.set(self);
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        self.bytes.saturating_add(bytes) <= INPUT_BYTES_MAX
    }

    fn add(&mut self, address: usize, bytes: &[u8]) {
        self.bytes += bytes.len();
        self.pieces.push((address, ByteBuf::from(bytes)));
    }

    /// Returns the newest piece that has any of these bytes, if it has them all.
    fn find(&self, address: usize, bytes: usize) -> Option<&[u8]> {
        let overlaps = |(start, piece): &&(usize, ByteBuf)| {
            *start < address.saturating_add(bytes) && address < start + piece.len()
        };
        let (start, piece) = self.pieces.iter().rfind(overlaps)?;
        piece.get(address.checked_sub(*start)?..)?.get(..bytes)
    }
}

/// Performs a read of local memory, and records it if this is a rehearsal.
pub(super) fn observe(address: usize, bytes: &mut [u8], read: impl FnOnce(&mut [u8]) -> usize) -> usize {
    RECORDING.with_borrow_mut(|recording| {
        let Some(inputs) = recording else { return read(bytes) };
        if !inputs.has_room_for(bytes.len()) {
            return 0;
        }
        let count = read(bytes);
        if inputs.find(address, count).is_none() {
            inputs.add(address, &bytes[..count]);
        }
        count
    })
}

/// Returns whether the inputs have had the bytes.
pub(super) fn read(address: usize, bytes: &mut [u8]) -> bool {
    CURRENT.with_borrow(|inputs| {
        inputs.find(address, bytes.len()).map(|found| bytes.copy_from_slice(found)).is_some()
    })
}

/// Lets later reads of this call see what it has written.
pub(super) fn note_write(address: usize, bytes: &[u8]) {
    /// No call reads a larger result again.
    const KEPT_BYTES_MAX: usize = 256;
    CURRENT.with_borrow_mut(|inputs| {
        if bytes.len() <= KEPT_BYTES_MAX && inputs.has_room_for(bytes.len()) {
            inputs.add(address, bytes);
        } else {
            *inputs = Inputs::default();
        }
    });
}

/// Forgets the inputs after a write that [`note_write`] cannot describe.
pub(super) fn forget() {
    CURRENT.with_borrow_mut(|inputs| {
        inputs.pieces.clear();
        inputs.bytes = 0;
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_never_finds_bytes_that_a_later_write_has_replaced() {
        let mut inputs = Inputs::default();
        inputs.add(100, &[1; 16]);
        inputs.add(104, &[2; 4]);
        assert_eq!(inputs.find(100, 4), Some(&[1; 4][..]));
        assert_eq!(inputs.find(105, 2), Some(&[2; 2][..]));
        assert_eq!(inputs.find(100, 16), None);
        assert_eq!(inputs.find(106, 4), None);
        assert_eq!(inputs.find(114, 4), None);
    }
}

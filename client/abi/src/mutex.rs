//! The owner field of a mutex in shared memory. The daemon decodes it from the word that a sleeping thread
//! saw, to show who holds the mutex. `client/PRIMITIVES.md` describes the algorithm.
//!
//! | Bits | Contents |
//! |---|---|
//! | 0 and 63 | Flags for the two wait queues |
//! | 1 to 22 | The owner's TID; Linux thread IDs are positive and below 2^22 |
//! | 23 to 62 | The number of the [`Claim`](crate::Claim) that identifies the owner's process |

pub const PROCESS_SHIFT: u32 = 23;
pub const PROCESS_BITS: u32 = 40;
pub const THREAD_MASK: u64 = (1 << PROCESS_SHIFT) - 2;

/// Returns the claim number of the process that owns a mutex whose word has this value.
pub fn owner(word: u64) -> Option<u64> {
    let process = (word >> PROCESS_SHIFT) & ((1 << PROCESS_BITS) - 1);
    // A reserved mutex names a process but no thread, and an abandoned one a thread but no process.
    if process == 0 || word & THREAD_MASK == 0 { None } else { Some(process) }
}

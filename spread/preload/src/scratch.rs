//! Zeroed memory that the compiler wants for a construct, such as the partial sums of a scan.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

pub(crate) type Scratch = Arc<[AtomicU64]>;

pub(crate) fn new(bytes: usize) -> Scratch {
    (0..bytes.div_ceil(size_of::<u64>())).map(|_| AtomicU64::new(0)).collect()
}

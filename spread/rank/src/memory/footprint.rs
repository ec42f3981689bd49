//! How much memory a process has touched, from getrusage(2).

use std::mem::offset_of;

use scifs_spread_abi::PAGE_BYTES;

use crate::cpu::Call;

pub(crate) struct Footprint {
    /// The faults that did not wait, and those that did.
    pub(crate) faults: usize,
    major_faults: usize,
    /// This is always that of the whole process.
    pub(crate) peak_pages: usize,
}

impl Footprint {
    pub(crate) fn of_this_process() -> Self {
        Self::of(libc::RUSAGE_SELF)
    }

    /// This is cheaper in a process with many threads.
    pub(crate) fn of_this_thread() -> Self {
        Self::of(libc::RUSAGE_THREAD)
    }

    pub(crate) fn all_faults(&self) -> usize {
        self.faults + self.major_faults
    }

    fn of(subject: i32) -> Self {
        let mut usage = [0_usize; size_of::<libc::rusage>() / size_of::<usize>()];
        // It cannot fail with these arguments.
        let _ = Call::new(libc::SYS_getrusage, &[subject as usize, usage.as_mut_ptr() as usize]).make();
        let field = |offset: usize| usage[offset / size_of::<usize>()];
        let peak_kibibytes = field(offset_of!(libc::rusage, ru_maxrss));
        Self {
            faults: field(offset_of!(libc::rusage, ru_minflt)),
            major_faults: field(offset_of!(libc::rusage, ru_majflt)),
            peak_pages: (peak_kibibytes << 10) / PAGE_BYTES,
        }
    }
}

//! Explicit tasks. Each runs at once, in the thread that creates it.

use std::sync::Once;

use crate::loops::Bounds;
use crate::parallel::Outlined;
use crate::{frame, sys};

// The flags of a task.
const FINAL: u32 = 1 << 1;
const UPWARD: u32 = 1 << 8;
const GRAIN_SIZE: u32 = 1 << 9;
const STRICT: u32 = 1 << 14;

/// Constructs the variables of a task at the first address, from those at the second.
type Constructor = Option<extern "C" fn(usize, usize)>;

struct Template {
    function: Outlined,
    variables: usize,
    constructor: Constructor,
    bytes: usize,
    alignment: usize,
    flags: u32,
}

struct Variables {
    address: usize,
    _memory: Vec<u8>,
}

impl Template {
    fn copy_variables(&self) -> Variables {
        let mut memory = Vec::<u8>::with_capacity(self.bytes + self.alignment);
        let address = (memory.as_mut_ptr() as usize).next_multiple_of(self.alignment);
        match self.constructor {
            Some(construct) => construct(address, self.variables),
            // SAFETY: both the compiler's variables and the new memory have this size.
            None => unsafe { (address as *mut u8).copy_from(self.variables as *const u8, self.bytes) },
        }
        Variables { address, _memory: memory }
    }

    fn run(&self, variables: usize) {
        static WARNING: Once = Once::new();
        frame::with(|frame| {
            if frame.member.is_some() {
                WARNING.call_once(|| {
                    sys::warn("each task runs in the thread that creates it, so tasks add no speed")
                });
            }
            frame.run_task(self.flags & FINAL != 0, || (self.function)(variables));
        });
    }

    /// `amount` is the number of tasks or their grain size, or zero if the program gives neither.
    fn run_loop(&self, bounds: Bounds, amount: u64) {
        let amount = amount.max(1);
        let is_strict = self.flags & (GRAIN_SIZE | STRICT) == GRAIN_SIZE | STRICT;
        let count = if is_strict {
            bounds.iterations.div_ceil(amount)
        } else if self.flags & GRAIN_SIZE != 0 {
            (bounds.iterations / amount).max(1)
        } else {
            amount
        };
        let count = count.min(bounds.iterations);
        for index in 0..count {
            let part = if is_strict { bounds.chunk(index, amount) } else { bounds.part(index, count) };
            let variables = self.copy_variables();
            // SAFETY: the variables of a task loop begin with the bounds of the task.
            unsafe {
                (variables.address as *mut [u64; 2]).write([bounds.value(part.start), bounds.value(part.end)])
            };
            self.run(variables.address);
        }
    }
}

export! {
    fn GOMP_task(
        function: Outlined, variables: usize, constructor: Constructor, bytes: usize, alignment: usize,
        _may_defer: bool, flags: u32
    ) {
        let template = Template { function, variables, constructor, bytes, alignment, flags };
        if constructor.is_none() {
            return template.run(variables);
        }
        let copy = template.copy_variables();
        template.run(copy.address);
    }

    fn GOMP_taskloop(
        function: Outlined, variables: usize, constructor: Constructor, bytes: usize, alignment: usize,
        flags: u32, amount: u64, _priority: i32, start: i64, end: i64, step: i64
    ) {
        let template = Template { function, variables, constructor, bytes, alignment, flags };
        template.run_loop(Bounds::signed(start, end, step), amount);
    }

    fn GOMP_taskloop_ull(
        function: Outlined, variables: usize, constructor: Constructor, bytes: usize, alignment: usize,
        flags: u32, amount: u64, _priority: i32, start: u64, end: u64, step: u64
    ) {
        let template = Template { function, variables, constructor, bytes, alignment, flags };
        template.run_loop(Bounds::unsigned(flags & UPWARD != 0, start, end, step), amount);
    }

    // There is never an unfinished task to wait for.
    fn GOMP_taskwait | GOMP_taskwait_depend | GOMP_taskwait_depend_nowait() {}
    fn GOMP_taskyield | GOMP_taskgroup_start | GOMP_taskgroup_end() {}
}

//! Explicit tasks. Priorities and `untied` are hints, which the library ignores.

use std::slice;

use crate::deferred::{Access, Dependence, Outlined, Variables};
use crate::loops::Bounds;
use crate::reductions::Clauses;
use crate::tasks::{Fulfillment, Request};
use crate::{frame, parallel, scratch, sys};

// The flags of a task.
const FINAL: u32 = 1 << 1;
const DEPEND: u32 = 1 << 3;
const UPWARD: u32 = 1 << 8;
const GRAIN_SIZE: u32 = 1 << 9;
const IF: u32 = 1 << 10;
const NO_GROUP: u32 = 1 << 11;
const REDUCTION: u32 = 1 << 12;
const DETACH: u32 = 1 << 13;
const STRICT: u32 = 1 << 14;

/// Constructs the variables of a task at the first address, from those at the second.
type Constructor = Option<extern "C" fn(usize, usize)>;

/// An `omp_event_handle_t`.
type Handle = *mut Fulfillment;

/// An `omp_depend_t`.
#[repr(C)]
struct DependObject {
    address: usize,
    kind: usize,
}

impl DependObject {
    fn dependence(&self) -> Dependence {
        let access = match self.kind {
            1 => Access::In,
            2..=4 => Access::Out,
            5 => Access::InOutSet,
            _ => sys::fail("a depend clause names an omp_depend_t that is not initialized"),
        };
        Dependence { address: self.address, access }
    }
}

/// The compiler's array for the `depend` clauses of a construct. It has some counts, and then the addresses in the
/// order `out`, `mutexinoutset`, `in` and `depobj`.
#[derive(Clone, Copy)]
#[repr(transparent)]
struct DependArray(*const usize);

impl DependArray {
    fn dependences(self) -> Vec<Dependence> {
        // SAFETY: the array has at least two words, and its counts tell how many more.
        let words = |start, count| unsafe { slice::from_raw_parts(self.0.add(start), count) };
        let (addresses, outs, ins) = match *words(0, 2) {
            // An iterator may be empty.
            [0, 0] => return Vec::new(),
            [0, total] => {
                let counts = words(2, 3);
                (words(5, total), counts[0] + counts[1], counts[2])
            }
            [total, outs] => (words(2, total), outs, total - outs),
            _ => unreachable!(),
        };
        let dependence = |(index, &address): (usize, &usize)| match index {
            _ if index < outs => Dependence { address, access: Access::Out },
            _ if index < outs + ins => Dependence { address, access: Access::In },
            // SAFETY: the remaining addresses are those of such objects.
            _ => unsafe { &*(address as *const DependObject) }.dependence(),
        };
        addresses.iter().enumerate().map(dependence).collect()
    }
}

/// The start of the variables of a task loop.
#[repr(C)]
struct LoopHeader {
    bounds: [u64; 2],
    /// This exists only with the flag [`REDUCTION`].
    reductions: Clauses,
}

struct Template {
    function: Outlined,
    variables: usize,
    constructor: Constructor,
    bytes: usize,
    alignment: usize,
    flags: u32,
}

impl Template {
    fn copy_variables(&self) -> Variables {
        let copy = Variables::uninitialized(self.bytes, self.alignment);
        match self.constructor {
            Some(construct) => construct(copy.address, self.variables),
            // A task without variables has no address for them.
            None if self.bytes == 0 => {}
            // SAFETY: both the compiler's variables and the new memory have this size.
            None => unsafe { (copy.address as *mut u8).copy_from(self.variables as *const u8, self.bytes) },
        }
        copy
    }

    fn request<'a>(&self, may_defer: bool, dependences: &'a [Dependence]) -> Request<'a> {
        let is_final = self.flags & FINAL != 0;
        let is_detached = self.flags & DETACH != 0;
        Request { function: self.function, is_final, may_defer, is_detached, dependences }
    }

    /// Returns the number of tasks of a loop. `amount` is that or their grain size, or zero for the default.
    fn count_tasks(&self, iterations: u64, amount: u64) -> u64 {
        let count = match (self.flags & GRAIN_SIZE != 0, self.flags & STRICT != 0) {
            _ if amount == 0 => frame::with(|frame| frame.position.team_size as u64),
            (true, true) => iterations.div_ceil(amount),
            (true, false) => (iterations / amount).max(1),
            (false, _) => amount,
        };
        count.min(iterations)
    }

    fn create_loop(&self, bounds: Bounds, amount: u64) {
        let has_group = self.flags & NO_GROUP == 0;
        if has_group {
            GOMP_taskgroup_start();
        }
        if has_group && self.flags & REDUCTION != 0 {
            // SAFETY: with this flag, the variables begin with the whole header.
            GOMP_taskgroup_reduction_register(unsafe { (*(self.variables as *const LoopHeader)).reductions });
        }
        let is_strict = amount > 0 && self.flags & (GRAIN_SIZE | STRICT) == GRAIN_SIZE | STRICT;
        let count = self.count_tasks(bounds.iterations, amount);
        let mut copies = (0..count).map(|index| {
            let part = if is_strict { bounds.chunk(index, amount) } else { bounds.part(index, count) };
            let copy = self.copy_variables();
            // SAFETY: the variables of a task loop begin with the bounds of the task.
            unsafe {
                (copy.address as *mut [u64; 2]).write([bounds.value(part.start), bounds.value(part.end)])
            };
            copy
        });
        // A constructor reads the original variables, which the first tasks may change.
        let early: Vec<_> = if self.constructor.is_some() { copies.by_ref().collect() } else { Vec::new() };
        let request = self.request(self.flags & IF != 0, &[]);
        for copy in early.into_iter().chain(copies) {
            frame::with(|frame| frame.tasks.create(&request, |_, _| copy));
        }
        if has_group {
            GOMP_taskgroup_end();
        }
    }
}

fn fail_to_find() -> ! {
    sys::fail("an in_reduction clause names a variable that no enclosing construct reduces")
}

/// Begins the group of a worksharing construct that has task reductions. All threads get the same blocks.
pub(super) fn share_reductions(clauses: Option<Clauses>) {
    let Some(clauses) = clauses else { return };
    frame::with(|frame| {
        frame.tasks.begin_group();
        let allocate = |bytes| frame.team_scratch(bytes);
        frame.tasks.set_reductions(clauses.register(
            frame.tasks.reductions(),
            frame.position.team_size,
            allocate,
        ));
    });
}

export! {
    // Older compilers pass fewer arguments, so only the flags say which are valid.
    fn GOMP_task(
        function: Outlined, variables: usize, constructor: Constructor, bytes: usize, alignment: usize,
        may_defer: bool, flags: u32, depend: DependArray, _priority: i32, event: *mut Handle
    ) {
        let template = Template { function, variables, constructor, bytes, alignment, flags };
        let dependences = if flags & DEPEND == 0 { Vec::new() } else { depend.dependences() };
        let prepare = |fulfillment: Option<Fulfillment>, is_deferred: bool| {
            if let Some(fulfillment) = fulfillment {
                let handle = Box::into_raw(Box::new(fulfillment));
                for place in [event, variables as *mut Handle].into_iter().filter(|place| !place.is_null()) {
                    // SAFETY: the variables of a detached task begin with its own copy of the handle.
                    unsafe { place.write(handle) };
                }
            }
            if is_deferred || constructor.is_some() { template.copy_variables() } else { Variables::at(variables) }
        };
        frame::with(|frame| frame.tasks.create(&template.request(may_defer, &dependences), prepare));
    }

    fn omp_fulfill_event | omp_fulfill_event_(fulfill: Box<Fulfillment>) {
        fulfill();
    }

    fn GOMP_taskloop(
        function: Outlined, variables: usize, constructor: Constructor, bytes: usize, alignment: usize,
        flags: u32, amount: u64, _priority: i32, start: i64, end: i64, step: i64
    ) {
        let template = Template { function, variables, constructor, bytes, alignment, flags };
        template.create_loop(Bounds::signed(start, end, step), amount);
    }

    fn GOMP_taskloop_ull(
        function: Outlined, variables: usize, constructor: Constructor, bytes: usize, alignment: usize,
        flags: u32, amount: u64, _priority: i32, start: u64, end: u64, step: u64
    ) {
        let template = Template { function, variables, constructor, bytes, alignment, flags };
        template.create_loop(Bounds::unsigned(flags & UPWARD != 0, start, end, step), amount);
    }

    fn GOMP_taskwait() {
        frame::with(|frame| frame.tasks.await_children());
    }

    fn GOMP_taskwait_depend(depend: DependArray) {
        frame::with(|frame| frame.tasks.await_dependences(&depend.dependences()));
    }

    fn GOMP_taskwait_depend_nowait(depend: DependArray) {
        extern "C" fn nothing(_: usize) {}
        GOMP_task(nothing, 0, None, 0, 1, true, DEPEND, depend, 0, std::ptr::null_mut());
    }

    // OpenMP allows the task to go on, and so it does in libgomp.
    fn GOMP_taskyield() {}

    fn GOMP_taskgroup_start() {
        frame::with(|frame| frame.tasks.begin_group());
    }

    fn GOMP_taskgroup_end() {
        frame::with(|frame| frame.tasks.end_group());
    }

    fn GOMP_taskgroup_reduction_register(clauses: Clauses) {
        frame::with(|frame| {
            let reductions = clauses.register(frame.tasks.reductions(), frame.position.team_size, scratch::new);
            frame.tasks.set_reductions(reductions);
        });
    }

    fn GOMP_taskgroup_reduction_unregister(clauses: Clauses) {
        // SAFETY: the compiler calls this after the end of the group or the region that has registered them.
        unsafe { clauses.registration().unregister() };
    }

    // The variables of such a region begin with its clauses.
    fn GOMP_parallel_reductions(function: Outlined, variables: *const Clauses, threads: u32) -> u32 {
        // SAFETY: the compiler has initialized them.
        parallel::run_with_reductions(function, variables as usize, threads, unsafe { *variables }) as u32
    }

    fn GOMP_scope_start(clauses: Option<Clauses>) {
        share_reductions(clauses);
    }

    fn GOMP_workshare_task_reduction_unregister() {
        frame::with(|frame| {
            let reductions = frame.tasks.reductions();
            frame.tasks.end_group();
            // SAFETY: the group that has registered them has ended.
            unsafe { reductions.unregister() };
            frame.barrier();
        });
    }

    // This replaces addresses by those of the thread's copies. The first few also get their originals appended.
    fn GOMP_task_reduction_remap(count: usize, originals: usize, addresses: *mut usize) {
        let (reductions, thread) = frame::with(|frame| (frame.tasks.reductions(), frame.position.number));
        for index in 0..count {
            // SAFETY: the array has `count` addresses, and room for the originals.
            unsafe {
                let mapping = reductions.find(addresses.add(index).read(), thread).unwrap_or_else(|| fail_to_find());
                addresses.add(index).write(mapping.copy);
                if index < originals {
                    addresses.add(count + index).write(mapping.original.unwrap_or_else(|| fail_to_find()));
                }
            }
        }
    }
}

//! Loops. libgomp has a function for each combination of schedule, ordering and type of the variable.

use std::mem::MaybeUninit;
use std::sync::Once;

use super::tasks::share_reductions;
use crate::controls::{AUTO, MONOTONIC, RUNTIME, Schedule};
use crate::deferred::Outlined;
use crate::loops::{Bounds, Construct, Work};
use crate::reductions::Clauses;
use crate::{controls, frame, parallel, sys};

/// Receives a bound of a chunk. It is absent if the compiler divides the loop itself.
type Out<'a> = Option<&'a mut MaybeUninit<u64>>;

fn work(construct: Construct, bounds: Bounds, kind: u32, chunk: u64) -> Work {
    let schedule = match kind & !MONOTONIC {
        // The compiler passes AUTO for `schedule(nonmonotonic: runtime)`.
        RUNTIME | AUTO => frame::with(|frame| frame.controls().schedule),
        kind => Schedule::new(kind, chunk),
    };
    Work { construct, bounds, schedule }
}

/// Only the outermost loop of a doacross nest is divided.
fn doacross(iterations: u64, kind: u32, chunk: u64) -> Work {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| sys::warn("the chunks of a doacross loop run one after the other"));
    work(Construct::OrderedLoop, Bounds::unsigned(true, 0, iterations, 1), kind, chunk)
}

fn begin(work: Work, from: Out<'_>, to: Out<'_>) -> bool {
    if from.is_some() {
        frame::with(|frame| frame.begin(work));
    }
    next(from, to)
}

fn next(from: Out<'_>, to: Out<'_>) -> bool {
    let Some((from, to)) = from.zip(to) else { return true };
    let Some(chunk) = frame::with(|frame| frame.next_chunk()) else { return false };
    from.write(chunk.start);
    to.write(chunk.end);
    true
}

/// Replaces a number of bytes by their address.
pub(super) fn provide_scratch(request: Option<&mut usize>) {
    if let Some(request) = request {
        *request = frame::with(|frame| frame.scratch(*request));
    }
}

/// Exports the functions of one schedule. All but the runtime schedule have a parameter for the chunk size.
macro_rules! export_schedule {
    ($name:literal, $construct:ident, $kind:ident $(, $chunk:ident)?) => {
        const _: () = {
            fn describe(bounds: Bounds $(, $chunk: u64)?) -> Work {
                work(Construct::$construct, bounds, controls::$kind, 0 $(+ $chunk)?)
            }

            #[unsafe(export_name = concat!("GOMP_loop_", $name, "_start"))]
            extern "C" fn signed(
                start: i64, end: i64, step: i64, $($chunk: u64,)? from: Out, to: Out,
            ) -> bool {
                begin(describe(Bounds::signed(start, end, step) $(, $chunk)?), from, to)
            }

            #[unsafe(export_name = concat!("GOMP_loop_ull_", $name, "_start"))]
            extern "C" fn unsigned(
                is_upward: bool, start: u64, end: u64, step: u64, $($chunk: u64,)? from: Out, to: Out,
            ) -> bool {
                begin(describe(Bounds::unsigned(is_upward, start, end, step) $(, $chunk)?), from, to)
            }

            #[unsafe(export_name = concat!("GOMP_loop_", $name, "_next"))]
            extern "C" fn next_signed(from: Out, to: Out) -> bool {
                next(from, to)
            }

            #[unsafe(export_name = concat!("GOMP_loop_ull_", $name, "_next"))]
            extern "C" fn next_unsigned(from: Out, to: Out) -> bool {
                next(from, to)
            }

            #[unsafe(export_name = concat!("GOMP_parallel_loop_", $name))]
            extern "C" fn combined(
                function: Outlined, variables: usize, threads: u32,
                start: i64, end: i64, step: i64, $($chunk: u64)?
            ) {
                let work = describe(Bounds::signed(start, end, step) $(, $chunk)?);
                parallel::run(function, variables, threads, Some(work));
            }
        };
    };
}

export_schedule!("static", Loop, STATIC, chunk);
export_schedule!("dynamic", Loop, DYNAMIC, chunk);
export_schedule!("guided", Loop, GUIDED, chunk);
export_schedule!("runtime", Loop, RUNTIME);
export_schedule!("nonmonotonic_dynamic", Loop, DYNAMIC, chunk);
export_schedule!("nonmonotonic_guided", Loop, GUIDED, chunk);
export_schedule!("nonmonotonic_runtime", Loop, RUNTIME);
export_schedule!("maybe_nonmonotonic_runtime", Loop, RUNTIME);
export_schedule!("ordered_static", OrderedLoop, STATIC, chunk);
export_schedule!("ordered_dynamic", OrderedLoop, DYNAMIC, chunk);
export_schedule!("ordered_guided", OrderedLoop, GUIDED, chunk);
export_schedule!("ordered_runtime", OrderedLoop, RUNTIME);

/// Exports the functions that take the schedule as an argument.
macro_rules! export_general {
    ($signed:ident, $unsigned:ident, $construct:ident) => {
        export! {
            fn $signed(
                start: i64, end: i64, step: i64, kind: u32, chunk: u64,
                from: Out, to: Out, reductions: Option<Clauses>, scratch: Option<&mut usize>
            ) -> bool {
                share_reductions(reductions);
                provide_scratch(scratch);
                begin(work(Construct::$construct, Bounds::signed(start, end, step), kind, chunk), from, to)
            }

            fn $unsigned(
                is_upward: bool, start: u64, end: u64, step: u64, kind: u32, chunk: u64,
                from: Out, to: Out, reductions: Option<Clauses>, scratch: Option<&mut usize>
            ) -> bool {
                share_reductions(reductions);
                provide_scratch(scratch);
                let bounds = Bounds::unsigned(is_upward, start, end, step);
                begin(work(Construct::$construct, bounds, kind, chunk), from, to)
            }
        }
    };
}

export_general!(GOMP_loop_start, GOMP_loop_ull_start, Loop);
export_general!(GOMP_loop_ordered_start, GOMP_loop_ull_ordered_start, OrderedLoop);

export! {
    fn GOMP_loop_doacross_static_start | GOMP_loop_ull_doacross_static_start(
        _depth: u32, iterations: &u64, chunk: u64, from: Out, to: Out
    ) -> bool {
        begin(doacross(*iterations, controls::STATIC, chunk), from, to)
    }

    fn GOMP_loop_doacross_dynamic_start | GOMP_loop_ull_doacross_dynamic_start(
        _depth: u32, iterations: &u64, chunk: u64, from: Out, to: Out
    ) -> bool {
        begin(doacross(*iterations, controls::DYNAMIC, chunk), from, to)
    }

    fn GOMP_loop_doacross_guided_start | GOMP_loop_ull_doacross_guided_start(
        _depth: u32, iterations: &u64, chunk: u64, from: Out, to: Out
    ) -> bool {
        begin(doacross(*iterations, controls::GUIDED, chunk), from, to)
    }

    fn GOMP_loop_doacross_runtime_start | GOMP_loop_ull_doacross_runtime_start(
        _depth: u32, iterations: &u64, from: Out, to: Out
    ) -> bool {
        begin(doacross(*iterations, RUNTIME, 0), from, to)
    }

    fn GOMP_loop_doacross_start | GOMP_loop_ull_doacross_start(
        _depth: u32, iterations: &u64, kind: u32, chunk: u64,
        from: Out, to: Out, reductions: Option<Clauses>, scratch: Option<&mut usize>
    ) -> bool {
        share_reductions(reductions);
        provide_scratch(scratch);
        begin(doacross(*iterations, kind, chunk), from, to)
    }
}

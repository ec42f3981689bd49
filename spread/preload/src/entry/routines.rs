//! The routines of `omp.h`. Fortran appends `_` to their names, or `_8_` for integers of eight bytes, and
//! passes arguments by reference.

use std::mem::MaybeUninit;

use crate::controls::{ACTIVE_LEVELS_MAX, AUTO, Controls, ENVIRONMENT, MONOTONIC, STATIC, Schedule};
use crate::frame::{self, Position};
use crate::sync::{Lock, NestLock};
use crate::{parallel, sys};

fn position() -> Position {
    frame::with(|frame| frame.position)
}

fn ancestor(level: i32) -> Option<Position> {
    frame::with(|frame| frame.ancestry().find(|position| position.nesting.level as i32 == level).copied())
}

fn controls() -> Controls {
    frame::with(|frame| frame.controls())
}

fn change_controls(change: impl FnOnce(&mut Controls)) {
    frame::with(|frame| frame.change_controls(change));
}

fn task() -> usize {
    frame::with(|frame| frame.task_identity())
}

fn narrow(value: i64) -> i32 {
    value.clamp(i32::MIN.into(), i32::MAX.into()) as i32
}

/// Exports routines that take one integer, for C and Fortran.
macro_rules! export_with_integer {
    ($(fn $name:ident($parameter:ident) $(-> $result:ty)? $body:block)*) => {$(
        const _: () = {
            #[unsafe(no_mangle)]
            extern "C" fn $name($parameter: i32) $(-> $result)? $body

            #[unsafe(export_name = concat!(stringify!($name), "_"))]
            extern "C" fn short(value: &i32) $(-> $result)? {
                $name(*value)
            }

            #[unsafe(export_name = concat!(stringify!($name), "_8_"))]
            extern "C" fn long(value: &i64) $(-> $result)? {
                $name(narrow(*value))
            }
        };
    )*};
}

export_with_integer! {
    fn omp_set_num_threads(threads) {
        change_controls(|controls| controls.threads = threads.max(1) as usize);
    }

    fn omp_set_dynamic(is_dynamic) {
        change_controls(|controls| controls.is_dynamic = is_dynamic != 0);
    }

    fn omp_set_nested(is_nested) {
        let levels = if is_nested == 0 { controls().active_levels_max.min(1) } else { ACTIVE_LEVELS_MAX };
        change_controls(|controls| controls.active_levels_max = levels);
    }

    fn omp_set_max_active_levels(levels) {
        if let Ok(levels) = usize::try_from(levels) {
            change_controls(|controls| controls.active_levels_max = levels.min(ACTIVE_LEVELS_MAX));
        }
    }

    fn omp_get_ancestor_thread_num(level) -> i32 {
        ancestor(level).map_or(-1, |position| position.number as i32)
    }

    fn omp_get_team_size(level) -> i32 {
        ancestor(level).map_or(-1, |position| position.team_size as i32)
    }
}

export! {
    fn omp_get_thread_num | omp_get_thread_num_() -> i32 { position().number as i32 }
    fn omp_get_num_threads | omp_get_num_threads_() -> i32 { position().team_size as i32 }
    fn omp_get_level | omp_get_level_() -> i32 { position().nesting.level as i32 }
    fn omp_get_active_level | omp_get_active_level_() -> i32 { position().nesting.active_level as i32 }
    fn omp_in_parallel | omp_in_parallel_() -> i32 { (position().nesting.active_level > 0).into() }
    fn omp_get_max_threads | omp_get_max_threads_() -> i32 { controls().threads as i32 }
    fn omp_get_dynamic | omp_get_dynamic_() -> i32 { controls().is_dynamic.into() }
    fn omp_get_max_active_levels | omp_get_max_active_levels_() -> i32 { controls().active_levels_max as i32 }
    fn omp_get_num_procs | omp_get_num_procs_() -> i32 { ENVIRONMENT.ranks.len() as i32 }
    fn omp_get_thread_limit | omp_get_thread_limit_() -> i32 { ENVIRONMENT.thread_limit as i32 }
    fn omp_get_wtime | omp_get_wtime_() -> f64 { sys::now().as_secs_f64() }

    fn omp_in_final | omp_in_final_() -> i32 {
        frame::with(|frame| frame.tasks.current.borrow().is_final).into()
    }

    fn omp_in_explicit_task | omp_in_explicit_task_() -> i32 {
        frame::with(|frame| frame.tasks.current.borrow().identity.is_some()).into()
    }

    fn omp_get_nested | omp_get_nested_() -> i32 {
        (controls().active_levels_max > position().nesting.active_level.max(1)).into()
    }

    // The host is the only device.
    fn omp_pause_resource | omp_pause_resource_ | omp_pause_resource_all | omp_pause_resource_all_() -> i32 {
        if position().nesting.level > 0 {
            return -1;
        }
        parallel::end_workers();
        0
    }

    fn omp_set_schedule(kind: u32, chunk: i32) {
        if (STATIC..=AUTO).contains(&(kind & !MONOTONIC)) {
            change_controls(|controls| controls.schedule = Schedule::new(kind, chunk.max(0) as u64));
        }
    }

    fn omp_set_schedule_(kind: &u32, chunk: &i32) { omp_set_schedule(*kind, *chunk) }
    fn omp_set_schedule_8_(kind: &u32, chunk: &i64) { omp_set_schedule(*kind, narrow(*chunk)) }

    fn omp_get_schedule(kind: &mut MaybeUninit<u32>, chunk: &mut MaybeUninit<u32>) {
        kind.write(controls().schedule.kind);
        chunk.write(controls().schedule.chunk as u32);
    }

    fn omp_get_schedule_(kind: &mut MaybeUninit<u32>, chunk: &mut MaybeUninit<u32>) {
        kind.write(controls().schedule.kind & !MONOTONIC);
        chunk.write(controls().schedule.chunk as u32);
    }

    fn omp_get_schedule_8_(kind: &mut MaybeUninit<u32>, chunk: &mut MaybeUninit<u64>) {
        kind.write(controls().schedule.kind & !MONOTONIC);
        chunk.write(controls().schedule.chunk);
    }

    fn omp_init_lock | omp_init_lock_(lock: &mut MaybeUninit<Lock>) { lock.write(Lock::new()); }
    fn omp_set_lock | omp_set_lock_(lock: &Lock) { lock.acquire() }
    fn omp_test_lock | omp_test_lock_(lock: &Lock) -> i32 { lock.try_acquire().into() }
    fn omp_unset_lock | omp_unset_lock_(lock: &Lock) { lock.release() }
    fn omp_destroy_lock | omp_destroy_lock_ | omp_destroy_nest_lock() {}

    fn omp_init_nest_lock(lock: &mut MaybeUninit<NestLock>) { lock.write(NestLock::default()); }
    fn omp_set_nest_lock(lock: &NestLock) { lock.acquire(task()) }
    fn omp_test_nest_lock(lock: &NestLock) -> u32 { lock.try_acquire(task()) }
    fn omp_unset_nest_lock(lock: &NestLock) { lock.release() }

    // Fortran's variable has room only for a pointer.
    fn omp_init_nest_lock_(lock: &mut MaybeUninit<Box<NestLock>>) { lock.write(Box::default()); }
    fn omp_set_nest_lock_(lock: &&NestLock) { lock.acquire(task()) }
    fn omp_test_nest_lock_(lock: &&NestLock) -> u32 { lock.try_acquire(task()) }
    fn omp_unset_nest_lock_(lock: &&NestLock) { lock.release() }
    fn omp_destroy_nest_lock_(lock: &mut Option<Box<NestLock>>) { *lock = None }
}

//! GCC's OpenMP ABI, `pthread_barrier_t` and `malloc` for the programs of `scifs spread`.
//!
//! The library is part of the program, so all of its memory is shared, and any code would be correct here.
//! Its purpose is to move few pages between nodes. See `spread/DESIGN.md`.
//!
//! Each module uses only those after it: `entry`, `parallel`, `frame`, `tasks`, `loops`, `team`, `deferred`,
//! `reductions`, `scratch`, `controls`, `thread_barrier`, `sync`, `malloc`, `sys`.

mod controls;
mod deferred;
mod entry;
mod frame;
mod loops;
mod malloc;
mod parallel;
mod reductions;
mod scratch;
mod sync;
mod sys;
mod tasks;
mod team;
mod thread_barrier;

//! The C API declared in `scifs.h`. Each function validates its arguments, calls `scifs_client` or
//! `scifs_heap` and reports failure through `errno` and `scifs_strerror`. Panics never unwind into C.

mod arguments;
pub mod calls;
mod errors;
pub mod heap;
pub mod primitives;

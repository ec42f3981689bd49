//! The C API declared in `scifs.h`. Each function validates its arguments, calls `scifs_client` or
//! `scifs_heap` and reports failure through `errno` and `scifs_strerror`. Only a transaction's body is
//! unwound.

mod arguments;
pub mod calls;
pub mod checkpoint;
mod errors;
pub mod heap;
pub mod messages;
pub mod primitives;
pub mod transactions;
pub mod watch;

//! The exported functions. The signatures for OpenMP are those of libgomp, without the last arguments if those are
//! unused. A rank hides them from a program that needs any other, except for those that libgomp can answer
//! itself.

#![allow(unsafe_code)]

/// Exports functions, each under one or more names.
macro_rules! export {
    ($(fn $($name:ident)|+ ($($parameters:tt)*) $(-> $result:ty)? $body:block)*) => {
        $(export!(@each $($name)+; ($($parameters)*) [$(-> $result)?] $body);)*
    };
    (@each $($name:ident)+; $parameters:tt $result:tt $body:block) => {
        $(export!(@one $name $parameters $result $body);)+
    };
    (@one $name:ident $parameters:tt [$($result:tt)*] $body:block) => {
        #[unsafe(no_mangle)]
        extern "C" fn $name $parameters $($result)* $body
    };
}

mod barriers;
mod constructs;
mod loops;
mod routines;
mod tasks;

use std::ffi::c_int;
use std::sync::LazyLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use crate::controls::ENVIRONMENT;
use crate::sys::Original;
use crate::{malloc, parallel};

#[used]
#[unsafe(link_section = ".init_array")]
static ON_LOAD: extern "C" fn() = on_load;

extern "C" fn on_load() {
    malloc::apart(|| LazyLock::force(&ENVIRONMENT));
    register_own_fork_handler();
}

/// pthread_atfork(3) calls this. The constructors of the program's libraries run before [`on_load`], but their
/// handlers may allocate memory in a child, and so must come after that of this library.
#[unsafe(no_mangle)]
extern "C" fn __register_atfork(prepare: usize, parent: usize, child: usize, module: usize) -> c_int {
    register_own_fork_handler();
    register_fork_handlers(prepare, parent, child, module)
}

fn register_own_fork_handler() {
    static IS_REGISTERED: AtomicBool = AtomicBool::new(false);
    if !IS_REGISTERED.swap(true, SeqCst) {
        register_fork_handlers(0, 0, in_forked_child as *const () as usize, 0);
    }
}

fn register_fork_handlers(prepare: usize, parent: usize, child: usize, module: usize) -> c_int {
    static REGISTER: Original = Original::new(c"__register_atfork");
    // SAFETY: glibc's function takes these arguments.
    unsafe { REGISTER.call([prepare, parent, child, module]) }
}

extern "C" fn in_forked_child() {
    malloc::forget_parent();
    parallel::forget_parent();
}

//! The exported functions. Their signatures are those of libgomp, without the last arguments if those are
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

mod constructs;
mod loops;
mod routines;
mod tasks;

use std::sync::LazyLock;

use crate::controls::ENVIRONMENT;
use crate::{malloc, parallel};

#[used]
#[unsafe(link_section = ".init_array")]
static ON_LOAD: extern "C" fn() = on_load;

extern "C" fn on_load() {
    malloc::apart(|| LazyLock::force(&ENVIRONMENT));
    // SAFETY: the handler belongs to this library, which is never unloaded.
    unsafe { libc::pthread_atfork(None, None, Some(in_forked_child)) };
}

extern "C" fn in_forked_child() {
    malloc::forget_parent();
    parallel::forget_parent();
}

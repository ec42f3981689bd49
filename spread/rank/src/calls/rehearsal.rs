//! Reads in a worker what rank 0 will read for a system call, so that it can travel with the call.

use std::path::Path;

use super::copies::Invocation;
use super::table;
use crate::cpu::{Action, Context, SignalStack, UserContext};
use crate::memory;

/// Has no effect but its reads.
pub(crate) fn rehearse(context: &Context) {
    let call = context.call();
    let [first, second, third, fourth, ..] = call.arguments;
    match call.number {
        libc::SYS_rt_sigaction => drop(memory::read_optional::<Action>(second)),
        libc::SYS_rt_sigprocmask => drop(memory::read_optional::<u64>(second)),
        libc::SYS_sigaltstack => drop(memory::read_optional::<SignalStack>(first)),
        libc::SYS_futex => drop(memory::read_optional::<[i64; 2]>(fourth)),
        libc::SYS_rt_sigreturn => {
            if let Ok(saved) = memory::read::<UserContext>(context.registers.rsp) {
                let _ = Context::default().load(&saved);
            }
        }
        libc::SYS_execve => {
            let _ = (memory::read_text(first), memory::read_texts(second), memory::read_texts(third));
        }
        _ => {
            if let Ok(parameters) = table::describe(&call) {
                let _ = Invocation::new(call, Path::new("")).substitute_arguments(&parameters);
            }
        }
    }
}

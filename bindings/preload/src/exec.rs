//! Starts Go, static and musl programs through `scifs exec --path`, which runs them in its runtime, in the same
//! process.
//!
//! glibc's own calls of execve(2) cannot be interposed, so every entry point is. system(3) and popen(3) start
//! a shell, which has this library again. The functions may run in a child of vfork(2).

use std::ffi::{CStr, CString, c_char, c_int};
use std::os::unix::ffi::OsStringExt;
use std::sync::OnceLock;

use libc::{pid_t, posix_spawn_file_actions_t, posix_spawnattr_t};
use scifs_client::program::{self, ProgramKind};
use scifs_client::runtime;
use scifs_client::sys::without_cancellation;

use crate::interpose::interpose;

/// Longer argument lists are copied to the heap.
const STACK_ARGUMENTS_MAX: usize = 512;

/// A null-terminated array of strings.
type List = *const *const c_char;

unsafe extern "C" {
    static environ: List;
}

/// Returns the path of the `scifs` command that started this process or an ancestor.
pub(crate) fn command() -> Option<&'static CStr> {
    static COMMAND: OnceLock<Option<CString>> = OnceLock::new();
    let read = || CString::new(std::env::var_os(runtime::COMMAND_VARIABLE)?.into_vec()).ok();
    COMMAND.get_or_init(read).as_deref()
}

/// How the application has named a program.
#[derive(Clone, Copy)]
enum Program {
    Path(*const c_char),
    /// A name to look up in PATH.
    Name(*const c_char),
}

impl Program {
    /// Calls `start` with the path and the arguments of `scifs`, if the program needs the runtime.
    fn redirect(self, arguments: List, start: impl FnOnce(*const c_char, List) -> c_int) -> Option<c_int> {
        let scifs = command()?;
        let (Self::Path(text) | Self::Name(text)) = self;
        // SAFETY: the application has passed a null-terminated array.
        let arguments = unsafe { entries(arguments) };
        if text.is_null() || arguments.is_empty() {
            return None;
        }
        // SAFETY: the application has passed a NUL-terminated string.
        let text = unsafe { CStr::from_ptr(text) };
        let redirect = |path: &CStr| {
            if !without_cancellation(|| needs_redirection(path)) {
                return None;
            }
            let prefix = [c"scifs", c"exec", c"--path", path, c"--"].map(CStr::as_ptr);
            Some(with_list(&prefix, arguments, |list| start(scifs.as_ptr(), list)))
        };
        match self {
            Self::Path(_) => redirect(text),
            Self::Name(_) => {
                // SAFETY: getenv returns null or a NUL-terminated string.
                let directories =
                    unsafe { libc::getenv(c"PATH".as_ptr()).as_ref().map(|text| CStr::from_ptr(text)) };
                program::find(text, directories.map(CStr::to_bytes), redirect)?
            }
        }
    }

    /// Executes the program through `scifs`. Returns if it does not need the runtime, or if `scifs` is out of reach,
    /// as after chroot(2).
    fn try_exec(self, arguments: List, environment: List) {
        self.redirect(arguments, |scifs, list| execve::glibc(scifs, list, environment));
    }
}

fn needs_redirection(path: &CStr) -> bool {
    if !ProgramKind::inspect(path).needs_runtime() {
        return false;
    }
    // A debugger counts the calls of execve, and would stop at each system call in the runtime.
    let is_traced = runtime::is_traced();
    if is_traced {
        let warning =
            b"scifs: warning: a Go, static or musl program that a debugger starts maps files on the \
                        slow path; attach the debugger after the program has started\n";
        // Standard error may be closed.
        let _ = rustix::io::write(rustix::stdio::stderr(), warning);
    }
    !is_traced
}

/// # Safety
/// `list` must be null, or a null-terminated array that outlives the result.
unsafe fn entries<'a>(list: List) -> &'a [*const c_char] {
    if list.is_null() {
        return &[];
    }
    let mut count = 0;
    // SAFETY: guaranteed by the caller.
    unsafe {
        while !list.add(count).read().is_null() {
            count += 1;
        }
        std::slice::from_raw_parts(list, count)
    }
}

/// Calls `call` with the concatenation of two lists.
fn with_list(first: &[*const c_char], second: &[*const c_char], call: impl FnOnce(List) -> c_int) -> c_int {
    let count = first.len() + second.len();
    if count >= STACK_ARGUMENTS_MAX {
        return call([first, second, &[std::ptr::null()]].concat().as_ptr());
    }
    let mut list = [std::ptr::null(); STACK_ARGUMENTS_MAX];
    list[..first.len()].copy_from_slice(first);
    list[first.len()..count].copy_from_slice(second);
    call(list.as_ptr())
}

fn own_environment() -> List {
    // SAFETY: as in glibc, the application must not change the environment meanwhile.
    unsafe { environ }
}

interpose! {
    fn execve(path: *const c_char, arguments: List, environment: List) -> c_int {
        Program::Path(path).try_exec(arguments, environment);
        execve::glibc(path, arguments, environment)
    }

    fn execv(path: *const c_char, arguments: List) -> c_int {
        Program::Path(path).try_exec(arguments, own_environment());
        execv::glibc(path, arguments)
    }

    fn execvpe(name: *const c_char, arguments: List, environment: List) -> c_int {
        Program::Name(name).try_exec(arguments, environment);
        execvpe::glibc(name, arguments, environment)
    }

    fn execvp(name: *const c_char, arguments: List) -> c_int {
        Program::Name(name).try_exec(arguments, own_environment());
        execvp::glibc(name, arguments)
    }

    fn posix_spawn(
        pid: *mut pid_t,
        path: *const c_char,
        actions: *const posix_spawn_file_actions_t,
        attributes: *const posix_spawnattr_t,
        arguments: List,
        environment: List
    ) -> c_int {
        let spawn = |path, list| posix_spawn::glibc(pid, path, actions, attributes, list, environment);
        match Program::Path(path).redirect(arguments, spawn) {
            Some(0) => 0,
            _ => spawn(path, arguments),
        }
    }

    fn posix_spawnp(
        pid: *mut pid_t,
        name: *const c_char,
        actions: *const posix_spawn_file_actions_t,
        attributes: *const posix_spawnattr_t,
        arguments: List,
        environment: List
    ) -> c_int {
        let spawn = |name, list| posix_spawnp::glibc(pid, name, actions, attributes, list, environment);
        match Program::Name(name).redirect(arguments, spawn) {
            Some(0) => 0,
            _ => spawn(name, arguments),
        }
    }
}

/// Defines a function like execl(3), which passes its variadic arguments to `$with_array` as an array. Stable
/// Rust cannot define variadic functions. The first five are in registers, and the others follow the return
/// address on the stack.
macro_rules! variadic {
    ($name:ident, $with_array:ident) => {
        #[unsafe(no_mangle)]
        #[unsafe(naked)]
        unsafe extern "C" fn $name(program: *const c_char, first: *const c_char) -> c_int {
            std::arch::naked_asm!(
                "pop rax",
                "push r9; push r8; push rcx; push rdx; push rsi",
                "mov rsi, rsp",
                "push rax",
                "call {with_array}",
                "pop rcx",
                "add rsp, 40",
                "push rcx",
                "ret",
                with_array = sym $with_array,
            )
        }
    };
}

variadic!(execl, execl_with_array);
variadic!(execlp, execlp_with_array);
variadic!(execle, execle_with_array);

extern "C" fn execl_with_array(path: *const c_char, arguments: List) -> c_int {
    // SAFETY: these are the application's arguments.
    unsafe { execv(path, arguments) }
}

extern "C" fn execlp_with_array(name: *const c_char, arguments: List) -> c_int {
    // SAFETY: these are the application's arguments.
    unsafe { execvp(name, arguments) }
}

extern "C" fn execle_with_array(path: *const c_char, arguments: List) -> c_int {
    // SAFETY: the environment follows the null pointer that ends the application's arguments.
    unsafe { execve(path, arguments, arguments.add(entries(arguments).len() + 1).read().cast()) }
}

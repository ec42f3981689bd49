//! Suspends and resumes Java threads through JVMTI.

use std::ffi::c_void;
use std::ptr;
use std::sync::OnceLock;

use jni::objects::{JClass, JObject};
use jni::sys::{JNI_OK, jboolean, jint};
use jni::{Env, JavaVM, NativeMethod, native_method};

use crate::Outcome;

export! {
    fn set_suspended(thread: JObject, is_suspended: jboolean) -> jboolean;
}

const VERSION: jint = 0x3001_0000;
/// A `jvmtiCapabilities` with only `can_suspend`.
const CAN_SUSPEND: [u32; 4] = [1 << 20, 0, 0, 0];

/// The numbers are those in `jvmti.h`, which counts from one. Each function takes one pointer.
#[derive(Clone, Copy)]
enum Function {
    SuspendThread = 5,
    ResumeThread = 6,
    AddCapabilities = 142,
}

/// A `jvmtiEnv` that may suspend threads.
#[derive(Clone, Copy)]
struct Suspender(usize);

impl Suspender {
    /// Only one agent can have the capability, so this fails under a debugger.
    fn new(vm: &JavaVM) -> Option<Self> {
        let vm = vm.get_raw();
        let mut env = ptr::null_mut();
        // SAFETY: the pointer is that of the running JVM.
        if unsafe { ((**vm).v1_2.GetEnv)(vm, &mut env, VERSION) } != JNI_OK {
            return None;
        }
        let suspender = Self(env.expose_provenance());
        // SAFETY: the array has the size of a `jvmtiCapabilities`, and is only read.
        let is_allowed = unsafe { suspender.call(Function::AddCapabilities, CAN_SUSPEND.as_ptr().cast()) };
        is_allowed.then_some(suspender)
    }

    /// Returns whether the function has succeeded.
    ///
    /// # Safety
    /// The argument must be what the function expects.
    unsafe fn call(self, function: Function, argument: *const c_void) -> bool {
        type Signature = unsafe extern "C" fn(*const c_void, *const c_void) -> jint;
        let env = ptr::with_exposed_provenance::<*const Signature>(self.0);
        // SAFETY: a `jvmtiEnv` points to its table, in which each `Function` has this signature.
        unsafe { (*(*env).add(function as usize - 1))(env.cast(), argument) == 0 }
    }
}

fn set_suspended(
    env: &mut Env<'_>,
    _: JClass<'_>,
    thread: JObject<'_>,
    is_suspended: jboolean,
) -> Outcome<jboolean> {
    static SUSPENDER: OnceLock<Option<Suspender>> = OnceLock::new();
    let vm = env.get_java_vm()?;
    let Some(suspender) = *SUSPENDER.get_or_init(|| Suspender::new(&vm)) else { return Ok(false) };
    let function = if is_suspended { Function::SuspendThread } else { Function::ResumeThread };
    // SAFETY: both functions take a reference, and check that it is that of a thread.
    Ok(unsafe { suspender.call(function, thread.as_raw().cast()) })
}

//! Calls the methods of `NativeAccess`.
//!
//! Java code must not run in a critical region, where it could wait for a collection that waits for the
//! region's end. Stores are therefore reported when the thread has left its last region.

use std::cell::{Cell, RefCell};
use std::ffi::CStr;
use std::mem::ManuallyDrop;

use jni::sys::{jlong, jvalue};

use super::jvm::{Jni, MethodId, Object, Value};
use super::runtime;
use crate::failure::fail;

const ARGUMENTS_MAX: usize = 4;

pub(super) const ARRAYCOPY_SIGNATURE: &CStr = c"(Ljava/lang/Object;ILjava/lang/Object;II)V";

pub(super) struct Methods {
    class: Object,
    pub(super) get: MethodId,
    pub(super) put: MethodId,
    pub(super) get_reference: MethodId,
    pub(super) put_reference: MethodId,
    pub(super) static_offset: MethodId,
    pub(super) get_element: MethodId,
    pub(super) put_element: MethodId,
    pub(super) after_stores: MethodId,
    pub(super) data: MethodId,
    pub(super) out_of_bounds: MethodId,
    pub(super) enter: MethodId,
    pub(super) exit: MethodId,
    pub(super) observe: MethodId,
    pub(super) arraycopy: MethodId,
    define_class: MethodId,
    fail: MethodId,
}

impl Methods {
    pub(super) fn of(jni: Jni, class: Object) -> Self {
        let find = |name: &CStr, signature: &CStr| {
            let method = jni.static_method_id(class, name.as_ptr(), signature.as_ptr());
            if !jni.pending_exception().is_null() {
                fail(format!("the agent lacks the method {name:?}; reinstall SciFS"));
            }
            method
        };
        Self {
            class: jni.new_global(class),
            get: find(c"get", c"(Ljava/lang/Object;JI)J"),
            put: find(c"put", c"(Ljava/lang/Object;JIJ)V"),
            get_reference: find(c"getReference", c"(Ljava/lang/Object;J)Ljava/lang/Object;"),
            put_reference: find(c"putReference", c"(Ljava/lang/Object;JLjava/lang/Object;)V"),
            static_offset: find(c"staticOffset", c"(Ljava/lang/Class;Ljava/lang/String;)J"),
            get_element: find(c"getElement", c"([Ljava/lang/Object;I)Ljava/lang/Object;"),
            put_element: find(c"putElement", c"([Ljava/lang/Object;ILjava/lang/Object;)V"),
            after_stores: find(c"afterStores", c"(Ljava/lang/Object;II)V"),
            data: find(c"data", c"(Ljava/lang/Object;)J"),
            out_of_bounds: find(c"outOfBounds", c"(III)Ljava/lang/Throwable;"),
            enter: find(c"enter", c"(Ljava/lang/Object;)V"),
            exit: find(c"exit", c"(Ljava/lang/Object;)Z"),
            observe: find(c"observe", c"(Ljava/lang/Object;)V"),
            arraycopy: find(c"arraycopy", ARRAYCOPY_SIGNATURE),
            define_class: find(
                c"defineClass",
                c"(Ljava/lang/ClassLoader;Ljava/lang/String;JI)Ljava/lang/Class;",
            ),
            fail: find(c"fail", c"(Ljava/lang/Throwable;)V"),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Argument {
    Object(Object),
    Int(i32),
    Long(jlong),
}

/// A call that waits for the end of a critical region. Its objects are global references.
struct Deferred {
    method: MethodId,
    arguments: Vec<Argument>,
}

// Neither has a destructor, because native code may still use JNI in the destructors of its own thread.
thread_local! {
    static CRITICAL_REGIONS: Cell<usize> = const { Cell::new(0) };
    static DEFERRED: ManuallyDrop<RefCell<Vec<Deferred>>> = const { ManuallyDrop::new(RefCell::new(Vec::new())) };
}

pub(super) fn is_in_critical_region() -> bool {
    CRITICAL_REGIONS.get() > 0
}

pub(super) fn enter_critical_region() {
    CRITICAL_REGIONS.set(CRITICAL_REGIONS.get() + 1);
}

pub(super) fn leave_critical_region(jni: Jni) {
    match CRITICAL_REGIONS.get() {
        // The count is zero for a region of an earlier call, or one that an exempt caller has entered.
        0 | 1 => leave_all_regions(jni),
        count => CRITICAL_REGIONS.set(count - 1),
    }
}

/// Makes the calls that have been deferred.
pub(super) fn leave_all_regions(jni: Jni) {
    CRITICAL_REGIONS.set(0);
    for deferred in DEFERRED.with(|deferred| deferred.take()) {
        call::<()>(jni, deferred.method, &deferred.arguments);
        for argument in deferred.arguments {
            if let Argument::Object(object) = argument {
                jni.delete_global(object);
            }
        }
    }
}

/// Calls a method without a result, as soon as that is possible.
pub(super) fn notify(jni: Jni, method: MethodId, arguments: &[Argument]) {
    if !is_in_critical_region() {
        return call(jni, method, arguments);
    }
    let keep = |argument: &Argument| match *argument {
        Argument::Object(object) => Argument::Object(jni.new_global(object)),
        number => number,
    };
    let arguments = arguments.iter().map(keep).collect();
    DEFERRED.with(|deferred| deferred.borrow_mut().push(Deferred { method, arguments }));
}

/// Calls a method now. Like most of the JVM's functions, it preserves `errno` and a pending exception.
pub(super) fn call<T: Value>(jni: Jni, method: MethodId, arguments: &[Argument]) -> T {
    if is_in_critical_region() {
        fail(
            "native code has used a monitor or a shared object between GetPrimitiveArrayCritical and its \
             release, where JNI forbids other calls; make that call earlier, or use Get<Type>ArrayElements",
        );
    }
    let mut values = [jvalue { j: 0 }; ARGUMENTS_MAX];
    for (value, argument) in values.iter_mut().zip(arguments) {
        *value = match *argument {
            Argument::Object(object) => object.argument(),
            Argument::Int(i) => jvalue { i },
            Argument::Long(j) => jvalue { j },
        };
    }
    let errno = replace_errno(0);
    let pending = take_exception(jni);
    let methods = &runtime().methods;
    let result = jni.call_static(methods.class, method, values.as_ptr());
    if let Some(failure) = take_exception(jni) {
        // Native code does not expect an exception from these functions, and would use a wrong value.
        jni.call_static::<()>(methods.class, methods.fail, &failure.argument());
        fail("native code cannot use a shared object, because its thread has no stack or memory left");
    }
    if let Some(exception) = pending {
        jni.throw(exception);
        jni.delete_local(exception);
    }
    replace_errno(errno);
    result
}

/// Unlike [`call`], this leaves an exception pending, as `DefineClass` does.
pub(super) fn define_class(jni: Jni, loader: Object, name: Object, bytes: usize, length: i32) -> Object {
    let methods = &runtime().methods;
    let arguments = [loader.argument(), name.argument(), jvalue { j: bytes as jlong }, jvalue { i: length }];
    jni.call_static(methods.class, methods.define_class, arguments.as_ptr())
}

fn take_exception(jni: Jni) -> Option<Object> {
    let exception = jni.pending_exception();
    if exception.is_null() {
        return None;
    }
    jni.clear_exception();
    Some(exception)
}

fn replace_errno(value: i32) -> i32 {
    // SAFETY: the location belongs to the current thread.
    unsafe { libc::__errno_location().replace(value) }
}

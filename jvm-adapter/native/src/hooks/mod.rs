//! Replaces functions in the JVM's JNI table, so that the native code of the application and of Java2D gets
//! the barriers that bytecode has.
//!
//! A hook calls the JVM's own function, and tests whether the object is shared. Only then does it call up
//! into `scifs.jvm.runtime.barrier.NativeAccess`.

mod arrays;
mod callers;
mod fields;
mod jvm;
mod upcalls;

use std::ffi::c_char;
use std::sync::OnceLock;

use jni::objects::{JClass, JIntArray, JObject};
use jni::sys::{JNI_OK, jboolean, jint, jlong};
use jni::{Env, EnvUnowned, NativeMethod, native_method};

use crate::Outcome;
use crate::failure::fail;
use callers::Caller;
use jvm::{FieldId, Jni, MethodId, Object, Tools, Value, index_of};
use upcalls::{ARRAYCOPY_SIGNATURE, Argument};

export! {
    fn hook_jni(
        barriers: JClass, shared_object: JClass, address_offset: jlong, has_address: jlong, data_bits: jlong,
        length_distance: jint, probe: jint[]
    ) -> jboolean;
    fn enter_monitor(object: JObject);
    fn exit_monitor(object: JObject);
}

// This follows every call of a native method, so it avoids the cost of an `Env`.
export! {
    raw fn finish_call() -> jboolean;
}

/// What the hooks know about the Java side. It is set before the first hook can run.
struct Runtime {
    tools: Tools,
    methods: upcalls::Methods,
    shared_object: Object,
    /// The field of `SharedObject` that has its address or its state.
    address: FieldId,
    layout: arrays::Layout,
    /// `System.arraycopy`, which has no barriers.
    arraycopy: MethodId,
}

static RUNTIME: OnceLock<Runtime> = OnceLock::new();

fn runtime() -> &'static Runtime {
    RUNTIME.get().unwrap_or_else(|| fail("the JNI hooks are not installed"))
}

/// The first argument of a hook, which takes up two registers.
#[derive(Clone, Copy)]
#[repr(C)]
struct Call {
    jni: Jni,
    return_address: usize,
}

impl Call {
    /// The JDK's native methods have guards instead, and a debugger must work while Java code is suspended.
    fn is_exempt(self) -> bool {
        callers::at(self.return_address) == Caller::Exempt
    }

    /// Java2D needs only the hooks for fields and arrays. Its weak references would keep images for ever.
    fn is_from_application(self) -> bool {
        callers::at(self.return_address) == Caller::Application
    }
}

/// Returns the address of a JNI function that inserts its return address after the `JNIEnv`, and jumps to a
/// hook. No hooked function has more than five arguments, so all of them stay in registers.
macro_rules! entry {
    ($hook:path) => {{
        // SAFETY: the code only moves arguments between registers, as the hook's signature requires.
        #[unsafe(naked)]
        extern "C" fn entry() {
            #[cfg(target_arch = "x86_64")]
            std::arch::naked_asm!(
                "mov r9, r8", "mov r8, rcx", "mov rcx, rdx", "mov rdx, rsi", "mov rsi, [rsp]", "jmp {}",
                sym $hook
            );
            #[cfg(target_arch = "aarch64")]
            std::arch::naked_asm!(
                "mov x5, x4", "mov x4, x3", "mov x3, x2", "mov x2, x1", "mov x1, x30", "b {}",
                sym $hook
            );
        }
        entry as *const () as usize
    }};
}

fn replace_functions(table: &mut [usize]) {
    macro_rules! replace {
        ($($name:ident $(as $type:ty)? => $hook:path,)*) => {
            $(table[index_of!($name $(as $type)?)] = entry!($hook);)*
        };
    }
    macro_rules! replace_for_fields {
        ($($type:ty),*) => {$(replace! {
            GetIntField as $type => fields::get::<$type>,
            SetIntField as $type => fields::set::<$type>,
            GetStaticIntField as $type => fields::get_static::<$type>,
            SetStaticIntField as $type => fields::set_static::<$type>,
        })*};
    }
    macro_rules! replace_for_arrays {
        ($($type:ty),*) => {$(replace! {
            GetIntArrayElements as $type => arrays::get_elements::<$type>,
            ReleaseIntArrayElements as $type => arrays::release_elements::<$type>,
            GetIntArrayRegion as $type => arrays::get_region::<$type>,
            SetIntArrayRegion as $type => arrays::set_region::<$type>,
        })*};
    }
    replace_for_fields!(Object, u8, i8, u16, i16, i32, i64, f32, f64);
    replace_for_arrays!(u8, i8, u16, i16, i32, i64, f32, f64);
    replace! {
        DefineClass => define_class,
        GetStaticMethodID => get_static_method_id,
        FromReflectedMethod => from_reflected_method,
        GetStaticFieldID => fields::get_static_id,
        FromReflectedField => fields::from_reflected,
        GetArrayLength => arrays::get_length,
        GetObjectArrayElement => arrays::get_reference,
        SetObjectArrayElement => arrays::set_reference,
        GetPrimitiveArrayCritical => arrays::get_critical,
        ReleasePrimitiveArrayCritical => arrays::release_critical,
        MonitorEnter => monitor_enter,
        MonitorExit => monitor_exit,
        NewWeakGlobalRef => new_weak_reference,
    }
}

#[expect(clippy::too_many_arguments, reason = "JNI adds two")]
fn hook_jni(
    env: &mut Env<'_>,
    _: JClass<'_>,
    barriers: JClass<'_>,
    shared_object: JClass<'_>,
    address_offset: jlong,
    has_address: jlong,
    data_bits: jlong,
    length_distance: jint,
    probe: JIntArray<'_>,
) -> Outcome<jboolean> {
    let tools = Tools::of(&env.get_java_vm()?);
    let jni = Jni::keep_originals(env);
    let shared_object = jni.new_global(Object::of(&shared_object));
    let address = jni.field_id(shared_object, c"$scifs$address".as_ptr(), c"J".as_ptr());
    if address.offset() != Some(address_offset) || !arrays::can_read_header(jni, Object::of(&probe)) {
        return Ok(false);
    }
    callers::locate_jdk(tools.code_address());
    let methods = upcalls::Methods::of(jni, Object::of(&barriers));
    let layout = arrays::Layout { has_address, data_bits, length_distance: length_distance as usize };
    let system = jni.find_class(c"java/lang/System".as_ptr());
    let arraycopy = jni.static_method_id(system, c"arraycopy".as_ptr(), ARRAYCOPY_SIGNATURE.as_ptr());
    RUNTIME.get_or_init(|| Runtime { tools, methods, shared_object, address, layout, arraycopy });
    tools.edit_jni_table(replace_functions);
    Ok(true)
}

fn finish_call(env: EnvUnowned<'_>, _: JClass<'_>) -> jboolean {
    // A method may keep its critical region when it returns. Java code runs then anyway.
    if upcalls::is_in_critical_region() {
        upcalls::leave_all_regions(Jni::of(env.as_raw()));
    }
    std::io::Error::last_os_error().raw_os_error() == Some(libc::EFAULT)
}

fn enter_monitor(env: &mut Env<'_>, _: JClass<'_>, object: JObject<'_>) -> Outcome<()> {
    Jni::of(env.get_raw()).monitor_enter(Object::of(&object));
    Ok(())
}

fn exit_monitor(env: &mut Env<'_>, _: JClass<'_>, object: JObject<'_>) -> Outcome<()> {
    Jni::of(env.get_raw()).monitor_exit(Object::of(&object));
    Ok(())
}

extern "C" fn define_class(
    call: Call,
    name: *const c_char,
    loader: Object,
    bytes: usize,
    length: jint,
) -> Object {
    // The agent rewrites the classes of the boot loader.
    if !call.is_from_application() || loader.is_null() {
        return call.jni.define_class(name, loader, bytes, length);
    }
    // A null name gives a null string.
    let name = call.jni.new_string(name);
    let class = upcalls::define_class(call.jni, loader, name, bytes, length);
    call.jni.delete_local(name);
    class
}

extern "C" fn get_static_method_id(
    call: Call,
    class: Object,
    name: *const c_char,
    signature: *const c_char,
) -> MethodId {
    redirect(call, call.jni.static_method_id(class, name, signature))
}

extern "C" fn from_reflected_method(call: Call, method: Object) -> MethodId {
    redirect(call, call.jni.reflected_method_id(method))
}

/// Replaces `System.arraycopy`, as the rewriter does. HotSpot finds a static method by its ID alone.
fn redirect(call: Call, method: MethodId) -> MethodId {
    let runtime = runtime();
    if method == runtime.arraycopy && call.is_from_application() { runtime.methods.arraycopy } else { method }
}

extern "C" fn monitor_enter(call: Call, object: Object) -> jint {
    if !call.is_from_application() || object.is_null() {
        return call.jni.monitor_enter(object);
    }
    upcalls::call::<()>(call.jni, runtime().methods.enter, &[Argument::Object(object)]);
    JNI_OK
}

extern "C" fn monitor_exit(call: Call, object: Object) -> jint {
    let has_exited = call.is_from_application()
        && upcalls::call::<u8>(call.jni, runtime().methods.exit, &[Argument::Object(object)]) != 0;
    // The JVM throws the exception for a monitor that the thread does not hold.
    if has_exited { JNI_OK } else { call.jni.monitor_exit(object) }
}

extern "C" fn new_weak_reference(call: Call, object: Object) -> Object {
    if call.is_from_application() && !object.is_null() {
        upcalls::notify(call.jni, runtime().methods.observe, &[Argument::Object(object)]);
    }
    call.jni.new_weak(object)
}

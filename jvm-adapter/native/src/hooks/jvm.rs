//! The JVM's own JNI functions, and the few functions of JVMTI that the hooks need.
//!
//! The `jni` crate cannot serve here: it calls through the table that has the hooks, and takes a `jboolean`
//! to be zero or one.

use std::ffi::{c_char, c_void};
use std::ptr;
use std::sync::OnceLock;

use jni::objects::JObject;
use jni::sys::{JNI_OK, jint, jlong, jvalue};
use jni::{Env, JavaVM};

use crate::failure::fail;

/// Returns the position of a function in the JNI table. `GetIntField as T` is the function for the type `T`
/// in the same family.
macro_rules! index_of {
    ($name:ident) => {
        std::mem::offset_of!(jni::sys::JNINativeInterface_, v1_2.$name) / size_of::<usize>()
    };
    ($name:ident as $type:ty) => {
        index_of!($name) + <$type as Value>::POSITION - <i32 as Value>::POSITION
    };
}
pub(super) use index_of;

/// The start of the JNI table, which has every function used here. Later JDKs append to it.
const FUNCTIONS: usize = index_of!(ExceptionCheck) + 1;

static ORIGINALS: OnceLock<[usize; FUNCTIONS]> = OnceLock::new();

/// A type for which JNI has a function in each family, such as `Get<Type>Field`.
pub(super) trait Value: Copy {
    /// The families list `Object` if they have it, then the primitive types, and then `void`.
    const POSITION: usize;
}

macro_rules! values {
    ($($type:ty = $position:literal),*) => {
        $(impl Value for $type { const POSITION: usize = $position; })*
    };
}
values!(Object = 0, u8 = 1, i8 = 2, u16 = 3, i16 = 4, i32 = 5, i64 = 6, f32 = 7, f64 = 8, () = 9);

/// A local, global or weak reference.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(super) struct Object(usize);

impl Object {
    pub(super) fn of(object: &JObject<'_>) -> Self {
        Self(object.as_raw().expose_provenance())
    }

    pub(super) fn is_null(self) -> bool {
        self.0 == 0
    }

    pub(super) fn argument(self) -> jvalue {
        jvalue { l: ptr::with_exposed_provenance_mut(self.0) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(transparent)]
pub(super) struct FieldId(usize);

impl FieldId {
    /// HotSpot's ID of an instance field is its offset with two flags. That of a static one is a pointer.
    pub(super) fn offset(self) -> Option<jlong> {
        (self.0 & 2 != 0).then_some((self.0 >> 2) as jlong)
    }

    pub(super) fn is_null(self) -> bool {
        self.0 == 0
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
pub(super) struct MethodId(usize);

/// The `JNIEnv` of the current thread.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(super) struct Jni(*mut jni::sys::JNIEnv);

macro_rules! functions {
    ($(fn $name:ident $(<$type:ident>)? ($($argument:ident: $kind:ty),*) $(-> $result:ty)? = $index:expr;)*) => {
        $(pub(super) fn $name $(<$type: Value>)? (self, $($argument: $kind),*) $(-> $result)? {
            let originals = ORIGINALS.get().unwrap_or_else(|| fail("the JNI hooks are not installed"));
            // SAFETY: the function has this signature in `jni.h`. Its arguments come from the JVM, or from
            // native code that has promised the JVM that they are valid.
            unsafe {
                let function = std::mem::transmute::<usize, unsafe extern "C" fn(Self, $($kind),*) $(-> $result)?>(
                    originals[$index],
                );
                function(self, $($argument),*)
            }
        })*
    };
}

impl Jni {
    pub(super) fn of(env: *mut jni::sys::JNIEnv) -> Self {
        Self(env)
    }

    /// Must precede the installation of the hooks.
    pub(super) fn keep_originals(env: &Env<'_>) -> Self {
        let env = env.get_raw();
        // SAFETY: a `JNIEnv` points to the table, which is at least this long in every supported JDK.
        ORIGINALS.get_or_init(|| unsafe { *(*env).cast() });
        Self(env)
    }

    functions! {
        fn new_global(object: Object) -> Object = index_of!(NewGlobalRef);
        fn new_weak(object: Object) -> Object = index_of!(NewWeakGlobalRef);
        fn delete_global(object: Object) = index_of!(DeleteGlobalRef);
        fn delete_local(object: Object) = index_of!(DeleteLocalRef);
        fn find_class(name: *const c_char) -> Object = index_of!(FindClass);
        fn class_of(object: Object) -> Object = index_of!(GetObjectClass);
        fn is_instance(object: Object, class: Object) -> bool = index_of!(IsInstanceOf);
        fn new_string(text: *const c_char) -> Object = index_of!(NewStringUTF);
        fn define_class(name: *const c_char, loader: Object, bytes: usize, length: jint) -> Object =
            index_of!(DefineClass);
        fn monitor_enter(object: Object) -> jint = index_of!(MonitorEnter);
        fn monitor_exit(object: Object) -> jint = index_of!(MonitorExit);

        fn pending_exception() -> Object = index_of!(ExceptionOccurred);
        fn clear_exception() = index_of!(ExceptionClear);
        fn throw(exception: Object) -> jint = index_of!(Throw);

        fn static_method_id(class: Object, name: *const c_char, signature: *const c_char) -> MethodId =
            index_of!(GetStaticMethodID);
        fn reflected_method_id(method: Object) -> MethodId = index_of!(FromReflectedMethod);
        // This family has three functions for each type.
        fn call_static<T>(class: Object, method: MethodId, arguments: *const jvalue) -> T =
            index_of!(CallStaticObjectMethodA) + 3 * T::POSITION;

        fn field_id(class: Object, name: *const c_char, signature: *const c_char) -> FieldId =
            index_of!(GetFieldID);
        fn static_field_id(class: Object, name: *const c_char, signature: *const c_char) -> FieldId =
            index_of!(GetStaticFieldID);
        fn reflected_field_id(field: Object) -> FieldId = index_of!(FromReflectedField);
        fn get_field<T>(object: Object, id: FieldId) -> T = index_of!(GetIntField as T);
        fn set_field<T>(object: Object, id: FieldId, value: T) = index_of!(SetIntField as T);
        fn get_static<T>(class: Object, id: FieldId) -> T = index_of!(GetStaticIntField as T);
        fn set_static<T>(class: Object, id: FieldId, value: T) = index_of!(SetStaticIntField as T);

        fn length(array: Object) -> jint = index_of!(GetArrayLength);
        fn get_reference(array: Object, index: jint) -> Object = index_of!(GetObjectArrayElement);
        fn set_reference(array: Object, index: jint, value: Object) = index_of!(SetObjectArrayElement);
        fn get_elements<T>(array: Object, is_copy: Option<&mut u8>) -> *mut T =
            index_of!(GetIntArrayElements as T);
        fn release_elements<T>(array: Object, elements: *mut T, mode: jint) =
            index_of!(ReleaseIntArrayElements as T);
        fn get_region<T>(array: Object, start: jint, count: jint, buffer: *mut T) =
            index_of!(GetIntArrayRegion as T);
        fn set_region<T>(array: Object, start: jint, count: jint, buffer: *const T) =
            index_of!(SetIntArrayRegion as T);
        fn get_critical(array: Object, is_copy: Option<&mut u8>) -> *mut u8 =
            index_of!(GetPrimitiveArrayCritical);
        fn release_critical(array: Object, elements: *mut u8, mode: jint) =
            index_of!(ReleasePrimitiveArrayCritical);
    }
}

/// A `jvmtiEnv`, which every thread may use.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(super) struct Tools(usize);

/// The number is the one in `jvmti.h`, which counts from one.
macro_rules! tool_functions {
    ($(fn $name:ident($($argument:ident: $kind:ty),*) = $number:literal;)*) => {
        $(fn $name(self, $($argument: $kind),*) {
            // SAFETY: the function has this signature in `jvmti.h`, and its arguments come from the JVM.
            let error = unsafe {
                let function = std::mem::transmute::<usize, unsafe extern "C" fn(Self, $($kind),*) -> jint>(
                    self.function($number),
                );
                function(self, $($argument),*)
            };
            if error != 0 {
                fail(format!("JVMTI's function {} has failed with error {error}", $number));
            }
        })*
    };
}

impl Tools {
    const VERSION: jint = 0x3001_0000;
    const ACC_VOLATILE: jint = 0x40;

    tool_functions! {
        fn deallocate(memory: *mut c_void) = 47;
        fn get_field_name(class: Object, id: FieldId, name: &mut *mut c_char, signature: usize, generic: usize) = 60;
        fn get_field_declaring_class(class: Object, id: FieldId, declaring: &mut Object) = 61;
        fn get_field_modifiers(class: Object, id: FieldId, modifiers: &mut jint) = 62;
        fn set_jni_function_table(table: *const usize) = 120;
        fn get_jni_function_table(table: &mut *mut usize) = 121;
    }

    pub(super) fn of(vm: &JavaVM) -> Self {
        let vm = vm.get_raw();
        let mut env = ptr::null_mut();
        // SAFETY: the pointer is that of the running JVM.
        if unsafe { ((**vm).v1_2.GetEnv)(vm, &mut env, Self::VERSION) } != JNI_OK {
            fail("native libraries need a JVM that has JVMTI");
        }
        Self(env.expose_provenance())
    }

    fn function(self, number: usize) -> usize {
        // SAFETY: a `jvmtiEnv` points to its table, and callers pass the number of a function.
        unsafe { *(*ptr::with_exposed_provenance::<*const usize>(self.0)).add(number - 1) }
    }

    /// Returns an address in `libjvm.so`.
    pub(super) fn code_address(self) -> usize {
        self.function(47)
    }

    /// Changes the JVM's copy of its table, which has the right length for this JDK, and installs that.
    pub(super) fn edit_jni_table(self, edit: impl FnOnce(&mut [usize])) {
        let mut table = ptr::null_mut();
        self.get_jni_function_table(&mut table);
        // SAFETY: the JVM has allocated the copy for this caller, and it is at least this long.
        edit(unsafe { std::slice::from_raw_parts_mut(table, FUNCTIONS) });
        self.set_jni_function_table(table);
        self.deallocate(table.cast());
    }

    pub(super) fn is_volatile(self, class: Object, id: FieldId) -> bool {
        let mut modifiers = 0;
        self.get_field_modifiers(class, id, &mut modifiers);
        modifiers & Self::ACC_VOLATILE != 0
    }

    /// Returns local references to the class that declares a static field, and to the field's name.
    pub(super) fn describe_static(self, jni: Jni, id: FieldId) -> (Object, Object) {
        // HotSpot finds a static field by its ID alone, so any class will do.
        let class = super::runtime().shared_object;
        let mut declaring = Object(0);
        self.get_field_declaring_class(class, id, &mut declaring);
        let mut text = ptr::null_mut();
        self.get_field_name(declaring, id, &mut text, 0, 0);
        let name = jni.new_string(text);
        self.deallocate(text.cast());
        (declaring, name)
    }
}

//! The hooks for instance fields and static fields.

use std::collections::BTreeMap;
use std::ffi::c_char;

use jni::sys::jlong;
use parking_lot::RwLock;

use super::jvm::{FieldId, Jni, Object, Value};
use super::upcalls::{self, Argument};
use super::{Call, runtime};
use crate::failure::fail;

/// A field as `Unsafe` knows it. The base of a static one is its class.
#[derive(Clone, Copy)]
pub(super) struct Place {
    base: Object,
    offset: jlong,
}

impl Place {
    fn of_instance(object: Object, id: FieldId) -> Self {
        let offset =
            id.offset().unwrap_or_else(|| fail("native code has used a static field as an instance field"));
        Self { base: object, offset }
    }
}

/// The shared static fields for which native code has an ID. Each keeps its class, and so its ID, alive.
static STATICS: RwLock<BTreeMap<FieldId, Place>> = RwLock::new(BTreeMap::new());

/// The value of a field, with its barriers.
pub(super) trait Content: Value {
    fn load(jni: Jni, place: Place) -> Self;

    fn store(self, jni: Jni, place: Place);

    fn may_be_unresolved(self) -> bool {
        false
    }

    fn discard(self, _: Jni) {}
}

impl Content for Object {
    fn load(jni: Jni, place: Place) -> Self {
        let arguments = [Argument::Object(place.base), Argument::Long(place.offset)];
        upcalls::call(jni, runtime().methods.get_reference, &arguments)
    }

    fn store(self, jni: Jni, place: Place) {
        let arguments = [Argument::Object(place.base), Argument::Long(place.offset), Argument::Object(self)];
        upcalls::notify(jni, runtime().methods.put_reference, &arguments);
    }

    fn may_be_unresolved(self) -> bool {
        self.is_null()
    }

    fn discard(self, jni: Jni) {
        jni.delete_local(self);
    }
}

macro_rules! primitives {
    ($($type:ty: $to_bits:expr, $from_bits:expr;)*) => {
        $(impl Content for $type {
            fn load(jni: Jni, place: Place) -> Self {
                $from_bits(load_bits(jni, place, size_of::<Self>()) as _)
            }

            fn store(self, jni: Jni, place: Place) {
                store_bits(jni, place, size_of::<Self>(), $to_bits(self) as jlong);
            }
        })*
    };
}

primitives! {
    // The JVM keeps only the lowest bit of a boolean.
    u8: |value| value & 1, |bits: u8| bits;
    i8: i8::cast_unsigned, u8::cast_signed;
    u16: u16::cast_signed, i16::cast_unsigned;
    i16: i16::cast_unsigned, u16::cast_signed;
    i32: i32::cast_unsigned, u32::cast_signed;
    i64: i64::cast_unsigned, u64::cast_signed;
    f32: f32::to_bits, f32::from_bits;
    f64: f64::to_bits, f64::from_bits;
}

fn load_bits(jni: Jni, place: Place, bytes: usize) -> jlong {
    let shift = Argument::Int(bytes.ilog2() as i32);
    upcalls::call(
        jni,
        runtime().methods.get,
        &[Argument::Object(place.base), Argument::Long(place.offset), shift],
    )
}

fn store_bits(jni: Jni, place: Place, bytes: usize, bits: jlong) {
    let shift = Argument::Int(bytes.ilog2() as i32);
    let arguments = [Argument::Object(place.base), Argument::Long(place.offset), shift, Argument::Long(bits)];
    upcalls::notify(jni, runtime().methods.put, &arguments);
}

fn can_be_shared(call: Call, object: Object) -> bool {
    !call.is_exempt() && call.jni.is_instance(object, runtime().shared_object)
}

/// Returns the address of a shared object, zero for an ordinary one, and otherwise one of Java's `States`.
fn state_of(jni: Jni, object: Object) -> jlong {
    jni.get_field(object, runtime().address)
}

pub(super) extern "C" fn get<T: Content>(call: Call, object: Object, id: FieldId) -> T {
    // The test follows the load, because sharing an object can clear its references.
    let own = call.jni.get_field(object, id);
    if !can_be_shared(call, object) || state_of(call.jni, object) <= 0 {
        return own;
    }
    load_shared(call.jni, Place::of_instance(object, id), id, own)
}

fn load_shared<T: Content>(jni: Jni, place: Place, id: FieldId, own: T) -> T {
    // Libraries read fields in critical regions although JNI forbids it, and the mirror has most values.
    if upcalls::is_in_critical_region() && !own.may_be_unresolved() && !is_volatile(jni, place, id) {
        return own;
    }
    own.discard(jni);
    T::load(jni, place)
}

fn is_volatile(jni: Jni, place: Place, id: FieldId) -> bool {
    if id.offset().is_none() {
        return runtime().tools.is_volatile(place.base, id);
    }
    let class = jni.class_of(place.base);
    let is_volatile = runtime().tools.is_volatile(class, id);
    jni.delete_local(class);
    is_volatile
}

pub(super) extern "C" fn set<T: Content>(call: Call, object: Object, id: FieldId, value: T) {
    let jni = call.jni;
    if !can_be_shared(call, object) {
        return jni.set_field(object, id, value);
    }
    // In a critical region the barrier runs later, but the thread must see its own store at once.
    if state_of(jni, object) == 0 || upcalls::is_in_critical_region() {
        jni.set_field(object, id, value);
        // If another thread has begun to share the object meanwhile, its copy may lack the store.
        if state_of(jni, object) == 0 {
            return;
        }
    }
    value.store(jni, Place::of_instance(object, id));
}

fn shared_static(call: Call, id: FieldId) -> Option<Place> {
    if call.is_exempt() { None } else { STATICS.read().get(&id).copied() }
}

pub(super) extern "C" fn get_static<T: Content>(call: Call, class: Object, id: FieldId) -> T {
    let own = call.jni.get_static(class, id);
    shared_static(call, id).map_or(own, |place| load_shared(call.jni, place, id, own))
}

pub(super) extern "C" fn set_static<T: Content>(call: Call, class: Object, id: FieldId, value: T) {
    let place = shared_static(call, id);
    if place.is_none() || upcalls::is_in_critical_region() {
        call.jni.set_static(class, id, value);
    }
    if let Some(place) = place {
        value.store(call.jni, place);
    }
}

pub(super) extern "C" fn get_static_id(
    call: Call,
    class: Object,
    name: *const c_char,
    signature: *const c_char,
) -> FieldId {
    let id = call.jni.static_field_id(class, name, signature);
    remember_if_shared(call, id);
    id
}

pub(super) extern "C" fn from_reflected(call: Call, field: Object) -> FieldId {
    let id = call.jni.reflected_field_id(field);
    remember_if_shared(call, id);
    id
}

fn remember_if_shared(call: Call, id: FieldId) {
    let is_static = !id.is_null() && id.offset().is_none();
    if !is_static || call.is_exempt() || shared_static(call, id).is_some() {
        return;
    }
    let jni = call.jni;
    let (class, name) = runtime().tools.describe_static(jni, id);
    let arguments = [Argument::Object(class), Argument::Object(name)];
    let offset = upcalls::call(jni, runtime().methods.static_offset, &arguments);
    if offset >= 0 {
        let place = Place { base: jni.new_global(class), offset };
        STATICS.write().insert(id, place);
    }
    jni.delete_local(class);
    jni.delete_local(name);
}

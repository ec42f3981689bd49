//! The hooks for arrays.
//!
//! The JVM's own functions serve a replicated array, whose stores only have to be recorded afterwards. The
//! Java object of a paged array is empty, so the hooks use its elements in the shared heap.

use std::collections::BTreeMap;
use std::ptr;

use jni::sys::{JNI_ABORT, JNI_COMMIT, jint, jlong};
use parking_lot::Mutex;

use super::jvm::{Jni, Object, Value};
use super::upcalls::{self, Argument};
use super::{Call, runtime};
use crate::PAGE_BYTES;

/// The distances from the first element of a Java array back to its mark word and to its length.
const MARK_DISTANCE: usize = 16;
const LENGTH_DISTANCE: usize = 4;

/// The copies of paged arrays that native code has not released yet, by their address.
static COPIES: Mutex<BTreeMap<usize, Vec<u64>>> = Mutex::new(BTreeMap::new());

/// How Java's `Marks` and `Header` describe a shared array.
pub(super) struct Layout {
    /// The flag of a mark word that has the address of the elements.
    pub(super) has_address: jlong,
    /// The bits of the mark word that have that address, in units of 16 bytes.
    pub(super) data_bits: jlong,
    pub(super) length_distance: usize,
}

/// Reads a part of an array's header. Unlike an upcall, that is cheap and works in a critical region.
fn read_header<T>(jni: Jni, array: Object, distance: usize) -> T {
    let elements = jni.get_critical(array, None);
    // SAFETY: the header precedes the elements, and the array cannot move until it is released. With
    // `-Xcheck:jni`, the header of the JVM's guarded copy is there instead.
    let value = unsafe { elements.sub(distance).cast::<T>().read_volatile() };
    jni.release_critical(array, elements, JNI_ABORT);
    value
}

/// Returns false if the JVM gives out copies of arrays in critical regions.
pub(super) fn can_read_header(jni: Jni, probe: Object) -> bool {
    read_header::<jint>(jni, probe, LENGTH_DISTANCE) == jni.length(probe)
}

fn is_shared(call: Call, array: Object) -> bool {
    !call.is_exempt() && read_header::<jlong>(call.jni, array, MARK_DISTANCE) < 0
}

/// Follows stores to elements. The test must not precede them, because any thread may share the array.
fn record_stores(call: Call, array: Object, start: jint, count: jint) {
    if is_shared(call, array) {
        let arguments = [Argument::Object(array), Argument::Int(start), Argument::Int(count)];
        upcalls::notify(call.jni, runtime().methods.after_stores, &arguments);
    }
}

/// The elements of a paged array. They stay in place while native code has a reference to the array.
struct Paged {
    data: *mut u8,
    length: jint,
}

impl Paged {
    fn of(call: Call, array: Object) -> Option<Self> {
        if call.is_exempt() || call.jni.length(array) > 0 {
            return None;
        }
        let mark: jlong = read_header(call.jni, array, MARK_DISTANCE);
        if mark >= 0 {
            return None;
        }
        let layout = &runtime().layout;
        let address = if mark & layout.has_address != 0 {
            (mark & layout.data_bits) >> layout.data_bits.trailing_zeros() << 4
        } else {
            upcalls::call(call.jni, runtime().methods.data, &[Argument::Object(array)])
        };
        let data = ptr::with_exposed_provenance_mut::<u8>(address as usize);
        // SAFETY: the header of a live array in the shared heap precedes its elements.
        let length = unsafe { data.sub(layout.length_distance).cast::<jint>().read() };
        Some(Self { data, length })
    }

    /// Returns the start of a region, or throws the JVM's exception if that is out of bounds.
    fn region<T>(&self, jni: Jni, start: jint, count: jint) -> Option<*mut u8> {
        if start >= 0 && count >= 0 && start <= self.length - count {
            return Some(self.data.wrapping_add(start as usize * size_of::<T>()));
        }
        let arguments = [start, count, self.length].map(Argument::Int);
        let exception = upcalls::call(jni, runtime().methods.out_of_bounds, &arguments);
        jni.throw(exception);
        jni.delete_local(exception);
        None
    }

    fn bytes<T>(&self) -> usize {
        self.length as usize * size_of::<T>()
    }

    /// Overwrites all elements. It skips what is equal, because a store takes a page from the other nodes.
    fn overwrite<T>(&self, copy: &[u64]) {
        let bytes = self.bytes::<T>().min(size_of_val(copy));
        for start in (0..bytes).step_by(PAGE_BYTES) {
            let count = PAGE_BYTES.min(bytes - start);
            // SAFETY: the range is within both the array and its copy.
            unsafe {
                let (source, target) = (copy.as_ptr().cast::<u8>().add(start), self.data.add(start));
                if libc::memcmp(source.cast(), target.cast(), count) != 0 {
                    ptr::copy_nonoverlapping(source, target, count);
                }
            }
        }
    }
}

pub(super) extern "C" fn get_length(call: Call, array: Object) -> jint {
    match call.jni.length(array) {
        0 => Paged::of(call, array).map_or(0, |paged| paged.length),
        length => length,
    }
}

fn has_index(jni: Jni, array: Object, index: jint) -> bool {
    (0..jni.length(array)).contains(&index)
}

pub(super) extern "C" fn get_reference(call: Call, array: Object, index: jint) -> Object {
    let own = call.jni.get_reference(array, index);
    if own.is_null() && is_shared(call, array) && has_index(call.jni, array, index) {
        let arguments = [Argument::Object(array), Argument::Int(index)];
        return upcalls::call(call.jni, runtime().methods.get_element, &arguments);
    }
    own
}

pub(super) extern "C" fn set_reference(call: Call, array: Object, index: jint, value: Object) {
    call.jni.set_reference(array, index, value);
    if is_shared(call, array) && has_index(call.jni, array, index) {
        let arguments = [Argument::Object(array), Argument::Int(index), Argument::Object(value)];
        upcalls::notify(call.jni, runtime().methods.put_element, &arguments);
    }
}

pub(super) extern "C" fn get_region<T: Value>(
    call: Call,
    array: Object,
    start: jint,
    count: jint,
    buffer: *mut T,
) {
    let Some(paged) = Paged::of(call, array) else {
        return call.jni.get_region(array, start, count, buffer);
    };
    if let Some(region) = paged.region::<T>(call.jni, start, count) {
        // SAFETY: the region is within the array, and native code passes a buffer of the same size.
        unsafe { ptr::copy(region, buffer.cast(), count as usize * size_of::<T>()) };
    }
}

pub(super) extern "C" fn set_region<T: Value>(
    call: Call,
    array: Object,
    start: jint,
    count: jint,
    buffer: *const T,
) {
    if let Some(paged) = Paged::of(call, array) {
        let Some(region) = paged.region::<T>(call.jni, start, count) else {
            return;
        };
        // SAFETY: the region is within the array, and native code passes a buffer of the same size.
        unsafe { ptr::copy(buffer.cast(), region, count as usize * size_of::<T>()) };
    } else {
        call.jni.set_region(array, start, count, buffer);
    }
    record_stores(call, array, start, count);
}

/// Returns a copy, like HotSpot. Programs rely on that when they discard their changes with `JNI_ABORT`.
pub(super) extern "C" fn get_elements<T: Value>(
    call: Call,
    array: Object,
    is_copy: Option<&mut u8>,
) -> *mut T {
    let Some(paged) = Paged::of(call, array).filter(|paged| paged.length > 0) else {
        return call.jni.get_elements(array, is_copy);
    };
    let mut copy = vec![0_u64; paged.bytes::<T>().div_ceil(size_of::<u64>())];
    let elements = copy.as_mut_ptr().cast::<T>();
    // SAFETY: the copy has room for all elements.
    unsafe { ptr::copy_nonoverlapping(paged.data, elements.cast(), paged.bytes::<T>()) };
    COPIES.lock().insert(elements.addr(), copy);
    if let Some(is_copy) = is_copy {
        *is_copy = 1;
    }
    elements
}

pub(super) extern "C" fn release_elements<T: Value>(call: Call, array: Object, elements: *mut T, mode: jint) {
    let paged = Paged::of(call, array);
    let copy = paged.as_ref().and_then(|_| COPIES.lock().remove(&elements.addr()));
    if let (Some(paged), Some(copy)) = (paged, copy) {
        if mode != JNI_ABORT {
            paged.overwrite::<T>(&copy);
        }
        if mode == JNI_COMMIT {
            COPIES.lock().insert(elements.addr(), copy);
        }
    } else {
        call.jni.release_elements(array, elements, mode);
    }
    if mode != JNI_ABORT {
        record_stores(call, array, 0, jint::MAX);
    }
}

pub(super) extern "C" fn get_critical(call: Call, array: Object, is_copy: Option<&mut u8>) -> *mut u8 {
    let paged = Paged::of(call, array);
    // A paged array enters the JVM's region too, so that every release can leave that.
    let own = call.jni.get_critical(array, is_copy);
    if !call.is_exempt() {
        upcalls::enter_critical_region();
    }
    paged.map_or(own, |paged| paged.data)
}

pub(super) extern "C" fn release_critical(call: Call, array: Object, elements: *mut u8, mode: jint) {
    // HotSpot ignores the pointer and the mode. It has made no copy, so even `JNI_ABORT` keeps the stores.
    call.jni.release_critical(array, elements, mode);
    if !call.is_exempt() {
        upcalls::leave_critical_region(call.jni);
    }
    record_stores(call, array, 0, jint::MAX);
}

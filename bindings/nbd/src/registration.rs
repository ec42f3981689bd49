//! The table of callbacks that nbdkit loads. The `nbdkit` crate has no binding for `list_exports`, which
//! follows its last field in `struct nbdkit_plugin`, so this module appends it.

#![allow(unsafe_code)]

use std::ffi::{c_char, c_int, c_void};

use crate::export::Export;

#[repr(C)]
struct Plugin {
    base: nbdkit::Plugin,
    list_exports: extern "C" fn(read_only: c_int, is_tls: c_int, exports: *mut c_void) -> c_int,
}

unsafe extern "C" {
    fn nbdkit_add_export(exports: *mut c_void, name: *const c_char, description: *const c_char) -> c_int;
}

#[unsafe(no_mangle)]
extern "C" fn plugin_init() -> *const Plugin {
    let callbacks = nbdkit::Builder {
        can_fua: true,
        can_multi_conn: true,
        can_write: true,
        config: true,
        config_complete: true,
        extents: true,
        flush: true,
        thread_model: true,
        trim: true,
        write_at: true,
        zero: true,
        ..Default::default()
    };
    // SAFETY: `into_ptr` returns a leaked box, to which nothing else refers.
    let mut base = unsafe { callbacks.into_ptr::<Export>().read() };
    base._struct_size = size_of::<Plugin>() as u64;
    Box::into_raw(Box::new(Plugin { base, list_exports }))
}

extern "C" fn list_exports(_read_only: c_int, _is_tls: c_int, exports: *mut c_void) -> c_int {
    match crate::directory().and_then(|directory| Ok(directory.names()?)) {
        Ok(names) => {
            // SAFETY: `exports` is valid during this callback, and nbdkit copies the name.
            let add = |name| unsafe { nbdkit_add_export(exports, name, std::ptr::null()) };
            if names.iter().all(|name| add(name.as_ptr()) == 0) { 0 } else { -1 }
        }
        Err(error) => {
            eprintln!("scifs: cannot list the exports: {error}");
            -1
        }
    }
}

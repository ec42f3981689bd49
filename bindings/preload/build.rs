//! Keeps the library loaded after dlclose, because it registers handlers for fork and for thread exit.

fn main() {
    println!("cargo::rustc-cdylib-link-arg=-Wl,-z,nodelete");
}

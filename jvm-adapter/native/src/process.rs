//! The native methods for the private memory and the threads of this process.

use jni::objects::JClass;
use jni::sys::jlong;
use jni::{Env, NativeMethod, native_method};
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous};
use rustix::thread::{MembarrierCommand, membarrier};

use crate::Outcome;
use crate::failure::fail;

export! {
    fn reserve(bytes: jlong) -> jlong;
    fn discard(address: jlong, bytes: jlong);
    fn fence_all_threads();
}

fn reserve(_: &mut Env<'_>, _: JClass<'_>, bytes: jlong) -> Outcome<jlong> {
    let bytes = bytes as usize;
    let protection = ProtFlags::READ | ProtFlags::WRITE;
    let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
    // SAFETY: the kernel chooses the address, so no existing mapping is replaced.
    let start = unsafe { mmap_anonymous(std::ptr::null_mut(), bytes, protection, flags) };
    let start = start.unwrap_or_else(|error| {
        fail(format!(
            "cannot reserve {bytes} bytes of addresses: {error}; lower --heap, raise `ulimit -v`, or set \
             vm.overcommit_memory to 0"
        ))
    });
    // The range is used sparsely, so a huge page would mostly be wasted. Some kernels have none.
    // SAFETY: the advice does not change the contents of the new mapping.
    let _ = unsafe { madvise(start, bytes, Advice::LinuxNoHugepage) };
    Ok(start.expose_provenance() as jlong)
}

fn discard(_: &mut Env<'_>, _: JClass<'_>, address: jlong, bytes: jlong) -> Outcome<()> {
    let start = std::ptr::with_exposed_provenance_mut(address as usize);
    // After a failure, the pages merely stay in use.
    // SAFETY: the caller passes whole pages from `reserve`, whose contents it no longer needs.
    let _ = unsafe { madvise(start, bytes as usize, Advice::LinuxDontNeed) };
    Ok(())
}

fn fence_all_threads(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<()> {
    let fence = || membarrier(MembarrierCommand::PrivateExpedited);
    // The first call fails, because the process has not registered yet.
    let result =
        fence().or_else(|_| membarrier(MembarrierCommand::RegisterPrivateExpedited).and_then(|()| fence()));
    if let Err(error) = result {
        fail(format!(
            "the system call membarrier failed: {error}; allow it in this container's seccomp profile"
        ));
    }
    Ok(())
}

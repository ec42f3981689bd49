//! The native methods for the private memory and the threads of this process.

use std::sync::atomic::AtomicU32;

use jni::objects::{JClass, JLongArray};
use jni::sys::{jboolean, jint, jlong};
use jni::{Env, NativeMethod, native_method};
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous};
use rustix::thread::{MembarrierCommand, futex, gettid, membarrier};

use crate::Outcome;
use crate::failure::fail;

export! {
    fn reserve(bytes: jlong) -> jlong;
    fn discard(address: jlong, bytes: jlong);
    fn sort_distinct(values: jlong[], count: jint) -> [jlong];
    fn fence_all_threads();
    fn kernel_thread_id() -> jint;
    fn thread_cpu_nanos(thread: jint) -> jlong;
    fn thread_sleeps(thread: jint) -> jlong;
    fn is_blocked_in_system_call(thread: jint) -> jboolean;
    fn local_futex_wait(word: jlong, expected: jint);
    fn local_futex_wake(word: jlong);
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

fn sort_distinct<'l>(
    env: &mut Env<'l>,
    _: JClass<'l>,
    values: JLongArray<'l>,
    count: jint,
) -> Outcome<JLongArray<'l>> {
    let mut sorted = vec![0; count as usize];
    values.get_region(env, 0, &mut sorted)?;
    sorted.sort_unstable();
    sorted.dedup();
    let result = JLongArray::new(env, sorted.len())?;
    result.set_region(env, 0, &sorted)?;
    Ok(result)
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

fn kernel_thread_id(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<jint> {
    Ok(gettid().as_raw_nonzero().get())
}

fn thread_cpu_nanos(_: &mut Env<'_>, _: JClass<'_>, thread: jint) -> Outcome<jlong> {
    // This is how pthread_getcpuclockid(3) derives a thread's clock from its ID.
    const THREAD_SCHEDULER_CLOCK: libc::clockid_t = 6;
    let clock = (!thread << 3) | THREAD_SCHEDULER_CLOCK;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // The call only fails if the thread has ended, and the result is zero then.
    // SAFETY: the pointer refers to a `timespec` that may be written.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    Ok(time.tv_sec * 1_000_000_000 + time.tv_nsec)
}

/// Returns zero without /proc. Threads then seem to compute, and are spread as if nothing had been learned.
fn thread_sleeps(_: &mut Env<'_>, _: JClass<'_>, thread: jint) -> Outcome<jlong> {
    Ok(count_sleeps(thread).unwrap_or(0))
}

fn count_sleeps(thread: jint) -> Option<jlong> {
    /// The position of `majflt` among the fields that follow the name in proc_pid_stat(5).
    const MAJOR_FAULTS: usize = 9;
    let read = |file: &str| {
        let bytes = std::fs::read(format!("/proc/self/task/{thread}/{file}")).ok()?;
        // The kernel may have cut the thread's name in the middle of a character.
        Some(String::from_utf8_lossy(&bytes).into_owned())
    };
    let status = read("status")?;
    let switches = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
    let stat = read("stat")?;
    let faults = stat.rsplit_once(')')?.1.split_whitespace().nth(MAJOR_FAULTS)?;
    Some((switches.trim().parse::<jlong>().ok()? - faults.parse::<jlong>().ok()?).max(0))
}

/// A thread that has ended counts as blocked, and so does any without /proc.
fn is_blocked_in_system_call(_: &mut Env<'_>, _: JClass<'_>, thread: jint) -> Outcome<jboolean> {
    let state = std::fs::read(format!("/proc/self/task/{thread}/syscall")).unwrap_or_default();
    // The file has -1 in place of the call's number during a page fault; see proc_pid_syscall(5).
    Ok(!state.starts_with(b"running") && !state.starts_with(b"-1"))
}

fn futex_at(address: jlong) -> &'static AtomicU32 {
    // SAFETY: the caller passes an aligned word of a page for parking, which is never freed or unmapped.
    unsafe { &*std::ptr::with_exposed_provenance(address as usize) }
}

fn local_futex_wait(_: &mut Env<'_>, _: JClass<'_>, word: jlong, expected: jint) -> Outcome<()> {
    // An error is a spurious wakeup. If another node has taken the page, the caller's next access fetches it.
    let _ = futex::wait(futex_at(word), futex::Flags::PRIVATE, expected as u32, None);
    Ok(())
}

fn local_futex_wake(_: &mut Env<'_>, _: JClass<'_>, word: jlong) -> Outcome<()> {
    // Waking does not access the word, so it cannot fail.
    let _ = futex::wake(futex_at(word), futex::Flags::PRIVATE, 1);
    Ok(())
}

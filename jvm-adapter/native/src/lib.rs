//! The native methods of `scifs.jvm.runtime.Native`, which documents them. They expose the shared heap, its
//! collector, and the cluster's mutexes and futexes. Everything that concerns Java objects is written in
//! Java, except for the `hooks` of the JNI functions.
//!
//! A full heap is reported to the caller. Any other error means that the job cannot continue, and ends the
//! process.

// The export names that `native_method!` generates, the mutexes in object headers, and the hooks.
#![allow(unsafe_code)]

mod cache;
mod failure;
mod jdwp;

use std::io::Write;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};
use jni::objects::{JByteArray, JClass, JIntArray, JLongArray, JString};
use jni::sys::{jboolean, jint, jlong};
use jni::{Env, EnvUnowned, NativeMethod, native_method};
use parking_lot::{Mutex, MutexGuard};
use scifs_client::Mode;
use scifs_client::primitives::{self, Acquired, Host as _, Limit, Robustness, ThreadId};
use scifs_client::threads::Context;
use scifs_heap::gc::{Collector, Host, Local, Phase, Urgency};
use scifs_heap::{Elements, Error, Heap, OpenOptions, Type, TypeLayout, Writers};

use failure::fail;

type Outcome<T> = Result<T, jni::errors::Error>;

const PAGE_BYTES: usize = 4096;
/// Three for each group of `scifs.jvm.runtime.type.Allocator`. An unused one reserves nothing.
const ALLOCATORS: usize = 128;

struct Attachment {
    heap: &'static Heap,
    context: Context,
    collector: Collector,
    /// `None` ends the Java thread that receives the phases.
    phases: Receiver<Option<Phase>>,
    phase_sender: Sender<Option<Phase>>,
    roots: Sender<Vec<usize>>,
    /// The Java side chooses an allocator for each object. No call overlaps a change of the phase.
    locals: Vec<Mutex<Local>>,
}

impl Attachment {
    /// Returns the allocator for the heap's tables.
    fn first_local(&self) -> MutexGuard<'_, Local> {
        self.locals[0].lock()
    }
}

/// Passes each handshake to a Java thread.
struct Handshakes {
    phases: Sender<Option<Phase>>,
    roots: Receiver<Vec<usize>>,
}

impl Host for Handshakes {
    fn handshake(&self, phase: Phase, found: &mut Vec<usize>) {
        or_fail(self.phases.send(Some(phase)));
        found.extend(or_fail(self.roots.recv()));
    }

    /// Each cycle costs a full collection in every JVM.
    fn budget_bytes_min(&self) -> u64 {
        256 << 20
    }
}

static ATTACHMENT: OnceLock<Attachment> = OnceLock::new();

fn attachment() -> &'static Attachment {
    ATTACHMENT.get().unwrap_or_else(|| fail("the shared heap is not open"))
}

fn or_fail<T>(result: Result<T, impl std::fmt::Display>) -> T {
    result.unwrap_or_else(|error| fail(error))
}

/// Returns `None` if the heap is full.
fn unless_full<T>(result: Result<T, Error>) -> Option<T> {
    match result {
        Err(Error::Exhausted { .. }) => None,
        result => Some(or_fail(result)),
    }
}

fn type_by_id(id: jint) -> &'static Type {
    attachment().heap.type_by_id(id as u32).unwrap_or_else(|| fail("unknown type"))
}

fn mutex_at(address: jlong) -> &'static primitives::Mutex {
    // SAFETY: the caller passes the mutex of a live object, and the heap is never unmapped.
    unsafe { &*std::ptr::with_exposed_provenance(address as usize) }
}

macro_rules! export {
    ($(raw fn $name:ident($($parameters:tt)*) -> $result:tt;)*) => {
        $(const _: NativeMethod = native_method! {
            java_type = "scifs.jvm.runtime.Native",
            static raw extern fn $name($($parameters)*) -> $result,
        };)*
    };
    ($(fn $name:ident($($parameters:tt)*) $(-> $result:tt)?;)*) => {
        $(const _: NativeMethod = native_method! {
            java_type = "scifs.jvm.runtime.Native",
            static extern fn $name($($parameters)*) $(-> $result)?,
        };)*
    };
}

// The modules follow the macro, which they use.
mod hooks;
mod messages;
mod process;
mod referents;
mod suspension;

export! {
    fn open(path: JString, trusts_writers: jboolean, report: jint) -> jlong;
    fn capacity() -> jlong;
    fn lazy_start() -> jlong;
    fn make_strict(address: jlong);
    fn publish();
    fn replicas() -> jint;
    fn sync();
    fn sync_before_exit();
    fn is_restartable() -> jboolean;
    fn checkpoint();
    fn load_cached(directory: JString, name: JString, input: jbyte[]) -> [jbyte];
    fn save_cached(directory: JString, name: JString, input: jbyte[], output: jbyte[]) -> JString;
    fn prefetch(address: jlong, bytes: jlong);
    fn prefetch_for_writing(address: jlong, bytes: jlong);
    fn prefetch_ranges(ranges: jlong[], is_for_writing: jboolean);
    fn is_marked(address: jlong) -> jboolean;
    fn abort(reason: JString);
    fn warn(message: JString);
    fn define_type(name: JString, description: JString, size: jint, references: jint[], element_bytes: jint, is_immutable: jboolean) -> jint;
    fn type_name(address: jlong) -> JString;
    fn abandoned_types() -> JString;
    fn intern(id: jint, bytes: jbyte[]) -> jlong;
    fn allocate_page() -> jlong;
    fn bind(name: JString, address: jlong, may_replace: jboolean) -> jboolean;
    fn lookup(name: JString) -> jlong;
    fn collect(is_urgent: jboolean) -> jlong;
    fn is_collection_urgent() -> jboolean;
    fn await_collection();
    fn await_phase() -> jint;
    fn stop_awaiting_phases();
    fn enter_phase(phase: jint, roots: jlong[]);
    fn thread_id() -> jlong;
    fn lock(mutex: jlong, thread: jlong) -> jboolean;
    fn unlock(mutex: jlong);
    fn futex_wait(word: jlong, expected: jint, nanos: jlong) -> jboolean;
    fn futex_wake(word: jlong) -> jboolean;
}

// This is called for every object. It uses no JNI function, and setting up an `Env` would take longer than it
// does.
export! {
    raw fn allocate(allocator: jint, id: jint, length: jint) -> jlong;
}

fn open(
    env: &mut Env<'_>,
    _: JClass<'_>,
    path: JString<'_>,
    trusts_writers: jboolean,
    report: jint,
) -> Outcome<jlong> {
    failure::report_to(report);
    // The JDK's native methods get copies of paged arrays, so ordinary users can have the fast path too.
    // A user whose native code passes direct buffers to the kernel can decline it.
    if std::env::var_os(scifs_client::sys::USER_MODE_ONLY_VARIABLE).is_none_or(|value| value != "0") {
        scifs_client::sys::allow_user_mode_only();
    }
    let writers = if trusts_writers { Writers::Any } else { Writers::OnlyThisUser };
    let options = OpenOptions { size_max: 0, is_lazy: false, writers };
    let heap: &Heap = match Heap::open_with(path.try_to_string(env)?, options) {
        Err(error @ Error::OtherWriters { .. }) => {
            fail(format!("{error}, or pass --trust-heap-writers to every rank"))
        }
        result => Box::leak(Box::new(or_fail(result))),
    };
    let objects = heap.object_addresses();
    failure::guard(heap.address()..objects.end);
    let (phase_sender, phases) = crossbeam_channel::unbounded();
    let (roots, root_receiver) = crossbeam_channel::unbounded();
    let host = Arc::new(Handshakes { phases: phase_sender.clone(), roots: root_receiver });
    let collector = or_fail(Collector::attach(heap, host));
    let locals = (0..ALLOCATORS).map(|_| Mutex::new(or_fail(collector.local(Phase::Idle)))).collect();
    let context = or_fail(Context::of(objects.start as *const u8));
    ATTACHMENT.get_or_init(|| Attachment { heap, context, collector, phases, phase_sender, roots, locals });
    Ok(objects.start as jlong)
}

fn capacity(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<jlong> {
    Ok(attachment().heap.object_addresses().len() as jlong)
}

fn lazy_start(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<jlong> {
    Ok(attachment().heap.lazy_addresses().start as jlong)
}

fn make_strict(_: &mut Env<'_>, _: JClass<'_>, address: jlong) -> Outcome<()> {
    or_fail(attachment().heap.make_strict(address as usize));
    Ok(())
}

fn publish(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<()> {
    or_fail(attachment().context.publish());
    Ok(())
}

fn replicas(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<jint> {
    Ok(or_fail(attachment().heap.replicas()) as jint)
}

fn sync(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<()> {
    or_fail(attachment().heap.sync());
    Ok(())
}

fn sync_before_exit(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<()> {
    let heap = attachment().heap;
    // The program's work is done, and is in the heap even if the cluster has too few nodes to protect it.
    if or_fail(heap.replicas()) > 1
        && let Err(error) = heap.sync()
    {
        print_warning(&format!("scifs: the job's last changes may not survive a node's failure: {error}"));
    }
    Ok(())
}

fn is_restartable(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<jboolean> {
    Ok(std::env::var_os(scifs_client::JOB_VARIABLE).is_some())
}

fn checkpoint(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<()> {
    or_fail(scifs_client::checkpoint());
    Ok(())
}

fn cache_entry(
    env: &mut Env<'_>,
    directory: &JString<'_>,
    name: &JString<'_>,
    input: &JByteArray<'_>,
) -> Outcome<cache::Entry> {
    let directory = directory.try_to_string(env)?;
    Ok(cache::Entry::new(directory.as_ref(), &name.try_to_string(env)?, &env.convert_byte_array(input)?))
}

fn load_cached<'l>(
    env: &mut Env<'l>,
    _: JClass<'l>,
    directory: JString<'l>,
    name: JString<'l>,
    input: JByteArray<'l>,
) -> Outcome<JByteArray<'l>> {
    match cache_entry(env, &directory, &name, &input)?.load() {
        Some(output) => env.byte_array_from_slice(&output),
        None => Ok(JByteArray::null()),
    }
}

fn save_cached<'l>(
    env: &mut Env<'l>,
    _: JClass<'l>,
    directory: JString<'l>,
    name: JString<'l>,
    input: JByteArray<'l>,
    output: JByteArray<'l>,
) -> Outcome<JString<'l>> {
    let Err(error) = cache_entry(env, &directory, &name, &input)?.save(&env.convert_byte_array(&output)?)
    else {
        return Ok(JString::null());
    };
    let warning = format!(
        "scifs: cannot write to {}: {error}; later runs are slower until you make room there or set \
         XDG_CACHE_HOME",
        directory.try_to_string(env)?
    );
    JString::from_str(env, warning)
}

fn prefetch(_: &mut Env<'_>, _: JClass<'_>, address: jlong, bytes: jlong) -> Outcome<()> {
    // After a failure, the access faults the pages in or reports the error.
    let _ = scifs_client::raw::prefetch_vectored(&[(address as usize, bytes as usize, Mode::Read)]);
    Ok(())
}

fn prefetch_for_writing(_: &mut Env<'_>, _: JClass<'_>, address: jlong, bytes: jlong) -> Outcome<()> {
    // After a failure, the access faults the pages in or reports the error.
    let _ = scifs_client::raw::prefetch_vectored(&[(address as usize, bytes as usize, Mode::Write)]);
    Ok(())
}

fn prefetch_ranges(
    env: &mut Env<'_>,
    _: JClass<'_>,
    ranges: JLongArray<'_>,
    is_for_writing: jboolean,
) -> Outcome<()> {
    let mut words = vec![0; ranges.len(env)?];
    ranges.get_region(env, 0, &mut words)?;
    let mode = if is_for_writing { Mode::Write } else { Mode::Read };
    let ranges: Vec<_> = words.chunks(2).map(|range| (range[0] as usize, range[1] as usize, mode)).collect();
    // After a failure, the accesses fault the pages in or report the error.
    let _ = scifs_client::raw::prefetch_vectored(&ranges);
    Ok(())
}

fn is_marked(_: &mut Env<'_>, _: JClass<'_>, address: jlong) -> Outcome<jboolean> {
    Ok(attachment().first_local().is_marked(address as usize))
}

fn abort(env: &mut Env<'_>, _: JClass<'_>, reason: JString<'_>) -> Outcome<()> {
    fail(reason.try_to_string(env)?)
}

fn warn(env: &mut Env<'_>, _: JClass<'_>, message: JString<'_>) -> Outcome<()> {
    print_warning(&message.try_to_string(env)?);
    Ok(())
}

fn print_warning(line: &str) {
    // A closed standard error must not change the program's exit code.
    let _ = std::io::stderr().write_all(format!("{line}\n").as_bytes());
}

#[expect(clippy::too_many_arguments, reason = "JNI adds two")]
fn define_type(
    env: &mut Env<'_>,
    _: JClass<'_>,
    name: JString<'_>,
    description: JString<'_>,
    size: jint,
    references: JIntArray<'_>,
    element_bytes: jint,
    is_immutable: jboolean,
) -> Outcome<jint> {
    let mut offsets = vec![0; references.len(env)?];
    references.get_region(env, 0, &mut offsets)?;
    let elements = match element_bytes {
        0 => Elements::None,
        ..0 => Elements::References,
        bytes => Elements::Bytes(bytes as u16),
    };
    let references = offsets.into_iter().map(|offset| offset as u32).collect();
    let layout = TypeLayout { size: size as u32, references, elements, is_immutable };
    let name = name.try_to_string(env)?;
    let defined = attachment().heap.define_described_type(&name, &layout, &description.try_to_string(env)?);
    Ok(unless_full(defined).map_or(0, |defined| defined.id as jint))
}

fn type_name<'l>(env: &mut Env<'l>, _: JClass<'l>, address: jlong) -> Outcome<JString<'l>> {
    JString::from_str(env, &or_fail(attachment().heap.type_of(address as usize)).0.name)
}

fn abandoned_types<'l>(env: &mut Env<'l>, _: JClass<'l>) -> Outcome<JString<'l>> {
    let locks = or_fail(attachment().heap.abandoned_locks(|of| of.name.starts_with("java ")));
    let names: Vec<&str> = locks.iter().map(|lock| &*lock.of.name).collect();
    JString::from_str(env, names.join("\n"))
}

fn allocate(_: EnvUnowned<'_>, _: JClass<'_>, allocator: jint, id: jint, length: jint) -> jlong {
    let address = attachment().locals[allocator as usize].lock().allocate(type_by_id(id), length as u32);
    unless_full(address).unwrap_or(0) as jlong
}

fn intern(env: &mut Env<'_>, _: JClass<'_>, id: jint, bytes: JByteArray<'_>) -> Outcome<jlong> {
    let address = attachment().first_local().intern(type_by_id(id), &env.convert_byte_array(&bytes)?);
    Ok(unless_full(address).unwrap_or(0) as jlong)
}

fn allocate_page(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<jlong> {
    Ok(unless_full(attachment().heap.alloc_zeroed(PAGE_BYTES)).map_or(0, |page| page.addr().get() as jlong))
}

fn bind(
    env: &mut Env<'_>,
    _: JClass<'_>,
    name: JString<'_>,
    address: jlong,
    may_replace: jboolean,
) -> Outcome<jboolean> {
    let name = name.try_to_string(env)?;
    let object = Some(address as usize).filter(|address| *address != 0);
    let result = attachment().first_local().bind(name.as_bytes(), object, may_replace);
    Ok(matches!(result, Err(Error::Bound { .. })) || unless_full(result).is_some())
}

fn lookup(env: &mut Env<'_>, _: JClass<'_>, name: JString<'_>) -> Outcome<jlong> {
    let name = name.try_to_string(env)?;
    Ok(or_fail(attachment().first_local().lookup(name.as_bytes())).unwrap_or(0) as jlong)
}

fn collect(_: &mut Env<'_>, _: JClass<'_>, is_urgent: jboolean) -> Outcome<jlong> {
    let urgency = if is_urgent { Urgency::Urgent } else { Urgency::Routine };
    Ok(or_fail(attachment().collector.collect_with(urgency)).freed_bytes as jlong)
}

fn is_collection_urgent(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<jboolean> {
    Ok(attachment().collector.urgency() == Urgency::Urgent)
}

fn await_collection(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<()> {
    or_fail(attachment().collector.await_idle());
    Ok(())
}

fn await_phase(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<jint> {
    Ok(or_fail(attachment().phases.recv()).map_or(-1, |phase| phase as jint))
}

fn stop_awaiting_phases(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<()> {
    or_fail(attachment().phase_sender.send(None));
    Ok(())
}

fn enter_phase(env: &mut Env<'_>, _: JClass<'_>, phase: jint, roots: JLongArray<'_>) -> Outcome<()> {
    let mut addresses = vec![0; roots.len(env)?];
    roots.get_region(env, 0, &mut addresses)?;
    let mut found = addresses.into_iter().map(|address| address as usize).collect();
    for local in &attachment().locals {
        local.lock().enter(Phase::ALL[phase as usize], &mut found);
    }
    or_fail(attachment().roots.send(found));
    Ok(())
}

fn thread_id(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<jlong> {
    Ok(or_fail(attachment().context.thread()).bits() as jlong)
}

fn lock(_: &mut Env<'_>, _: JClass<'_>, mutex: jlong, thread: jlong) -> Outcome<jboolean> {
    let me = ThreadId::from_bits(thread as u64).unwrap_or_else(|| fail("invalid thread ID"));
    let acquired = mutex_at(mutex).acquire(&attachment().context, me, Limit::Forever, Robustness::Robust);
    Ok(or_fail(acquired) == Acquired::Clean)
}

fn unlock(_: &mut Env<'_>, _: JClass<'_>, mutex: jlong) -> Outcome<()> {
    or_fail(mutex_at(mutex).release(&attachment().context));
    Ok(())
}

fn futex_wait(
    _: &mut Env<'_>,
    _: JClass<'_>,
    word: jlong,
    expected: jint,
    nanos: jlong,
) -> Outcome<jboolean> {
    let timeout = if nanos == jlong::MAX { Duration::MAX } else { Duration::from_nanos(nanos as u64) };
    let woken = or_fail(attachment().context.wait(word as usize, expected as u32, timeout));
    Ok(woken == scifs_client::Woken::Notified)
}

fn futex_wake(_: &mut Env<'_>, _: JClass<'_>, word: jlong) -> Outcome<jboolean> {
    Ok(or_fail(attachment().context.wake(word as usize, 1)) > 0)
}

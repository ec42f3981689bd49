//! Says in the terms of Java what to do about something contended.

use scifs_control::reports::hot::Sharing;

use crate::naming::{Kind, Part};

/// The classes whose fields change when threads wait for each other.
const SYNCHRONIZERS: [&str; 5] = [
    "java.util.concurrent.locks.",
    "java.util.concurrent.CountDownLatch",
    "java.util.concurrent.CyclicBarrier",
    "java.util.concurrent.Phaser",
    "java.util.concurrent.Semaphore",
];
const TASK_QUEUES: [&str; 6] = [
    "java.util.concurrent.ForkJoin",
    "java.util.concurrent.ThreadPoolExecutor",
    "java.util.concurrent.FutureTask",
    "java.util.concurrent.CompletableFuture",
    "BlockingQueue",
    "SynchronousQueue",
];

/// Returns advice for a part of pages that are shared in the given way, and exchanged as diffs or whole.
pub fn advice(part: &Part, sharing: Sharing, has_diffs: bool) -> &'static str {
    let is_among = |classes: &[&str]| classes.iter().any(|class| part.name.contains(class));
    match (part.kind, sharing) {
        _ if part.is_of_adapter() => {
            "SciFS uses this to start threads, load classes and print across JVMs. Each JVM loads a class \
             only once. If this grows with the run, reuse threads, and print less often or from one thread."
        }
        _ if is_among(&TASK_QUEUES) => {
            "Tasks or messages pass between JVMs. Make each one 10 ms of work or more, or keep \
             producers and consumers in one JVM with --place PATTERN=RANK."
        }
        _ if part.kind == Kind::Monitor || is_among(&SYNCHRONIZERS) => {
            "Threads in different JVMs meet at this lock or barrier. Do more work between two uses, give each \
             thread its own lock, or keep the threads in one JVM with --place PATTERN=RANK."
        }
        (Kind::ChangeLog, _) => {
            "The JVMs exchange their changes whenever their threads synchronize. Do more work between two \
             meetings, or keep the threads in one JVM with --place PATTERN=RANK."
        }
        (Kind::Parking, _) => {
            "Threads wake each other across JVMs. Hand work over in batches, or keep them in one JVM with \
             --place PATTERN=RANK."
        }
        (Kind::RawMemory, _) => {
            "This is a direct buffer, or carries calls on files, sockets and native code to rank 0. Buffer \
             the I/O, start its threads there with --place PATTERN=0, or use --local, --cache or \
             --native-everywhere."
        }
        (Kind::Metadata, _) => {
            "The JVMs allocate, intern or collect shared objects, or share the first instances of classes. \
             Keep short-lived objects in local variables, and raise --heap if it is nearly full."
        }
        (Kind::Unused, _) => "Readahead moves these pages along with contended ones. Remove that contention.",
        (Kind::NewObjects, _) => {
            "One JVM shares these objects one by one while another uses them. Build a batch in local \
             variables and publish it at once, or keep both threads in one JVM with --place PATTERN=RANK."
        }
        (Kind::Objects, _) | (_, Sharing::Unknown) => {
            "These pages move, but few changes were seen, as with a lock that is held briefly. Synchronize \
             less often, or keep the threads that use them in one JVM with --place PATTERN=RANK."
        }
        (_, Sharing::OneWriter) => {
            "One JVM writes this, and others read it or its neighbours. Work in a local variable or array and \
             store the result less often, and wait instead of polling."
        }
        (Kind::Elements, Sharing::False) if has_diffs => {
            "JVMs write different elements of one page, and exchange them whenever they synchronize. Give \
             each thread a contiguous part or its own array, and synchronize less often."
        }
        (Kind::Elements, Sharing::False) => {
            "JVMs write different elements of one page. Give each thread a contiguous part or its own array. \
             With --consistency lazy, plain stores to a large array do not move the page."
        }
        (_, Sharing::False) => {
            "Different JVMs write neighbouring fields or objects. Accumulate in a local variable, or create \
             each thread's object in that thread."
        }
        (_, Sharing::True) => {
            "Several JVMs write this. Accumulate per thread and combine the results at the end, or keep the \
             writers in one JVM with --place PATTERN=RANK."
        }
    }
}

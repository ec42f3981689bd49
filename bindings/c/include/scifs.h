/* scifs.h: the C API for SciFS distributed shared memory.
 *
 *     struct board *board = scifs_map("/dsm/board", PROT_READ | PROT_WRITE);
 *     if (!board) { fprintf(stderr, "%s\n", scifs_strerror(errno)); exit(1); }
 *     scifs_mutex_lock(&board->mutex);
 *     ...                                        ordinary loads and stores
 *     scifs_mutex_unlock(&board->mutex);
 *
 * Link with -lscifs (pkg-config --cflags --libs scifs). Files must be on a SciFS mount; see scifs(8).
 *
 * Memory model. Each file has the same virtual address on every node, so it may contain pointers into itself.
 * In a strict file, the default, processes on all nodes observe stores as threads on one x86-64 machine
 * would: C11 and C++11 atomics and lock-free algorithms work. For lazy files, see "Lazy consistency" below.
 * The fast path (userfaultfd) and the FUSE path differ only in speed; see scifs_how. With
 * SCIFS_USER_MODE_ONLY=1 in the environment, users without access to userfaultfd get the fast path too, but
 * their system calls on mapped memory can fail with EFAULT.
 *
 * Errors. On failure, functions set errno and, unless noted, return -1 or NULL; scifs_strerror has details. A
 * load or store raises SIGBUS if the page is beyond the end of the file, if its only copy was on a node that
 * failed, or if memory is exhausted. Blocking calls fail with EINTR after a signal handler has run
 * (scifs_lock only without SA_RESTART). scifs_wait, scifs_barrier and scifs_prefetchv also do so after the
 * process is stopped and continued.
 *
 * Threads and fork. All functions are thread-safe. A forked child inherits mappings but not locks. After
 * vfork, call only exec or _exit. The library's descriptors are close-on-exec. */
#ifndef SCIFS_H
#define SCIFS_H

#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/mman.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Modes of scifs_lock and of prefetches. */
#define SCIFS_READ 0
#define SCIFS_WRITE 1
/* OR into the mode of scifs_lock to fail with EAGAIN instead of blocking. */
#define SCIFS_NOWAIT 2

/* Disables a timeout, as does any other negative value. */
#define SCIFS_FOREVER ((int64_t)-1)

/* ---- Mapping ---- */

/* Maps the whole file, shared, at its cluster-wide address and returns that address. prot is PROT_READ or
 * PROT_READ | PROT_WRITE. The mapping does not grow with the file: unmap it and map it again.
 *
 * EEXIST: the address range is in use, possibly by the same file. Existing mappings are never replaced.
 * EINVAL: the file is empty. Set its size first with `scifs create` or ftruncate. */
void *scifs_map(const char *path, int prot);

/* Maps `length` bytes (0: to the end of the file) starting at `offset`, a multiple of 4096. If `address` is
 * NULL, the kernel chooses one. Intended for data that contains no pointers. */
void *scifs_map_at(const char *path, int prot, void *address, uint64_t offset, size_t length);

/* Removes the mapping that starts at `address` and releases its scifs_lock locks. For a lazy file, it first
 * performs a release. If that fails with EIO, the mapping is removed all the same. */
int scifs_unmap(void *address);

/* Returns the length of the mapping that starts at `address`. Returns 0 and sets errno if there is none. */
size_t scifs_size(const void *address);

/* Describes how the mapping that starts at `address` is served: "userfaultfd" for the fast path, or
 * "the kernel, since <reason>" for the FUSE path. The string is valid until this thread next calls scifs_how
 * or scifs_strerror. */
const char *scifs_how(const void *address);

/* ---- Mutexes, condition variables and reader-writer locks ----
 *
 * These objects are stored in a writable mapping from scifs_map, scifs_map_at or scifs_heap_open, and work
 * between threads, processes and nodes. Zeroed memory is a valid unlocked object, and nothing has to be
 * destroyed. An uncontended operation makes no system call, except for the first one of a process in a file,
 * or in each page of a lazy file. No waiter starves. Signals do not interrupt the calls. Timeouts are
 * relative; SCIFS_FOREVER disables them.
 *
 * Like their pthread counterparts, the functions return 0 or an error number, which they also store in errno:
 *
 * EOWNERDEAD: the caller NOW HOLDS the lock, but its previous owner died while holding it: the thread or
 *     process exited, another of its threads unmapped the file, or its node failed. Repair the data and
 *     unlock as usual. (If the failed node had the only copy of the lock's page, the call raises SIGBUS like
 *     any other access.)
 * EBUSY, ETIMEDOUT: a try or timed form did not get the lock.
 * EDEADLK: the calling thread already holds the lock.
 * EPERM: the calling thread does not hold the lock that it tried to release.
 * EFAULT: the object is not in such a mapping. */

typedef struct { uint64_t opaque[2]; } scifs_mutex_t;
typedef struct { uint64_t opaque[2]; } scifs_cond_t;
typedef struct { uint64_t opaque[16]; } scifs_rwlock_t;
#define SCIFS_MUTEX_INITIALIZER {{0}}
#define SCIFS_COND_INITIALIZER {{0}}
#define SCIFS_RWLOCK_INITIALIZER {{0}}

int scifs_mutex_lock(scifs_mutex_t *mutex);
int scifs_mutex_trylock(scifs_mutex_t *mutex);
int scifs_mutex_timedlock(scifs_mutex_t *mutex, int64_t timeout_ns);
int scifs_mutex_unlock(scifs_mutex_t *mutex);

/* The waits return with the mutex held, also after ETIMEDOUT and EOWNERDEAD. Wakeups can be spurious. */
int scifs_cond_wait(scifs_cond_t *cond, scifs_mutex_t *mutex);
int scifs_cond_timedwait(scifs_cond_t *cond, scifs_mutex_t *mutex, int64_t timeout_ns);
int scifs_cond_signal(scifs_cond_t *cond);
int scifs_cond_broadcast(scifs_cond_t *cond);

/* A thread may take a read lock repeatedly. The locks of dead readers are released silently. After a writer
 * has died, every locker gets EOWNERDEAD until a writer has locked and unlocked. Readers make system calls
 * while more than 14 processes read at once. */
int scifs_rwlock_rdlock(scifs_rwlock_t *lock);
int scifs_rwlock_tryrdlock(scifs_rwlock_t *lock);
int scifs_rwlock_timedrdlock(scifs_rwlock_t *lock, int64_t timeout_ns);
int scifs_rwlock_wrlock(scifs_rwlock_t *lock);
int scifs_rwlock_trywrlock(scifs_rwlock_t *lock);
int scifs_rwlock_timedwrlock(scifs_rwlock_t *lock, int64_t timeout_ns);
int scifs_rwlock_unlock(scifs_rwlock_t *lock);

/* ---- The shared heap ----
 *
 * A heap is a file from which any number of processes on any nodes allocate. Pointers into it, and the
 * scifs_heap_t pointer itself, are the same in all of them. A process may be killed at any time: what it had
 * allocated stays allocated, and the others continue. A forked child can use its parent's heaps. scifs.hpp
 * has a C++ allocator. */

typedef struct scifs_heap scifs_heap_t;

/* Opens the heap in `path`. If the file is absent or empty, it creates a heap of size_max bytes (at least 1
 * MiB), about 5% of which are metadata. Memory is used only once it is touched. An existing heap keeps its
 * size, and a size_max of 0 never creates one. Opening it again through the same mount returns the
 * same pointer.
 *
 * EINVAL: the file is not a heap, or size_max is out of range.
 * EPROTO: the heap has another format version.
 * EUCLEAN: the file was truncated, is a copy of a heap, or has rolled back to a mixture of pages.
 * EIO: pages of the heap were lost with a node.
 * EBUSY: a transaction has failed with EIO, and other threads have not closed the heap within ten seconds. */
scifs_heap_t *scifs_heap_open(const char *path, size_t size_max);

/* Undoes one scifs_heap_open. The last call unmaps the heap. The objects remain in the file. */
int scifs_heap_close(scifs_heap_t *heap);

/* Allocates uninitialized or zeroed memory, or fails with ENOMEM. Objects are aligned to 16 bytes, those
 * whose size is a power of two to their size, and those of 4096 bytes or more to a page. Objects that
 * different nodes allocated never share a page. */
void *scifs_heap_alloc(scifs_heap_t *heap, size_t size);
void *scifs_heap_zalloc(scifs_heap_t *heap, size_t size);

/* Frees an object that any process allocated. NULL is ignored. Fails with EINVAL, and changes nothing, if the
 * pointer is not from this heap or the object is already free (unless its memory has been reused). */
int scifs_heap_free(scifs_heap_t *heap, void *object);

/* Returns the number of bytes that an object can hold, or 0 and EINVAL if it is not allocated. */
size_t scifs_heap_usable_size(scifs_heap_t *heap, void *object);

/* Returns unused memory to the cluster. Freeing an object of 4 MiB or more does so too. */
int scifs_heap_trim(scifs_heap_t *heap);

/* Binds a name of 1 to 4096 bytes to an address in the heap, replacing any earlier binding. NULL unbinds it.
 * Names last as long as the file, even if the object is freed. scifs_heap_bind_new fails with EEXIST if the
 * name is bound, so that processes can race to create a root. */
int scifs_heap_bind(scifs_heap_t *heap, const char *name, void *object);
int scifs_heap_bind_new(scifs_heap_t *heap, const char *name, void *object);

/* Returns the address that a name is bound to, or fails with ENOENT. */
void *scifs_heap_lookup(scifs_heap_t *heap, const char *name);

/* ---- Transactions ----
 *
 * A transaction changes a heap in one atomic step, without locks in the program. Transactions are
 * serializable, never see an inconsistent state and do not starve. Each is all or nothing if its process
 * dies, and in a file with replicas also if its node dies. One that only reads writes no shared memory.
 *
 *     static int transfer(scifs_tx_t *tx, void *arg) {
 *         struct order *order = arg;
 *         uint64_t balance = scifs_tx_load(tx, order->from);
 *         if (balance < order->amount) return 1;
 *         scifs_tx_store(tx, order->from, balance - order->amount);
 *         scifs_tx_store(tx, order->to, scifs_tx_load(tx, order->to) + order->amount);
 *         return 0;
 *     }
 *
 * Data that transactions may be changing must be accessed only through the functions below. */

typedef struct scifs_tx scifs_tx_t;

/* Makes scifs_tx_run wait until the transaction, and all that it has read, is on the replicas. */
#define SCIFS_TX_DURABLE 1

/* Runs `body`. If it returns 0, the transaction commits and the result is 0. Any other value aborts it and is
 * returned; avoid -1, which reports an error. A call within a body is a nested transaction: aborting it
 * undoes only its own changes, and it commits with the outermost one.
 *
 * The body runs again after a conflict, so it must have no other effects that cannot be repeated, and must
 * not wait for other threads. On a conflict or an error, the functions that take `tx` DO NOT RETURN. They
 * unwind the stack like pthread_cancel: C++ destructors run, but memory from malloc is not freed. The body
 * thus needs unwind tables, which compilers emit by default. It must not be noexcept, swallow the unwinding
 * with catch (...), throw, longjmp or exit its thread. `tx` is valid only in the body and on its thread.
 *
 * After these errors, nothing has changed:
 *
 * EFAULT: an address is outside the heap.
 * EINVAL: a word is misaligned or on a lazy page, a store is to a typed object, or a free is invalid.
 * E2BIG: the transaction writes more than 8 MiB or reads more than 128 MiB, counted in words, or the heap has
 *     no room for its log, which is twice as large as what it writes.
 * ENOMEM: the heap has no room for an allocation.
 * EXDEV: the call is nested in a transaction on another heap, which continues.
 * EOPNOTSUPP: SCIFS_TX_DURABLE was given, but the file has no replicas.
 * EDEADLK: scifs_tx_retry was called before anything was read.
 * ECANCELED: a body has called exit or fork, and this is an exit handler or the child.
 *
 * After EIO, the transaction has taken effect completely or not at all. The heap was rolled back, a page is
 * unavailable, or the replicas could not be written; close the heap and open it again. To report this, the
 * first transaction installs a handler for SIGBUS, which passes all other signals on to the previous one. */
int scifs_tx_run(scifs_heap_t *heap, int (*body)(scifs_tx_t *tx, void *arg), void *arg, int flags);

/* Load and store an aligned word. A transaction sees its own stores; others see them after the commit. */
uint64_t scifs_tx_load(scifs_tx_t *tx, const uint64_t *address);
void scifs_tx_store(scifs_tx_t *tx, uint64_t *address, uint64_t value);

/* The same for a pointer of any type, given its address. */
static __inline__ void *scifs_tx_load_pointer(scifs_tx_t *tx, const void *address) {
    return (void *)(uintptr_t)scifs_tx_load(tx, (const uint64_t *)address);
}
static __inline__ void scifs_tx_store_pointer(scifs_tx_t *tx, void *address, const void *pointer) {
    scifs_tx_store(tx, (uint64_t *)address, (uintptr_t)pointer);
}

/* Like memcpy, copy any bytes from the heap to private memory, and from private memory to the heap. */
void scifs_tx_read(scifs_tx_t *tx, void *to, const void *from, size_t length);
void scifs_tx_write(scifs_tx_t *tx, void *to, const void *from, size_t length);

/* Allocates zeroed memory, which is freed again unless the transaction commits. It never returns NULL. If the
 * process is killed before the commit, the memory stays allocated. */
void *scifs_tx_alloc(scifs_tx_t *tx, size_t size);

/* Frees an object when the transaction commits. NULL is ignored. */
void scifs_tx_free(scifs_tx_t *tx, void *object);

/* Abandons the attempt, sleeps until a commit has changed something that it has read, and runs the outermost
 * body again. Signals do not interrupt the sleep. */
__attribute__((__noreturn__)) void scifs_tx_retry(scifs_tx_t *tx);

/* Defer an action or output until the transaction has committed, and is durable if that was requested. They
 * happen at most once, in order, before scifs_tx_run returns, and never for an attempt that was restarted or
 * aborted. An action may run transactions. Output is copied at once, and flushed when it is written;
 * ferror(3) reports failures. The printf forms return its length. */
void scifs_tx_on_commit(scifs_tx_t *tx, void (*action)(void *arg), void *arg);
void scifs_tx_fwrite(scifs_tx_t *tx, FILE *stream, const void *data, size_t length);
int scifs_tx_vfprintf(scifs_tx_t *tx, FILE *stream, const char *format, va_list arguments);

__attribute__((__format__(__printf__, 3, 4)))
static __inline__ int scifs_tx_fprintf(scifs_tx_t *tx, FILE *stream, const char *format, ...) {
    va_list arguments;
    int length;
    va_start(arguments, format);
    length = scifs_tx_vfprintf(tx, stream, format, arguments);
    va_end(arguments);
    return length;
}
#define scifs_tx_printf(tx, ...) scifs_tx_fprintf(tx, stdout, __VA_ARGS__)

/* ---- Messages on shared data ----
 *
 * A message goes to the subscriptions whose ranges overlap the range that its sender names, on any nodes.
 * Whoever receives it sees the sender's earlier stores, also in lazy files. It arrives at most once, and all
 * subscriptions see the messages of one file in the same order. Ranges are non-empty, and within one mapping.
 *
 * No message is lost silently. A subscription gets a *gap* instead if it has fallen 128 KiB behind, if a node
 * has failed or left, or if the membership changed during a send. Read the shared data again then. */

#define SCIFS_MESSAGE_MAX 1024
#define SCIFS_TO_ALL 0
#define SCIFS_TO_ONE 1       /* the subscriptions take turns */

typedef struct scifs_subscription scifs_subscription_t;

struct scifs_message {
    int is_gap;              /* messages may be missing here; the other fields are zero */
    int node;                /* the sender's node */
    void *address;           /* the range that the sender has named, in the subscriber's mapping */
    size_t length;
    size_t size;             /* the payload, followed by zeros */
    unsigned char data[SCIFS_MESSAGE_MAX];
};

/* Subscribes to the messages that are sent after this call returns, so subscribe first and read the data
 * afterwards. The subscription outlives the mapping. A forked child shares it, like a descriptor.
 *
 * ENOSPC: this node has 512 subscriptions of this user, or 2048 in all. */
scifs_subscription_t *scifs_subscribe(const void *address, size_t length);

/* Ends a subscription, which no other thread may be using, and discards its messages. NULL is ignored. */
void scifs_unsubscribe(scifs_subscription_t *subscription);

/* Returns a descriptor that poll, select and epoll report as readable while scifs_receive would not block. Do
 * not read or close it. */
int scifs_subscription_fd(scifs_subscription_t *subscription);

/* Takes the next message or gap. With a timeout_ns of 0, it never blocks.
 *
 * ETIMEDOUT, EINTR: nothing has arrived in time, or before a signal.
 * EIO: this node has lost contact with the cluster, which has ended the subscription. */
int scifs_receive(scifs_subscription_t *subscription, struct scifs_message *message, int64_t timeout_ns);

/* Sends `size` bytes, and returns the number of subscriptions that now have the message or a gap in its
 * place. It waits for their nodes, but never for their processes. Signals do not interrupt it.
 *
 * EMSGSIZE: `size` exceeds SCIFS_MESSAGE_MAX.
 * EACCES: the mapping is not writable.
 * EAGAIN: 4096 other threads of this node are sending. */
int scifs_send(const void *address, size_t length, const void *data, size_t size, int to);

/* Sends a message once the transaction has committed, like its other actions. If the process dies before it
 * can, the subscribers get a gap. The errors of scifs_send fail the transaction, and so does E2BIG if the
 * running transactions of the process have 1024 messages. */
void scifs_tx_send(scifs_tx_t *tx, const void *address, size_t length, const void *data, size_t size, int to);

/* Returns the ID of the node that holds the most pages of a range, which is the best place to compute on it.
 * Among equals, it prefers the caller's node; see scifs_node_id. It asks every node, and moves no page.
 *
 * ENODATA: no node holds a page of the range. */
int scifs_where(const void *address, size_t length);

/* ---- Range locks, which also exclude fcntl locks; each call is a system call ---- */

/* Acquires a shared (SCIFS_READ) or exclusive (SCIFS_WRITE) lock on a byte range within one mapping.
 *
 * Each lock is an F_OFD_SETLKW record lock on a separate open file description. It therefore conflicts with
 * fcntl locks, with other threads, and with the calling thread: requesting a lock that conflicts with one's
 * own deadlocks. The file is reopened through /proc with the current credentials. A failed node's locks are
 * released.
 *
 * EACCES: SCIFS_WRITE was requested on a mapping without PROT_WRITE.
 * EAGAIN: SCIFS_NOWAIT was set and the range is locked. */
int scifs_lock(const void *address, size_t length, int mode);

/* Releases a lock, from any thread. The arguments must match those of scifs_lock; otherwise fails with
 * EPERM. */
int scifs_unlock(const void *address, size_t length, int mode);

/* ---- Lazy consistency ----
 *
 * In a file created with `scifs create --consistency lazy`, several nodes can write to one page at once, and
 * see each other's stores only after a release. Programs without data races need no changes: every unlock,
 * barrier, signal and notification in this header is a release, and so is any store to a strict page. The
 * objects may be in files of either model.
 *
 * msync is a release too, and with MS_SYNC does all that fsync does, because libscifs wraps it. That has no
 * effect if the library is loaded with dlopen; call scifs_release, or fsync on the file, then. */

/* Blocks until this node's earlier stores to lazy files are visible on all nodes. Call it before telling
 * another node about them by other means, such as a socket. It is only a fence, and cannot fail, if none of
 * the files that this library or `scifs exec` has mapped is lazy.
 *
 * EIO: the stores may not have been published, because this node has lost contact with the cluster. */
int scifs_release(void);

/* Orders later loads after a release that the caller has learned of. It is only a fence. */
void scifs_acquire(void);

/* Makes the pages of a range strictly coherent on this node. Atomic instructions in a lazy file are atomic
 * across nodes only if every process that uses them has called this first. The effect lasts at least as long
 * as the mapping. It does nothing in a strict file.
 *
 * The objects above do this for their own pages, and scifs_heap_open for the whole heap. Keep them off pages
 * whose data several nodes write at once. scifs_wait and scifs_notify do it too, but that is too late for an
 * earlier store to the word, which other nodes may see ahead of the data that it announces.
 *
 * EINVAL: the range is empty, or includes a page beyond the end of a lazy file. */
int scifs_make_strict(const void *address, size_t length);

/* ---- Barriers and futexes ---- */

/* Blocks until `parties` threads in the cluster have called it with the same name (1 to 63 bytes). Returns 1
 * in one thread and 0 in the others. The name can be reused immediately. Fails with EINVAL if the callers
 * disagree on `parties`. Each user ID has its own set of names, and so has each value of SCIFS_JOB in the
 * environment. scifs run sets that; set it yourself to separate jobs that you start in another way.
 *
 * Fails with EOWNERDEAD, once in each surviving party, if a party of the previous round or one that is
 * waiting with the caller dies. The name can then be reused. A party dies if its node fails, or if its
 * process is killed, calls exec or _exit, or exits with a nonzero status. A process that calls exit(0) or
 * unmaps its last mapping leaves its barriers without breaking them.
 *
 * Uses the default mount: that of the process's oldest mapping, else $SCIFS_MOUNT, else the machine's only
 * SciFS mount. */
int scifs_barrier(const char *name, uint32_t parties);

/* Like scifs_barrier, but withdraws the arrival and fails with ETIMEDOUT after timeout_ns, unless that is
 * SCIFS_FOREVER. The other parties keep waiting. */
int scifs_barrier_timed(const char *name, uint32_t parties, int64_t timeout_ns);

/* Like FUTEX_WAIT, across nodes: atomically checks that the aligned word (`width` is 4 or 8) equals
 * `expected` and sleeps until scifs_notify is called on it. Returns 0 when woken; always recheck the word.
 *
 * EAGAIN: the word does not equal `expected`.
 * ETIMEDOUT: timeout_ns elapsed. Pass SCIFS_FOREVER to wait indefinitely. */
int scifs_wait(const void *address, uint64_t expected, size_t width, int64_t timeout_ns);

/* Wakes up to `count` threads waiting on the word and returns the number woken. */
int scifs_notify(const void *address, uint32_t count);

/* ---- Restartable jobs ---- */

/* Saves the job's state directory, $SCIFS_STATE, to which `scifs run` returns after a failure. Every rank
 * must call it equally often. It flushes all stdio streams, waits for the other ranks, and returns 0 once the
 * checkpoint would survive the loss of any one node. The job's other threads and processes are paused
 * meanwhile. If the checkpoint cannot be taken, the job restarts from the previous one instead.
 *
 * No stacks or registers are saved: a restarted rank begins in main, and finds its progress in the files.
 *
 * ENOTSUP: the process was not started by `scifs run`.
 * ECANCELED: the launcher is gone. */
int scifs_checkpoint(void);

/* ---- Watching files ---- */

#define SCIFS_WATCH_RECURSIVE 1u
#define SCIFS_SINCE_NOW UINT64_MAX
#define SCIFS_SINCE_OLDEST UINT64_C(0)

/* Kinds of events. */
#define SCIFS_EVENT_CREATE 1    /* the path is new, or refers to another file now */
#define SCIFS_EVENT_REMOVE 2    /* it was removed, or moved out of sight */
#define SCIFS_EVENT_RENAME 3    /* it was renamed to new_path */
#define SCIFS_EVENT_EXCHANGE 4  /* it has swapped files with new_path */
#define SCIFS_EVENT_ATTRIB 5    /* attributes were set, or the file was truncated */
#define SCIFS_EVENT_WRITE 6     /* the file was written and closed */
#define SCIFS_EVENT_GAP 7       /* events are missing; list the files again */

/* Flags of events. */
#define SCIFS_EVENT_DIRECTORY 1u
#define SCIFS_EVENT_LAST 2u     /* the directory of the watch has been removed */

struct scifs_event {
    uint64_t revision;          /* the same on all nodes, and higher for later changes */
    uint64_t inode;
    uint32_t kind;
    uint32_t flags;
    char path[4096];            /* relative to the watched path, which is "" itself */
    char new_path[4096];
};

/* Watches a directory, or the name of a file, for changes from all nodes that the caller may list. Returns a
 * descriptor, which is readable for poll, select and epoll while there is an event. End the watch with close.
 *
 * Unless `revision` is NULL, the watch begins with the changes after *revision, and stores there what
 * SCIFS_SINCE_NOW or SCIFS_SINCE_OLDEST stood for.
 *
 * ERANGE: the revision has expired.
 * ENOSPC: the user has 128 watches on this node, or the node has 1024. */
int scifs_watch(const char *path, uint32_t flags, uint64_t *revision);

/* Takes the next event of a watch and returns 1, or returns 0 once timeout_ns has elapsed. The timeout may be
 * 0 or SCIFS_FOREVER. */
int scifs_watch_read(int watch, struct scifs_event *event, int64_t timeout_ns);

/* ---- Prefetching and diagnostics ---- */

/* Starts fetching the range to this node, with write access for SCIFS_WRITE. This is a hint: the call does
 * not wait, and the pages may be revoked at any time. */
int scifs_prefetch(const void *address, size_t length, int mode);

struct scifs_range {
    const void *address;
    size_t length;
    int mode;                /* SCIFS_READ or SCIFS_WRITE */
};

/* Fetches all ranges concurrently, and blocks until each page has been on this node. Other nodes may take
 * the pages again at any time. The ranges can be in different mappings, and empty ones are ignored.
 *
 * EIO: a page is lost, or this node has lost contact with the cluster.
 * ENOSPC: this node is low on memory. Accessing the pages may still succeed.
 * EINTR: a signal arrived. The transfers continue. */
int scifs_prefetchv(const struct scifs_range *ranges, size_t count);

/* Statistics of the default mount's node (see scifs_barrier). Counters cover the whole node since it
 * started. */
struct scifs_stats {
    uint32_t node;           /* this node's ID */
    uint32_t nodes;          /* nodes in the cluster */
    uint32_t attached;       /* processes using the fast path on this node */
    uint32_t reserved;
    uint64_t faults;         /* page faults */
    uint64_t faults_remote;  /* page faults that involved another node */
    uint64_t pages_received;
    uint64_t pages_sent;
    uint64_t pages_revoked;
    uint64_t memory_used;    /* bytes, excluding metadata */
    uint64_t memory_budget;
};
int scifs_stats(struct scifs_stats *stats);

/* Return that node's ID and the current number of nodes. IDs are never reused, so they may have gaps. */
int scifs_node_id(void);
int scifs_node_count(void);

/* Describes an error and how to fix it. If `error` is the errno of this thread's last failed call, the
 * message includes the file or address. It is valid until this thread next calls scifs_strerror or
 * scifs_how. */
const char *scifs_strerror(int error);

#ifdef __cplusplus
}
#endif

#endif

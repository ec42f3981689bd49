/* Data-race-free programs in which three nodes write adjacent bytes of a lazy file at the same time.
 *
 * Usage: lazy SCENARIO ACCESS OBJECTS DIRECTORY DIRECTORY DIRECTORY
 *
 * The directories are paths of one directory through different nodes. ACCESS is "mmap", "locked" (mmap with
 * MAP_LOCKED, which keeps `scifs exec` on the FUSE path) or "library". OBJECTS is the consistency model of
 * the file that holds the locks; if it is "lazy", that is the file with the data.
 *
 * Unless a scenario has its own barrier, the processes meet in anonymous memory, which SciFS cannot see. Only
 * the operation under test can then have published the data. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <scifs.h>
#include <semaphore.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <unistd.h>

#define CHECK(condition) check(condition, #condition, __LINE__)
#define OK(call) CHECK((call) == 0)

enum { NODES = 3, ROUNDS = 4, PAGE = 4096, RW = PROT_READ | PROT_WRITE };

/* Each object has its own page, so that none relies on another one's pin. */
struct shared {
    volatile unsigned char bytes[2 * PAGE + 100];
    volatile int counter;
    _Alignas(PAGE) scifs_mutex_t mutex;
    _Alignas(PAGE) scifs_cond_t cond;
    _Alignas(PAGE) pthread_mutex_t p_mutex;
    _Alignas(PAGE) pthread_cond_t p_cond;
    _Alignas(PAGE) pthread_rwlock_t p_rwlock;
    _Alignas(PAGE) pthread_barrier_t p_barrier;
    _Alignas(PAGE) pthread_spinlock_t spinlock;
    _Alignas(PAGE) sem_t semaphore;
    _Alignas(PAGE) atomic_uint words[NODES];
    /* This lock crosses a page boundary. */
    _Alignas(PAGE) char padding[PAGE - 16];
    scifs_rwlock_t rwlock;
};

static struct shared *data, *objects;
static char data_path[PATH_MAX], objects_path[PATH_MAX];
static const char *access_method;
static pthread_barrier_t *outside;
static int me, round_number, meetings, file = -1;

static void check(int condition, const char *text, int line) {
    if (!condition) {
        fprintf(stderr, "node %d, round %d, line %d: %s (errno %d)\n", me, round_number, line, text, errno);
        _exit(1);
    }
}

static int is(const char *one, const char *other) { return strcmp(one, other) == 0; }

static struct shared *map_descriptor(int descriptor) {
    int flags = MAP_SHARED | (is(access_method, "locked") ? MAP_LOCKED : 0);
    void *memory = mmap(NULL, sizeof *data, RW, flags, descriptor, 0);
    CHECK(memory != MAP_FAILED);
    OK(close(descriptor));
    return memory;
}

static struct shared *map(const char *path) {
    if (!is(access_method, "library")) return map_descriptor(open(path, O_RDWR));
    void *memory = scifs_map_at(path, RW, NULL, 0, 0);
    CHECK(memory != NULL);
    return memory;
}

static void unmap(struct shared *memory) {
    OK(is(access_method, "library") ? scifs_unmap(memory) : munmap(memory, sizeof *memory));
}

static void create(const char *path, const char *model) {
    int created = open(path, O_RDWR | O_CREAT | O_EXCL, 0600);
    OK(fsetxattr(created, "user.scifs.consistency", model, strlen(model), 0));
    OK(ftruncate(created, sizeof *data) || close(created));
}

static void store_bytes(void) {
    for (size_t at = me; at < sizeof data->bytes; at += NODES) data->bytes[at] = round_number + at;
}

/* ---- Releases that precede a message outside SciFS ---- */

static void nothing(void) {}
static void meet_outside(void) { CHECK(pthread_barrier_wait(outside) <= 0); }

static int descriptor(void) {
    if (file < 0) file = open(objects_path, O_RDWR);
    return file;
}

static void close_descriptor(void) {
    OK(close(descriptor()));
    file = -1;
}

static void call_fsync(void) { OK(fsync(descriptor())); }
static void call_msync(void) { OK(msync(data, PAGE, MS_SYNC)); }
static void call_notify(void) { OK(scifs_notify(objects->words, 1)); }
static void call_release(void) { OK(scifs_release()); }

/* Another mapping keeps the file open, and the only close precedes the stores. */
static struct shared *outer;

static void map_again(void) {
    outer = data;
    data = map(data_path);
    store_bytes();
}

static void unmap_again(void) {
    unmap(data);
    data = outer;
}

static void store_and_exit(void) {
    int status;
    pid_t child = fork();
    if (child == 0) {
        store_bytes();
        raise(SIGKILL);
    }
    CHECK(waitpid(child, &status, 0) == child && status == SIGKILL);
}

/* ---- Locks ---- */

static void record_lock(int command, int type) {
    OK(fcntl(descriptor(), command, &(struct flock){.l_type = type}));
}

static void flock_lock(void) { OK(flock(descriptor(), LOCK_EX)); }
static void flock_unlock(void) { OK(flock(descriptor(), LOCK_UN)); }
static void posix_lock(void) { record_lock(F_SETLKW, F_WRLCK); }
static void posix_unlock(void) { record_lock(F_SETLK, F_UNLCK); }
static void ofd_lock(void) { record_lock(F_OFD_SETLKW, F_WRLCK); }
static void ofd_unlock(void) { record_lock(F_OFD_SETLK, F_UNLCK); }
static void range_lock(void) { OK(scifs_lock(objects, 1, SCIFS_WRITE)); }
static void range_unlock(void) { OK(scifs_unlock(objects, 1, SCIFS_WRITE)); }
static void mutex_lock(void) { OK(scifs_mutex_lock(&objects->mutex)); }
static void mutex_unlock(void) { OK(scifs_mutex_unlock(&objects->mutex)); }
static void rwlock_lock(void) { OK(scifs_rwlock_wrlock(&objects->rwlock)); }
static void rwlock_unlock(void) { OK(scifs_rwlock_unlock(&objects->rwlock)); }
static void p_mutex_lock(void) { OK(pthread_mutex_lock(&objects->p_mutex)); }
static void p_mutex_unlock(void) { OK(pthread_mutex_unlock(&objects->p_mutex)); }
static void p_rwlock_lock(void) { OK(pthread_rwlock_wrlock(&objects->p_rwlock)); }
static void p_rwlock_unlock(void) { OK(pthread_rwlock_unlock(&objects->p_rwlock)); }
static void spin_init(void) { OK(pthread_spin_init(&objects->spinlock, PTHREAD_PROCESS_SHARED)); }
static void spin_lock(void) { OK(pthread_spin_lock(&objects->spinlock)); }
static void spin_unlock(void) { OK(pthread_spin_unlock(&objects->spinlock)); }
static void semaphore_init(void) { OK(sem_init(&objects->semaphore, 1, 1)); }
static void semaphore_wait(void) { OK(sem_wait(&objects->semaphore)); }
static void semaphore_post(void) { OK(sem_post(&objects->semaphore)); }

/* Each node takes a write lock on its own byte, and later weakens it. */
static void lock_own_byte(int type) {
    OK(fcntl(descriptor(), F_SETLKW, &(struct flock){.l_type = type, .l_start = me, .l_len = 1}));
}

static void upgrade_and_store(void) {
    lock_own_byte(F_WRLCK);
    store_bytes();
}

static void downgrade(void) { lock_own_byte(F_RDLCK); }

/* Leaves an flock that only a mapping keeps alive, so that it ends with munmap. */
static void lock_and_map(void) {
    int locked = open(data_path, O_RDWR);
    OK(flock(locked, LOCK_EX));
    outer = data;
    data = map_descriptor(locked);
}

/* Strict seccomp mode kills the child if it makes a system call after the first use of each page. */
static void lock_without_system_calls(void) {
    int status;
    pid_t child = fork();
    for (int use = 0; child == 0; use++) {
        mutex_lock(), mutex_unlock(), rwlock_lock(), rwlock_unlock();
        p_mutex_lock(), p_mutex_unlock(), semaphore_post();
        if (use == 0) OK(prctl(PR_SET_SECCOMP, SECCOMP_MODE_STRICT));
        else syscall(SYS_exit, 0);
    }
    CHECK(waitpid(child, &status, 0) == child && status == 0);
}

/* ---- Barriers ---- */

static void named_barrier(void) { CHECK(scifs_barrier("lazy", NODES) >= 0); }
static void p_barrier_init(void) { OK(pthread_barrier_init(&objects->p_barrier, NULL, NODES)); }
static void p_barrier(void) { CHECK(pthread_barrier_wait(&objects->p_barrier) <= 0); }

static void cond_barrier(void) {
    mutex_lock();
    data->counter++;
    OK(scifs_cond_broadcast(&objects->cond));
    for (meetings++; data->counter < meetings * NODES;) OK(scifs_cond_wait(&objects->cond, &objects->mutex));
    mutex_unlock();
}

static void p_cond_barrier(void) {
    p_mutex_lock();
    data->counter++;
    OK(pthread_cond_broadcast(&objects->p_cond));
    for (meetings++; data->counter < meetings * NODES;)
        OK(pthread_cond_wait(&objects->p_cond, &objects->p_mutex));
    p_mutex_unlock();
}

static void futex_barrier(void) {
    /* The first call pins the page. An earlier store to the word could overtake the data. */
    if (meetings == 0) CHECK(scifs_wait(&objects->words[me], 1, 4, 0) < 0 && errno == EAGAIN);
    objects->words[me] = ++meetings;
    CHECK(scifs_notify(&objects->words[me], NODES) >= 0);
    for (int node = 0; node < NODES; node++) {
        for (int seen; (seen = objects->words[node]) < meetings;)
            CHECK(scifs_wait(&objects->words[node], seen, 4, SCIFS_FOREVER) == 0 || errno == EAGAIN);
    }
}

static void spin_barrier(atomic_uint *arrivals) {
    atomic_fetch_add(arrivals, 1);
    for (meetings++; (int)*arrivals < meetings * NODES;) usleep(200);
}

static void atomic_barrier(void) { spin_barrier(objects->words); }

static void pinned_barrier(void) {
    OK(scifs_make_strict(objects->words, sizeof objects->words));
    atomic_barrier();
}

/* The heap's file inherits the model of the directory. */
static void heap_barrier(void) {
    static atomic_uint *arrivals;
    if (meetings == 0) {
        char path[PATH_MAX + 8];
        snprintf(path, sizeof path, "%s-heap", data_path);
        scifs_heap_t *heap = scifs_heap_open(path, 32 << 20);
        CHECK(heap != NULL);
        CHECK(scifs_heap_bind_new(heap, "arrivals", scifs_heap_zalloc(heap, PAGE)) == 0 || errno == EEXIST);
        arrivals = scifs_heap_lookup(heap, "arrivals");
    }
    spin_barrier(arrivals);
}

static const struct scenario {
    const char *name;
    /* These default to nothing, store_bytes, nothing and meet_outside. */
    void (*init)(void), (*store)(void), (*publish)(void), (*meet)(void);
    /* A lock, which also protects a counter. */
    void (*lock)(void), (*unlock)(void);
} scenarios[] = {
    {"fsync", .publish = call_fsync},
    {"msync", .publish = call_msync},
    {"release", .publish = call_release},
    {"notify", .publish = call_notify},
    {"close", .publish = close_descriptor},
    {"unmap", .store = map_again, .publish = unmap_again},
    {"exit", .store = store_and_exit},
    {"downgrade", .store = upgrade_and_store, .publish = downgrade},
    {"flock", .lock = flock_lock, .unlock = flock_unlock},
    {"posix", .lock = posix_lock, .unlock = posix_unlock},
    {"ofd", .lock = ofd_lock, .unlock = ofd_unlock},
    {"flock_close", .lock = flock_lock, .unlock = close_descriptor},
    {"posix_close", .lock = posix_lock, .unlock = close_descriptor},
    {"flock_unmap", .lock = lock_and_map, .unlock = unmap_again},
    {"range", .lock = range_lock, .unlock = range_unlock},
    {"mutex", .lock = mutex_lock, .unlock = mutex_unlock},
    {"rwlock", .lock = rwlock_lock, .unlock = rwlock_unlock},
    {"pthread_mutex", .lock = p_mutex_lock, .unlock = p_mutex_unlock},
    {"pthread_rwlock", .lock = p_rwlock_lock, .unlock = p_rwlock_unlock},
    {"spinlock", .init = spin_init, .lock = spin_lock, .unlock = spin_unlock},
    {"semaphore", .init = semaphore_init, .lock = semaphore_wait, .unlock = semaphore_post},
    {"barrier", .meet = named_barrier},
    {"cond", .meet = cond_barrier},
    {"futex", .meet = futex_barrier},
    {"pthread_barrier", .init = p_barrier_init, .meet = p_barrier},
    {"pthread_cond", .meet = p_cond_barrier},
    {"atomic", .meet = atomic_barrier},
    {"make_strict", .meet = pinned_barrier},
    {"heap", .meet = heap_barrier},
    {"no_system_calls", .init = lock_without_system_calls, .publish = call_release},
};

static void call(void (*function)(void), void (*fallback)(void)) { (function ? function : fallback)(); }

static void run_round(const struct scenario *scenario) {
    call(scenario->store, store_bytes);
    call(scenario->publish, nothing);
    if (scenario->lock) {
        scenario->lock();
        data->counter++;
        scenario->unlock();
    }
    call(scenario->meet, meet_outside);

    call(scenario->lock, nothing);
    for (size_t at = 0; at < sizeof data->bytes; at++)
        CHECK(data->bytes[at] == (unsigned char)(round_number + at));
    CHECK(!scenario->lock || data->counter == round_number * NODES);
    call(scenario->unlock, nothing);
    call(scenario->meet, meet_outside);
}

static void run(const struct scenario *scenario, const char *model, const char *directory, int pass) {
    int is_separate = !is(model, "lazy");
    snprintf(data_path, PATH_MAX, "%s/%d-%d", directory, getppid(), pass);
    snprintf(objects_path, PATH_MAX, "%s/%d-%d%s", directory, getppid(), pass, is_separate ? "-objects" : "");
    if (me == 0) create(data_path, "lazy");
    if (me == 0 && is_separate) create(objects_path, model);
    meet_outside();
    data = map(data_path);
    objects = is_separate ? map(objects_path) : data;
    if (me == 0) call(scenario->init, nothing);
    meet_outside();
    for (meetings = 0, round_number = 1; round_number <= ROUNDS; round_number++) run_round(scenario);
    meet_outside();
    if (file >= 0) close_descriptor();
    if (is_separate) unmap(objects);
    unmap(data);
}

int main(int count, char **arguments) {
    CHECK(count == 4 + NODES);
    const struct scenario *scenario = scenarios;
    while (!is(scenario->name, arguments[1]))
        CHECK(++scenario < scenarios + sizeof scenarios / sizeof *scenario);
    access_method = arguments[2];
    pthread_barrierattr_t attributes;
    outside = mmap(NULL, PAGE, RW, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    OK(pthread_barrierattr_init(&attributes));
    OK(pthread_barrierattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED));
    OK(pthread_barrier_init(outside, &attributes, NODES));
    for (me = 0; me < NODES; me++) {
        if (fork() != 0) continue;
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        /* The second file normally reuses the first one's addresses, but must not reuse its pins. */
        for (int pass = 0; pass < 2; pass++) run(scenario, arguments[3], arguments[4 + me], pass);
        exit(0);
    }
    for (int status; wait(&status) > 0;) OK(status);
    return 0;
}

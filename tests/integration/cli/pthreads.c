/* Checks process-shared pthread objects. It uses only POSIX and glibc interfaces.
 *
 * Usage: pthreads SCENARIO HERE THERE [locked]
 *
 * HERE and THERE are paths of one directory, normally through different nodes. The parent maps a file in
 * HERE, and each peer process maps it in THERE. "locked" adds MAP_LOCKED to the peers' mappings. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#define EXPECT(call, expected) expect((long)(call), (long)(expected), #call, __LINE__)
#define OK(call) EXPECT(call, 0)
#define CHECK(condition) EXPECT(!!(condition), 1)
#define FAILS(call, error) (EXPECT(call, -1), EXPECT(errno, error))

enum { PAGE = 4096, BYTES = 4 * PAGE, ROUNDS = 200, READERS = 6, RW = PROT_READ | PROT_WRITE };

static struct shared {
    pthread_mutex_t mutex;
    pthread_cond_t cond;
    pthread_rwlock_t rwlock;
    pthread_barrier_t barrier;
    sem_t ping, pong;
    /* On another page, so that moving the lock's page does not serialize the updates by itself. */
    _Alignas(PAGE) volatile long counter;
    atomic_long arrivals, serial;
} *shared;

static char here[PATH_MAX], there[PATH_MAX];
static int peer_flags;

static void expect(long actual, long expected, const char *call, int line) {
    if (actual != expected) {
        fprintf(stderr, "line %d: %s is %ld, not %ld (errno %d)\n", line, call, actual, expected, errno);
        _exit(1);
    }
}

static void *map(const char *path, int flags) {
    int file = open(path, O_RDWR | O_CREAT, 0600);
    OK(ftruncate(file, BYTES));
    void *memory = mmap(NULL, BYTES, RW, MAP_SHARED | flags, file, 0);
    CHECK(memory != MAP_FAILED);
    OK(close(file));
    return memory;
}

static pid_t start_peer(void (*run)(void)) {
    pid_t peer = fork();
    if (peer == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        shared = map(there, peer_flags);
        run();
        _exit(0);
    }
    return peer;
}

static void join_peer(pid_t peer, int expected) {
    int status;
    EXPECT(waitpid(peer, &status, 0), peer);
    EXPECT(status, expected);
}

static void *call(void *function) {
    ((void (*)(void))function)();
    return NULL;
}

static pthread_t start_thread(void (*run)(void)) {
    pthread_t thread;
    OK(pthread_create(&thread, NULL, call, run));
    return thread;
}

/* Returns a deadline 20 ms from now. */
static const struct timespec *soon(clockid_t clock) {
    static _Thread_local struct timespec time;
    clock_gettime(clock, &time);
    time.tv_nsec += 20000000;
    time.tv_sec += time.tv_nsec / 1000000000;
    time.tv_nsec %= 1000000000;
    return &time;
}

static void init_mutex(int type, int robustness, int protocol) {
    pthread_mutexattr_t attributes;
    OK(pthread_mutexattr_init(&attributes));
    OK(pthread_mutexattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED));
    OK(pthread_mutexattr_settype(&attributes, type));
    OK(pthread_mutexattr_setrobust(&attributes, robustness));
    OK(pthread_mutexattr_setprotocol(&attributes, protocol));
    OK(pthread_mutex_init(&shared->mutex, &attributes));
}

static void init_all(void) {
    pthread_condattr_t cond;
    pthread_rwlockattr_t rwlock;
    pthread_barrierattr_t barrier;
    init_mutex(PTHREAD_MUTEX_ERRORCHECK, PTHREAD_MUTEX_STALLED, PTHREAD_PRIO_NONE);
    OK(pthread_condattr_init(&cond) || pthread_condattr_setpshared(&cond, PTHREAD_PROCESS_SHARED));
    OK(pthread_condattr_setclock(&cond, CLOCK_MONOTONIC) || pthread_cond_init(&shared->cond, &cond));
    OK(pthread_rwlockattr_init(&rwlock) || pthread_rwlockattr_setpshared(&rwlock, PTHREAD_PROCESS_SHARED));
    OK(pthread_rwlock_init(&shared->rwlock, &rwlock));
    OK(pthread_barrierattr_init(&barrier));
    OK(pthread_barrierattr_setpshared(&barrier, PTHREAD_PROCESS_SHARED));
    OK(pthread_barrier_init(&shared->barrier, &barrier, 2));
    OK(sem_init(&shared->ping, 1, 0) || sem_init(&shared->pong, 1, 0));
}

static void meet(void) {
    CHECK(pthread_barrier_wait(&shared->barrier) <= 0);
}

static void increment_slowly(void) {
    long value = shared->counter;
    usleep(20);
    shared->counter = value + 1;
}

static void count(void) {
    for (int round = 0; round < ROUNDS; round++) {
        errno = EDOM;
        OK(pthread_mutex_lock(&shared->mutex));
        increment_slowly();
        OK(pthread_mutex_unlock(&shared->mutex));
        EXPECT(errno, EDOM);
    }
}

static void count_in_two_threads(void) {
    meet();
    pthread_t thread = start_thread(count);
    count();
    OK(pthread_join(thread, NULL));
}

static void exclusion(void) {
    const int kinds[][3] = {
        {PTHREAD_MUTEX_NORMAL, PTHREAD_MUTEX_STALLED, PTHREAD_PRIO_NONE},
        {PTHREAD_MUTEX_RECURSIVE, PTHREAD_MUTEX_STALLED, PTHREAD_PRIO_INHERIT},
        {PTHREAD_MUTEX_ERRORCHECK, PTHREAD_MUTEX_ROBUST, PTHREAD_PRIO_NONE},
    };
    for (int kind = 0; kind < 3; kind++) {
        init_mutex(kinds[kind][0], kinds[kind][1], kinds[kind][2]);
        pid_t peer = start_peer(count_in_two_threads);
        count_in_two_threads();
        join_peer(peer, 0);
        EXPECT(shared->counter, (kind + 1) * 4 * ROUNDS);
        OK(pthread_mutex_destroy(&shared->mutex));
    }
}

static void find_locked(void) {
    EXPECT(pthread_mutex_trylock(&shared->mutex), EBUSY);
    EXPECT(pthread_mutex_timedlock(&shared->mutex, soon(CLOCK_REALTIME)), ETIMEDOUT);
    EXPECT(pthread_mutex_clocklock(&shared->mutex, CLOCK_MONOTONIC, soon(CLOCK_MONOTONIC)), ETIMEDOUT);
    EXPECT(pthread_mutex_timedlock(&shared->mutex, &(struct timespec){0, -1}), EINVAL);
}

static void unlock(void) {
    OK(pthread_mutex_unlock(&shared->mutex));
}

static void fail_to_unlock(void) {
    EXPECT(pthread_mutex_unlock(&shared->mutex), EPERM);
}

static void types(void) {
    pthread_mutex_t *mutex = &shared->mutex;
    OK(pthread_mutex_lock(mutex));
    EXPECT(pthread_mutex_lock(mutex), EDEADLK);
    EXPECT(pthread_mutex_destroy(mutex), EBUSY);
    join_peer(start_peer(fail_to_unlock), 0);
    unlock();
    fail_to_unlock();

    *mutex = (pthread_mutex_t)PTHREAD_RECURSIVE_MUTEX_INITIALIZER_NP;
    OK(pthread_mutex_lock(mutex) || pthread_mutex_trylock(mutex) || pthread_mutex_unlock(mutex));
    join_peer(start_peer(find_locked), 0);
    unlock();
    fail_to_unlock();

    *mutex = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    OK(pthread_mutex_timedlock(mutex, &(struct timespec){0, -1}));
    find_locked();
    join_peer(start_peer(unlock), 0);
    OK(pthread_mutex_trylock(mutex) || pthread_mutex_unlock(mutex));

    int ceiling;
    EXPECT(pthread_mutex_getprioceiling(mutex, &ceiling), EINVAL);
    init_mutex(PTHREAD_MUTEX_NORMAL, PTHREAD_MUTEX_STALLED, PTHREAD_PRIO_PROTECT);
    OK(pthread_mutex_setprioceiling(mutex, 7, &ceiling) || pthread_mutex_getprioceiling(mutex, &ceiling));
    EXPECT(ceiling, 7);
}

static void lock(void) {
    OK(pthread_mutex_lock(&shared->mutex));
}

static void lock_twice_and_die(void) {
    lock();
    lock();
    meet();
    usleep(100000);
    raise(SIGKILL);
}

static void robust(void) {
    pthread_mutex_t *mutex = &shared->mutex;
    init_mutex(PTHREAD_MUTEX_RECURSIVE, PTHREAD_MUTEX_ROBUST, PTHREAD_PRIO_NONE);
    pid_t peer = start_peer(lock_twice_and_die);
    meet();
    EXPECT(pthread_mutex_lock(mutex), EOWNERDEAD);
    join_peer(peer, SIGKILL);
    OK(pthread_mutex_consistent(mutex));
    EXPECT(pthread_mutex_consistent(mutex), EINVAL);
    unlock();
    join_peer(start_peer(count), 0);

    OK(pthread_join(start_thread(lock), NULL));
    EXPECT(pthread_mutex_trylock(mutex), EOWNERDEAD);
    unlock();
    EXPECT(pthread_mutex_lock(mutex), ENOTRECOVERABLE);
    EXPECT(pthread_mutex_trylock(mutex), ENOTRECOVERABLE);

    init_mutex(PTHREAD_MUTEX_NORMAL, PTHREAD_MUTEX_STALLED, PTHREAD_PRIO_NONE);
    join_peer(start_peer(lock), 0);
    find_locked();
}

static pthread_mutex_t private_mutex = PTHREAD_ERRORCHECK_MUTEX_INITIALIZER_NP, *any_mutex;
static pthread_cond_t private_cond = PTHREAD_COND_INITIALIZER, *any_cond;

/* Selects both shared objects (0), a private mutex (1) or a private condition variable (2). */
static void select_pair(int pair) {
    any_mutex = pair == 1 ? &private_mutex : &shared->mutex;
    any_cond = pair == 2 ? &private_cond : &shared->cond;
}

static void take_turns(int parity) {
    for (int round = 0; round < ROUNDS; round++) {
        OK(pthread_mutex_lock(any_mutex));
        while (shared->counter % 2 != parity)
            OK(pthread_cond_wait(any_cond, any_mutex));
        shared->counter++;
        OK(pthread_mutex_unlock(any_mutex));
        OK(parity ? pthread_cond_signal(any_cond) : pthread_cond_broadcast(any_cond));
    }
}

static void take_odd_turns(void) {
    take_turns(1);
}

static void take_odd_turns_in_peer(void) {
    select_pair(0);
    take_turns(1);
}

static void conditions(void) {
    select_pair(0);
    pid_t peer = start_peer(take_odd_turns_in_peer);
    take_turns(0);
    join_peer(peer, 0);
    for (int pair = 0; pair < 3; pair++) {
        select_pair(pair);
        pthread_t thread = start_thread(take_odd_turns);
        take_turns(0);
        OK(pthread_join(thread, NULL));
        const struct timespec *time = soon(pair == 2 ? CLOCK_REALTIME : CLOCK_MONOTONIC);
        EXPECT(pthread_cond_timedwait(any_cond, any_mutex, time), EPERM);
        OK(pthread_mutex_lock(any_mutex));
        EXPECT(pthread_cond_timedwait(any_cond, any_mutex, time), ETIMEDOUT);
        EXPECT(pthread_cond_clockwait(any_cond, any_mutex, CLOCK_REALTIME, soon(CLOCK_REALTIME)), ETIMEDOUT);
        OK(pthread_mutex_unlock(any_mutex));
    }
    struct timespec deadline = *soon(CLOCK_MONOTONIC), now;
    lock();
    EXPECT(pthread_cond_timedwait(&shared->cond, &shared->mutex, &deadline), ETIMEDOUT);
    clock_gettime(CLOCK_MONOTONIC, &now);
    CHECK(now.tv_sec > deadline.tv_sec || now.tv_nsec >= deadline.tv_nsec);
}

static void read_until_told(void) {
    OK(pthread_rwlock_rdlock(&shared->rwlock) || pthread_rwlock_tryrdlock(&shared->rwlock));
    OK(sem_post(&shared->ping) || sem_wait(&shared->pong));
    OK(pthread_rwlock_unlock(&shared->rwlock) || pthread_rwlock_unlock(&shared->rwlock));
}

static void fail_to_read(void) {
    EXPECT(pthread_rwlock_tryrdlock(&shared->rwlock), EBUSY);
    EXPECT(pthread_rwlock_timedrdlock(&shared->rwlock, soon(CLOCK_REALTIME)), ETIMEDOUT);
    EXPECT(pthread_rwlock_clockrdlock(&shared->rwlock, CLOCK_MONOTONIC, soon(CLOCK_MONOTONIC)), ETIMEDOUT);
}

static void read_and_write(void) {
    meet();
    for (int round = 0; round < ROUNDS; round++) {
        OK(pthread_rwlock_wrlock(&shared->rwlock));
        increment_slowly();
        OK(pthread_rwlock_unlock(&shared->rwlock) || pthread_rwlock_rdlock(&shared->rwlock));
        long value = shared->counter;
        usleep(20);
        EXPECT(shared->counter, value);
        OK(pthread_rwlock_unlock(&shared->rwlock));
    }
}

static void write_once(void) {
    OK(sem_post(&shared->ping));
    OK(pthread_rwlock_wrlock(&shared->rwlock) || pthread_rwlock_unlock(&shared->rwlock));
}

static void read_once(void) {
    OK(pthread_rwlock_rdlock(&shared->rwlock) || pthread_rwlock_unlock(&shared->rwlock));
}

static void rwlocks(void) {
    pthread_rwlock_t *rwlock = &shared->rwlock;
    pid_t peers[READERS];
    for (int reader = 0; reader < READERS; reader++) {
        peers[reader] = start_peer(read_until_told);
        OK(sem_wait(&shared->ping));
    }
    for (int reader = 0; reader < READERS; reader++) {
        EXPECT(pthread_rwlock_trywrlock(rwlock), EBUSY);
        EXPECT(pthread_rwlock_timedwrlock(rwlock, soon(CLOCK_REALTIME)), ETIMEDOUT);
        EXPECT(pthread_rwlock_clockwrlock(rwlock, CLOCK_MONOTONIC, soon(CLOCK_MONOTONIC)), ETIMEDOUT);
        OK(sem_post(&shared->pong));
    }
    OK(pthread_rwlock_wrlock(rwlock));
    for (int reader = 0; reader < READERS; reader++)
        join_peer(peers[reader], 0);
    EXPECT(pthread_rwlock_rdlock(rwlock), EDEADLK);
    join_peer(start_peer(fail_to_read), 0);
    OK(pthread_rwlock_unlock(rwlock));
    pid_t peer = start_peer(read_and_write);
    read_and_write();
    join_peer(peer, 0);
    EXPECT(shared->counter, 2 * ROUNDS);

    /* A reader waits for a second one, which arrives after a writer. */
    OK(pthread_rwlock_rdlock(rwlock));
    peer = start_peer(write_once);
    OK(sem_wait(&shared->ping) || usleep(20000));
    join_peer(start_peer(read_once), 0);
    OK(pthread_rwlock_unlock(rwlock));
    join_peer(peer, 0);
    OK(pthread_rwlock_destroy(rwlock));
}

static void pass_barriers(void) {
    for (int round = 1; round <= ROUNDS; round++) {
        shared->arrivals++;
        shared->serial += pthread_barrier_wait(&shared->barrier) == PTHREAD_BARRIER_SERIAL_THREAD;
        CHECK(shared->arrivals >= 2 * round);
    }
}

static void barriers(void) {
    pid_t peer = start_peer(pass_barriers);
    pass_barriers();
    join_peer(peer, 0);
    EXPECT(shared->serial, ROUNDS);
    OK(pthread_barrier_destroy(&shared->barrier));
    EXPECT(pthread_barrier_init(&shared->barrier, NULL, 0), EINVAL);
}

static void echo(void) {
    for (int round = 0; round < ROUNDS; round++)
        OK(sem_wait(&shared->ping) || sem_post(&shared->pong));
}

static void post_on_fifth_call(int signal) {
    if (++shared->arrivals == 5 && signal == SIGALRM)
        OK(sem_post(&shared->ping));
}

static void semaphores(void) {
    sem_t *ping = &shared->ping;
    pid_t peer = start_peer(echo);
    for (int round = 0; round < ROUNDS; round++)
        OK(sem_post(ping) || sem_wait(&shared->pong));
    join_peer(peer, 0);
    FAILS(sem_trywait(ping), EAGAIN);
    FAILS(sem_timedwait(ping, soon(CLOCK_REALTIME)), ETIMEDOUT);
    FAILS(sem_clockwait(ping, CLOCK_MONOTONIC, soon(CLOCK_MONOTONIC)), ETIMEDOUT);

    struct sigaction action = {.sa_handler = post_on_fifth_call, .sa_flags = SA_RESTART};
    OK(sigaction(SIGALRM, &action, NULL));
    OK(setitimer(ITIMER_REAL, &(struct itimerval){{0, 10000}, {0, 10000}}, NULL));
    OK(sem_wait(ping));
    action.sa_flags = 0;
    OK(sigaction(SIGALRM, &action, NULL));
    FAILS(sem_wait(ping), EINTR);
    OK(setitimer(ITIMER_REAL, &(struct itimerval){0}, NULL));

    int value;
    OK(sem_init(ping, 1, SEM_VALUE_MAX));
    FAILS(sem_post(ping), EOVERFLOW);
    OK(sem_getvalue(ping, &value) || sem_destroy(ping));
    EXPECT(value, SEM_VALUE_MAX);
}

static void unlock_in_cleanup(void *mutex) {
    OK(pthread_mutex_unlock(mutex));
}

static void wait_for_condition(void) {
    OK(pthread_mutex_lock(any_mutex) || sem_post(&shared->ping));
    pthread_cleanup_push(unlock_in_cleanup, any_mutex);
    for (;;)
        OK(pthread_cond_wait(any_cond, any_mutex));
    pthread_cleanup_pop(0);
}

static void wait_for_semaphore(void) {
    OK(sem_post(&shared->ping));
    sem_wait(&shared->pong);
}

static void lock_while_cancelled(void) {
    OK(pthread_cancel(pthread_self()));
    EXPECT(pthread_mutex_timedlock(&shared->mutex, soon(CLOCK_REALTIME)), ETIMEDOUT);
}

static void cancel(void (*run)(void)) {
    pthread_t thread = start_thread(run);
    void *result;
    OK(sem_wait(&shared->ping) || pthread_mutex_lock(any_mutex) || pthread_mutex_unlock(any_mutex));
    OK(pthread_cancel(thread) || pthread_join(thread, &result));
    CHECK(result == PTHREAD_CANCELED);
    OK(pthread_mutex_trylock(any_mutex) || pthread_mutex_unlock(any_mutex) || pthread_cond_signal(any_cond));
}

static void cancellation(void) {
    void *result;
    pid_t peer = start_peer(lock);
    join_peer(peer, 0);
    OK(pthread_join(start_thread(lock_while_cancelled), &result));
    CHECK(result != PTHREAD_CANCELED);
    init_all();
    for (int pair = 0; pair < 3; pair++) {
        select_pair(pair);
        cancel(wait_for_condition);
    }
    cancel(wait_for_semaphore);
}

static void count_with_peer(void) {
    long before = shared->counter;
    pid_t peer = start_peer(count_in_two_threads);
    count_in_two_threads();
    join_peer(peer, 0);
    EXPECT(shared->counter, before + 4 * ROUNDS);
}

/* Checks that glibc implements a mutex at this address: it records the owner in its own field. */
static void expect_glibc(pthread_mutex_t *mutex) {
    OK(pthread_mutex_init(mutex, NULL) || pthread_mutex_lock(mutex));
    EXPECT(mutex->__data.__owner, gettid());
    OK(pthread_mutex_unlock(mutex));
}

static void mappings(void) {
    const int anonymous = MAP_PRIVATE | MAP_ANONYMOUS;
    expect_glibc(&private_mutex);
    expect_glibc(mmap(NULL, PAGE, RW, MAP_SHARED | MAP_ANONYMOUS, -1, 0));
    expect_glibc(mmap(NULL, PAGE, RW, MAP_PRIVATE, open(here, O_RDONLY), 0));

    char *first = (char *)shared;
    FAILS(munmap(first + 1, PAGE), EINVAL);
    FAILS(mremap(first, BYTES, BYTES, MREMAP_FIXED, first), EINVAL);
    CHECK(mremap(first, BYTES, 2 * PAGE, 0) == first);
    CHECK(mremap(first, 2 * PAGE, 3 * PAGE, MREMAP_MAYMOVE) == first);
    CHECK(mmap(first + 3 * PAGE, PAGE, RW, anonymous | MAP_FIXED_NOREPLACE, -1, 0) == first + 3 * PAGE);
    expect_glibc((void *)(first + 3 * PAGE));
    count_with_peer();

    lock();
    shared = mremap(first, 3 * PAGE, BYTES, MREMAP_MAYMOVE);
    CHECK(shared != MAP_FAILED && (char *)shared != first);
    unlock();
    count_with_peer();

    char *duplicate = mremap(shared, 0, BYTES, MREMAP_MAYMOVE);
    lock();
    EXPECT(pthread_mutex_lock((void *)duplicate), EDEADLK);
    OK(munmap(shared, BYTES));
    shared = (void *)duplicate;
    unlock();
    CHECK(mmap(duplicate + 2 * PAGE, PAGE, RW, anonymous | MAP_FIXED, -1, 0) == duplicate + 2 * PAGE);
    expect_glibc((void *)(duplicate + 2 * PAGE));
    count_with_peer();
}

static void find_record_lock(void) {
    struct flock lock = {.l_type = F_WRLCK};
    OK(fcntl(open(there, O_RDWR), F_GETLK, &lock));
    EXPECT(lock.l_type, F_WRLCK);
}

static void record_locks(void) {
    int file = open(here, O_RDWR);
    OK(munmap(shared, BYTES) || fcntl(file, F_SETLK, &(struct flock){.l_type = F_WRLCK}));
    shared = mmap(NULL, BYTES, RW, MAP_SHARED, file, 0);
    count_with_peer();
    OK(munmap(shared, BYTES));
    join_peer(start_peer(find_record_lock), 0);
}

static void find_description_locks(void) {
    int file = open(there, O_RDWR);
    FAILS(flock(file, LOCK_EX | LOCK_NB), EWOULDBLOCK);
    FAILS(fcntl(file, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK}), EAGAIN);
}

static void await_description_locks(void) {
    int file = open(there, O_RDWR);
    OK(flock(file, LOCK_EX) || fcntl(file, F_OFD_SETLKW, &(struct flock){.l_type = F_WRLCK}));
}

/* The locks of an open file description last as long as any part of a mapping that was made through it. Other
 * mappings of the file, such as `shared`, do not matter. */
static void description_locks(void) {
    for (int is_replaced = 0; is_replaced < 2; is_replaced++) {
        int file = open(here, O_RDWR);
        OK(flock(file, LOCK_EX));
        char *memory = mmap(NULL, 2 * PAGE, RW, MAP_SHARED, file, 0);
        CHECK(memory != MAP_FAILED);
        OK(fcntl(file, F_OFD_SETLKW, &(struct flock){.l_type = F_WRLCK}) || close(file));
        join_peer(start_peer(find_description_locks), 0);

        OK(munmap(memory, PAGE));
        memory = mremap(memory + PAGE, PAGE, BYTES, MREMAP_MAYMOVE);
        CHECK(memory != MAP_FAILED);
        join_peer(start_peer(find_description_locks), 0);

        int anonymous = MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED;
        if (is_replaced) CHECK(mmap(memory, BYTES, RW, anonymous, -1, 0) == memory);
        else OK(munmap(memory, BYTES));
        join_peer(start_peer(await_description_locks), 0);
    }
}

/* Creates nothing in /dev/shm that outlives it, even without a directory of its own. */
static void names(void) {
    char name[64];
    snprintf(name, sizeof name, "//pthreads-%d", getpid());
    FAILS(shm_open("/a/b", O_RDWR | O_CREAT, 0600), EINVAL);
    FAILS(shm_open("/", O_RDWR, 0), EINVAL);
    FAILS(shm_open(name, O_RDWR, 0), ENOENT);
    int file = shm_open(name, O_RDWR | O_CREAT, 0600);
    FAILS(shm_open(name + 2, O_RDWR | O_CREAT | O_EXCL, 0600), EEXIST);
    OK(shm_unlink(name));
    EXPECT(fcntl(file, F_GETFD), FD_CLOEXEC);
    FAILS(shm_unlink(name), ENOENT);

    int value;
    CHECK(sem_open(name, 0) == SEM_FAILED && errno == ENOENT);
    CHECK(sem_open(name, O_CREAT, 0600, SEM_VALUE_MAX + 1u) == SEM_FAILED && errno == EINVAL);
    sem_t *semaphore = sem_open(name, O_CREAT, 0600, 3);
    CHECK(sem_open(name, O_CREAT | O_EXCL, 0600, 0) == SEM_FAILED && errno == EEXIST);
    CHECK(semaphore != SEM_FAILED && sem_open(name, O_CREAT, 0600, 9) == semaphore);
    OK(sem_unlink(name) || sem_close(semaphore) || sem_wait(semaphore) || sem_getvalue(semaphore, &value));
    EXPECT(value, 2);
    OK(sem_close(semaphore));
    FAILS(sem_close(semaphore), EINVAL);
    FAILS(sem_unlink(name), ENOENT);
}

/* Blocks on a mutex, for a test that then kills the daemon. */
static void deadlock(void) {
    init_mutex(PTHREAD_MUTEX_NORMAL, PTHREAD_MUTEX_STALLED, PTHREAD_PRIO_NONE);
    lock();
    pthread_mutex_lock(&shared->mutex);
}

int main(int count, char **arguments) {
#define SCENARIO(run) {#run, run}
    const struct {
        const char *name;
        void (*run)(void);
    } scenarios[] = {
        SCENARIO(exclusion), SCENARIO(types),        SCENARIO(robust),     SCENARIO(conditions),
        SCENARIO(rwlocks),   SCENARIO(barriers),     SCENARIO(semaphores), SCENARIO(cancellation),
        SCENARIO(mappings),  SCENARIO(record_locks), SCENARIO(names),      SCENARIO(deadlock),
        SCENARIO(description_locks),
    };
    CHECK(count >= 4);
    snprintf(here, sizeof here, "%s/%s-%d", arguments[2], arguments[1], getpid());
    snprintf(there, sizeof there, "%s/%s-%d", arguments[3], arguments[1], getpid());
    peer_flags = count > 4 ? MAP_LOCKED : 0;
    shared = map(here, 0);
    init_all();
    for (size_t index = 0; index < sizeof scenarios / sizeof *scenarios; index++) {
        if (strcmp(scenarios[index].name, arguments[1]) == 0) {
            scenarios[index].run();
            return 0;
        }
    }
    return 2;
}

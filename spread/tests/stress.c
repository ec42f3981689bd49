/* Threads that use locks, signals, mappings and fork while `--distribute random-threads` moves them. Each
 * scenario is repeated until its threads have seen as many moves as the variable MOVES says. */
#include "scenario.h"

#include <fenv.h>
#include <linux/futex.h>
#include <pthread.h>
#include <semaphore.h>
#include <setjmp.h>
#include <signal.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>

enum { THREADS = 4, ROUNDS = 20, MILLISECOND = 1000000, SECOND = 1000 * MILLISECOND };

static atomic_long moves;
static atomic_bool is_over;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static sem_t ready, never;

static void note_rank(void) {
    static __thread long last;
    long pid = local_pid();
    if (last != 0 && last != pid) moves++;
    last = pid;
}

static pthread_t start(void *(*body)(void *), long argument) {
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, body, (void *)argument) == 0);
    return thread;
}

static void *join(pthread_t thread) {
    void *result;
    CHECK(pthread_join(thread, &result) == 0);
    note_rank();
    return result;
}

static void run_threads(void *(*body)(void *)) {
    pthread_t threads[THREADS];
    for (long i = 0; i < THREADS; i++) threads[i] = start(body, i);
    for (long i = 0; i < THREADS; i++) join(threads[i]);
}

static void take(sem_t *semaphore) {
    while (sem_wait(semaphore) != 0) CHECK(errno == EINTR);
    note_rank();
}

static void handle(int number, void (*handler)(int, siginfo_t *, void *), int flags) {
    struct sigaction action = {.sa_sigaction = handler, .sa_flags = SA_SIGINFO | flags};
    CHECK(sigaction(number, &action, NULL) == 0);
}

static sigset_t only(int number) {
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, number);
    return set;
}

static long now(clockid_t clock) {
    struct timespec time;
    CHECK(clock_gettime(clock, &time) == 0);
    return time.tv_sec * SECOND + time.tv_nsec;
}

static struct timespec to_timespec(long nanos) { return (struct timespec){nanos / SECOND, nanos % SECOND}; }

/* The two counts are equal unless a thread is between its stores. They have different pages, which travel
 * separately. */
static struct pair {
    _Alignas(PAGE) volatile long first;
    _Alignas(PAGE) volatile long second;
} pair;

static void advance_pair(void) {
    long count = pair.first;
    CHECK(pair.second == count);
    pair.first = count + 1;
    note_rank();
    sched_yield();
    pair.second = count + 1;
}

/* Runs threads that each advance the pair once in each round. */
static void count_with(void *(*body)(void *)) {
    pair.first = pair.second = 0;
    run_threads(body);
    CHECK(pair.first == THREADS * ROUNDS && pair.second == THREADS * ROUNDS);
}

static pthread_mutex_t special;

static void *lock_and_count(void *) {
    for (int round = 0; round < ROUNDS; round++) {
        CHECK((errno = pthread_mutex_lock(&special)) == 0);
        advance_pair();
        CHECK((errno = pthread_mutex_unlock(&special)) == 0);
    }
    return NULL;
}

static void make_special(int protocol, int robustness) {
    pthread_mutexattr_t attributes;
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setprotocol(&attributes, protocol);
    pthread_mutexattr_setrobust(&attributes, robustness);
    CHECK(pthread_mutex_init(&special, &attributes) == 0);
}

static void mutexes(void) {
    make_special(PTHREAD_PRIO_NONE, PTHREAD_MUTEX_STALLED);
    count_with(lock_and_count);
}

static void inheriting_mutexes(void) {
    make_special(PTHREAD_PRIO_INHERIT, PTHREAD_MUTEX_STALLED);
    count_with(lock_and_count);
}

static void *die_with_mutex(void *) {
    errno = pthread_mutex_lock(&special);
    CHECK(errno == (pair.first == 0 ? 0 : EOWNERDEAD));
    if (pair.first != 0) CHECK(pthread_mutex_consistent(&special) == 0);
    advance_pair();
    return NULL;
}

static void pass_on_by_dying(int protocol) {
    make_special(protocol, PTHREAD_MUTEX_ROBUST);
    pair.first = pair.second = 0;
    run_threads(die_with_mutex);
    CHECK(pair.second == THREADS);
}

static void robust_mutexes(void) { pass_on_by_dying(PTHREAD_PRIO_NONE); }

static void robust_inheriting_mutexes(void) { pass_on_by_dying(PTHREAD_PRIO_INHERIT); }

/* Half of the threads wait without a timeout, so a lost wakeup stops all of them. */
static void *wait_for_turns(void *argument) {
    long id = (long)argument;
    clockid_t clock = id == 0 ? CLOCK_MONOTONIC : CLOCK_REALTIME;
    for (int round = 0; round < ROUNDS; round++) {
        pthread_mutex_lock(&mutex);
        while (pair.first % THREADS != id) {
            long deadline = now(clock) + MILLISECOND;
            struct timespec time = to_timespec(deadline);
            errno = id % 2 ? pthread_cond_wait(&changed, &mutex)
                           : pthread_cond_clockwait(&changed, &mutex, clock, &time);
            CHECK(errno == 0 || (errno == ETIMEDOUT && now(clock) >= deadline));
        }
        advance_pair();
        pthread_cond_broadcast(&changed);
        pthread_mutex_unlock(&mutex);
    }
    return NULL;
}

static void condition_variables(void) { count_with(wait_for_turns); }

static void *read_and_write(void *) {
    static pthread_rwlock_t lock = PTHREAD_RWLOCK_INITIALIZER;
    for (int round = 0; round < ROUNDS; round++) {
        CHECK(pthread_rwlock_rdlock(&lock) == 0 && pair.first == pair.second);
        CHECK(pthread_rwlock_unlock(&lock) == 0 && pthread_rwlock_wrlock(&lock) == 0);
        advance_pair();
        CHECK(pthread_rwlock_unlock(&lock) == 0);
    }
    return NULL;
}

static void rwlocks(void) { count_with(read_and_write); }

static sem_t turns[THREADS];

static void *pass_token(void *argument) {
    long id = (long)argument;
    for (int round = 0; round < ROUNDS; round++) {
        take(&turns[id]);
        advance_pair();
        sem_post(&turns[(id + 1) % THREADS]);
    }
    return NULL;
}

static void semaphores(void) {
    for (int i = 0; i < THREADS; i++) sem_init(&turns[i], false, i == 0);
    count_with(pass_token);
}

static pthread_barrier_t barrier;

static void *meet(void *) {
    for (int round = 1; round <= ROUNDS; round++) {
        if (pthread_barrier_wait(&barrier) == PTHREAD_BARRIER_SERIAL_THREAD) advance_pair();
        pthread_barrier_wait(&barrier);
        CHECK(pair.second == round);
    }
    return NULL;
}

static void barriers(void) {
    pair.first = pair.second = 0;
    pthread_barrier_init(&barrier, NULL, THREADS);
    run_threads(meet);
    pthread_barrier_destroy(&barrier);
}

static atomic_int cleanups;

static void clean_up(void *id) {
    if (id == 0) CHECK(pthread_mutex_unlock(&mutex) == 0);
    cleanups++;
}

static void *await_cancellation(void *id) {
    pthread_cleanup_push(clean_up, id);
    if (id == 0) pthread_mutex_lock(&mutex);
    sem_post(&ready);
    switch ((long)id) {
    case 0: for (;;) pthread_cond_wait(&changed, &mutex);
    case 1: for (;;) sem_wait(&never);
    case 2: for (;;) pause();
    default:
        pthread_setcanceltype(PTHREAD_CANCEL_ASYNCHRONOUS, NULL);
        for (;;) {}
    }
    pthread_cleanup_pop(false);
    return NULL;
}

static void cancellation(void) {
    pthread_t threads[THREADS];
    cleanups = 0;
    for (long i = 0; i < THREADS; i++) threads[i] = start(await_cancellation, i);
    for (long i = 0; i < THREADS; i++) take(&ready);
    for (long i = 0; i < THREADS; i++) CHECK(pthread_cancel(threads[i]) == 0);
    for (long i = 0; i < THREADS; i++) CHECK(join(threads[i]) == PTHREAD_CANCELED);
    CHECK(cleanups == THREADS);
}

static __thread volatile sig_atomic_t received;

static void count_in_order(int, siginfo_t *information, void *) {
    CHECK(information->si_code == SI_QUEUE && information->si_value.sival_int == received++);
    fesetround(FE_TOWARDZERO);
}

/* Neither a move nor a handler may change the floating-point registers. */
static void *compute_until_all_signals(void *) {
    fesetround(FE_UPWARD);
    double vector = 0;
    long double extended = 0;
    long steps = 0;
    for (; received < ROUNDS; steps++) {
        vector += 1;
        extended += 2;
    }
    CHECK(vector == steps && extended == 2 * steps && fegetround() == FE_UPWARD);
    return NULL;
}

static void *suspend_until_all_signals(void *) {
    sigset_t blocked = only(SIGRTMIN), open, after;
    pthread_sigmask(SIG_BLOCK, &blocked, &open);
    while (received < ROUNDS) {
        int before = received;
        CHECK(sigsuspend(&open) == -1 && errno == EINTR && received > before);
        CHECK(pthread_sigmask(SIG_BLOCK, NULL, &after) == 0 && sigismember(&after, SIGRTMIN));
        note_rank();
    }
    return NULL;
}

static void *wait_for_all_signals(void *) {
    sigset_t blocked = only(SIGRTMIN);
    pthread_sigmask(SIG_BLOCK, &blocked, NULL);
    for (siginfo_t information; received < ROUNDS; note_rank()) {
        CHECK(sigwaitinfo(&blocked, &information) == SIGRTMIN);
        CHECK(information.si_value.sival_int == received++);
    }
    return NULL;
}

static void queued_signals(void) {
    handle(SIGRTMIN, count_in_order, 0);
    pthread_t threads[] = {
        start(compute_until_all_signals, 0), start(suspend_until_all_signals, 0),
        start(wait_for_all_signals, 0),
    };
    for (int round = 0; round < ROUNDS; round++) {
        for (size_t i = 0; i < COUNT(threads); i++) {
            CHECK(pthread_sigqueue(threads[i], SIGRTMIN, (union sigval){.sival_int = round}) == 0);
        }
        note_rank();
    }
    for (size_t i = 0; i < COUNT(threads); i++) join(threads[i]);
}

static void count_signal(int, siginfo_t *, void *) { received++; }

/* The signals arrive anywhere in the use of a condition variable, also in its sleeps. */
static void *count_under_timer(void *id) {
    struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGUSR1};
    event._sigev_un._tid = gettid();
    timer_t timer;
    struct timespec period = to_timespec(20 * MILLISECOND);
    CHECK(timer_create(CLOCK_MONOTONIC, &event, &timer) == 0);
    CHECK(timer_settime(timer, 0, &(struct itimerspec){period, to_timespec(1)}, NULL) == 0);
    wait_for_turns(id);
    while (received < 2) note_rank();
    CHECK(timer_delete(timer) == 0);
    return NULL;
}

static void timers(void) {
    handle(SIGUSR1, count_signal, 0);
    count_with(count_under_timer);
}

static atomic_int word, interruptions;

static void acknowledge(int, siginfo_t *, void *) {
    received++;
    sem_post(&ready);
}

static void *sleep_on_word(void *has_timeout) {
    struct timespec hour = {.tv_sec = 3600};
    while (word == 0) {
        int before = received;
        long result = syscall(SYS_futex, &word, FUTEX_WAIT_PRIVATE, 0, has_timeout ? &hour : NULL);
        CHECK(result == 0 || errno == EAGAIN || (errno == EINTR && received > before));
        if (result != 0 && errno == EINTR) interruptions++;
        note_rank();
    }
    return NULL;
}

/* A signal may arrive between two sleeps, so they are sent until one has had the expected effect. */
static void interrupt_sleep(int flags, bool has_timeout, bool expects_eintr) {
    word = interruptions = 0;
    handle(SIGUSR1, acknowledge, flags);
    pthread_t thread = start(sleep_on_word, has_timeout);
    for (int round = 0; round < ROUNDS / 2 || (expects_eintr && interruptions == 0); round++) {
        CHECK(pthread_kill(thread, SIGUSR1) == 0);
        take(&ready);
    }
    word = 1;
    syscall(SYS_futex, &word, FUTEX_WAKE_PRIVATE, 1);
    join(thread);
    CHECK(expects_eintr || interruptions == 0);
}

static void interrupted_sleeps(void) {
    interrupt_sleep(0, false, true);
    interrupt_sleep(SA_RESTART, false, false);
    interrupt_sleep(SA_RESTART, true, true);
}

static __thread sigjmp_buf recovery;
static __thread void *volatile fault_address;

static void recover(int, siginfo_t *information, void *) {
    fault_address = information->si_addr;
    siglongjmp(recovery, 1);
}

static bool can_increment(volatile long *count) {
    if (sigsetjmp(recovery, true) == 0) {
        ++*count;
        return true;
    }
    CHECK(fault_address == count);
    return false;
}

static long *map_page(void) {
    long *page = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(page != MAP_FAILED);
    return page;
}

/* The threads reuse each other's addresses, which must be empty and writable again on every rank. */
static void *map_and_protect(void *) {
    for (int round = 0; round < ROUNDS / 4; round++) {
        long *page = map_page();
        CHECK(*page == 0 && can_increment(page));
        CHECK(mprotect(page, PAGE, PROT_READ) == 0 && !can_increment(page) && *page == 1);
        CHECK(mprotect(page, PAGE, PROT_READ | PROT_WRITE) == 0 && can_increment(page) && *page == 2);
        CHECK(munmap(page, PAGE) == 0);
        note_rank();
    }
    return NULL;
}

static void own_mappings(void) {
    handle(SIGSEGV, recover, 0);
    run_threads(map_and_protect);
}

static void *increment_until_fault(void *page) {
    volatile long *count = page;
    if (sigsetjmp(recovery, true) == 0) {
        ++*count;
        sem_post(&ready);
        for (;;) ++*count;
    }
    CHECK(fault_address == page);
    return NULL;
}

/* Garbage collectors rely on no store succeeding once the call has returned. */
static void revoked_mappings(void) {
    handle(SIGSEGV, recover, 0);
    volatile long *page = map_page();
    pthread_t thread = start(increment_until_fault, (long)page);
    take(&ready);
    CHECK(mprotect((void *)page, PAGE, PROT_READ) == 0);
    long last = *page;
    join(thread);
    CHECK(*page == last && mprotect((void *)page, PAGE, PROT_READ | PROT_WRITE) == 0);
    thread = start(increment_until_fault, (long)page);
    take(&ready);
    CHECK(munmap((void *)page, PAGE) == 0);
    join(thread);
}

static struct pair own_pairs[2];

static void *advance_own_pair(void *id) {
    struct pair *own = &own_pairs[(long)id];
    sem_post(&ready);
    while (!is_over) {
        own->first++;
        own->second++;
    }
    return NULL;
}

/* A copy that took the pages at different times would have counts that are far apart. */
static void forks(void) {
    is_over = false;
    pthread_t threads[] = {start(advance_own_pair, 0), start(advance_own_pair, 1)};
    for (size_t i = 0; i < COUNT(threads); i++) take(&ready);
    for (int round = 0; round < 2; round++) {
        pid_t child = fork();
        if (child == 0) {
            for (size_t i = 0; i < COUNT(own_pairs); i++) {
                long lead = own_pairs[i].first - own_pairs[i].second;
                CHECK(lead == 0 || lead == 1);
            }
            _exit(0);
        }
        int status;
        CHECK(child > 0 && waitpid(child, &status, 0) == child && status == 0);
        note_rank();
    }
    is_over = true;
    for (size_t i = 0; i < COUNT(threads); i++) join(threads[i]);
}

static pthread_key_t key;

static void announce_end(void *block) {
    free(block);
    sem_post(&ready);
}

/* Each thread joins one child and detaches the other. */
static void *branch(void *argument) {
    long depth = (long)argument;
    note_rank();
    pthread_setspecific(key, malloc(100));
    if (depth > 0) {
        CHECK(pthread_detach(start(branch, depth - 1)) == 0);
        CHECK(join(start(branch, depth - 1)) == (void *)(depth - 1));
    }
    pthread_exit(argument);
}

static void creation_and_exit(void) {
    enum { DEPTH = 3 };
    CHECK(pthread_key_create(&key, announce_end) == 0);
    join(start(branch, DEPTH));
    for (int ended = 0; ended < (2 << DEPTH) - 1; ended++) take(&ready);
    CHECK(pthread_key_delete(key) == 0);
}

static void *read_clocks(void *) {
    static const clockid_t shared[] = {
        CLOCK_MONOTONIC, CLOCK_MONOTONIC_RAW, CLOCK_BOOTTIME, CLOCK_REALTIME, CLOCK_PROCESS_CPUTIME_ID,
    };
    static atomic_long latest[COUNT(shared)];
    long own_cpu_time = 0;
    for (int round = 0; round < ROUNDS; round++) {
        for (size_t i = 0; i < COUNT(shared); i++) {
            long before = latest[i], time = now(shared[i]);
            CHECK(time >= before);
            for (int read = 0; read < (shared[i] == CLOCK_PROCESS_CPUTIME_ID ? 1 : 500); read++) {
                before = time;
                CHECK((time = now(shared[i])) >= before);
            }
            latest[i] = time;
        }
        long before = own_cpu_time;
        CHECK((own_cpu_time = now(CLOCK_THREAD_CPUTIME_ID)) >= before);
        note_rank();
    }
    return NULL;
}

static void clocks(void) { run_threads(read_clocks); }

static void until_moved(void (*scenario)(void)) {
    long wanted = atol(getenv("MOVES") ?: "0");
    moves = 0;
    do scenario();
    while (moves < wanted);
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(mutexes), SCENARIO(inheriting_mutexes), SCENARIO(robust_mutexes),
        SCENARIO(robust_inheriting_mutexes), SCENARIO(condition_variables), SCENARIO(rwlocks),
        SCENARIO(semaphores), SCENARIO(barriers), SCENARIO(cancellation), SCENARIO(queued_signals),
        SCENARIO(timers), SCENARIO(interrupted_sleeps), SCENARIO(own_mappings), SCENARIO(revoked_mappings),
        SCENARIO(forks), SCENARIO(creation_and_exit), SCENARIO(clocks),
    };
    sem_init(&ready, false, 0);
    sem_init(&never, false, 0);
    return run_scenarios(argv, scenarios, COUNT(scenarios), until_moved);
}

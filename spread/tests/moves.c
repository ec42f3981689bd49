/* What a process can do on rank 0, it can do while it is away. Run this with `--distribute remote`, or with
 * `--distribute random` and MOVES=1. Each scenario has a child of its own, unless the first argument is
 * `--direct`. */
#include "scenario.h"

#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <setjmp.h>
#include <signal.h>
#include <spawn.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <time.h>

enum { WRITABLE = PROT_READ | PROT_WRITE, ANONYMOUS = MAP_PRIVATE | MAP_ANONYMOUS };
enum { THREADS = 3, CHILDREN = 3, MILLISECOND = 1000000, SECOND = 1000 * MILLISECOND };

static bool keeps_moving(void) { return getenv("MOVES") != NULL; }

/* Makes sure that what follows runs on another rank, or after another move if processes keep moving. */
static void move(void) { compute_until_gone_from(keeps_moving() ? local_pid() : getpid()); }

static void in_child(void (*function)(void)) { CHECK(wait_for_child(start_child(function)) == 0); }

static void (*parent_body)(void);

static void run_parent_on_rank_0(void) {
    stay_on_rank_0();
    parent_body();
}

/* The child of a process that is away is born there. That of a process on rank 0 has to fetch its pages. */
static void with_parent_on_each_rank(void (*function)(void)) {
    in_remote_child(function);
    parent_body = function;
    in_child(run_parent_on_rank_0);
}

static char *map(size_t pages, int flags, int file) {
    char *memory = mmap(NULL, pages * PAGE, WRITABLE, flags, file, 0);
    CHECK(memory != MAP_FAILED);
    return memory;
}

static char *map_filled(size_t pages, char value) {
    return memset(map(pages, ANONYMOUS, -1), value, pages * PAGE);
}

static void *map_shared(size_t pages) { return map(pages, MAP_SHARED | MAP_ANONYMOUS, -1); }

static bool is_filled(const char *memory, size_t pages, char value) {
    return memory[0] == value && memcmp(memory, memory + 1, pages * PAGE - 1) == 0;
}

/* Page N of the file is filled with the Nth letter. The file has no name, so no other rank can open it. */
static int open_letters(size_t pages) {
    int file = fileno(tmpfile());
    char page[PAGE];
    for (size_t i = 0; i < pages; i++) CHECK(write(file, memset(page, 'a' + i, PAGE), PAGE) == PAGE);
    return file;
}

static void post(const int ends[2]) { CHECK(write(ends[1], "", 1) == 1); }

static void await(const int ends[2]) { CHECK(read(ends[0], &(char){0}, 1) == 1); }

static void handle(int number, void (*handler)(int, siginfo_t *, void *), int flags) {
    struct sigaction action = {.sa_sigaction = handler, .sa_flags = SA_SIGINFO | flags};
    CHECK(sigaction(number, &action, NULL) == 0);
}

static sigjmp_buf after_fault;
static void *volatile fault_address;

static void leave_fault(int number, siginfo_t *information, void *) {
    fault_address = information->si_addr;
    siglongjmp(after_fault, number);
}

/* Returns the signal that an access raises, or 0. */
static int fault_of(volatile char *address, bool writes) {
    handle(SIGSEGV, leave_fault, 0);
    handle(SIGBUS, leave_fault, 0);
    int number = sigsetjmp(after_fault, true);
    if (number == 0) {
        char value = *address;
        if (writes) *address = value;
    }
    CHECK(number == 0 || fault_address == address);
    signal(SIGSEGV, SIG_DFL);
    signal(SIGBUS, SIG_DFL);
    return number;
}

enum { SNAPSHOT_PAGES = 300 };

static char *snapshot, *heap_object;
static volatile char global;
static int to_child[2], to_parent[2];

static void set_everything(char value) {
    memset(snapshot, value, SNAPSHOT_PAGES * PAGE);
    global = *heap_object = value;
}

static void check_everything(char value) {
    move();
    CHECK(is_filled(snapshot, SNAPSHOT_PAGES, value) && global == value && *heap_object == value);
}

static void check_first_generation(void) { check_everything(1); }

static void check_second_generation(void) { check_everything(2); }

/* It first reads its pages when the parent has already overwritten its own. */
static void diverge_from_the_parent(void) {
    move();
    await(to_child);
    in_child(check_first_generation);
    check_everything(1);
    set_everything(3);
    post(to_parent);
    check_everything(3);
}

static void fork_and_diverge(void) {
    snapshot = map(SNAPSHOT_PAGES, ANONYMOUS, -1);
    heap_object = malloc(1);
    CHECK(pipe(to_child) == 0 && pipe(to_parent) == 0);
    set_everything(1);
    pid_t child = start_child(diverge_from_the_parent);
    set_everything(2);
    /* This child has the same addresses as its sibling, but must not get the sibling's pages. */
    in_child(check_second_generation);
    post(to_child);
    await(to_parent);
    in_child(check_second_generation);
    CHECK(wait_for_child(child) == 0 && is_filled(snapshot, SNAPSHOT_PAGES, 2));
    CHECK(global == 2 && *heap_object == 2);
}

static void child_gets_a_snapshot_and_then_diverges(void) { with_parent_on_each_rank(fork_and_diverge); }

static void read_as_orphan(void) {
    move();
    await(to_child);
    CHECK(is_filled(snapshot, SNAPSHOT_PAGES, 5));
    post(to_parent);
}

static void fork_and_exit(void) {
    snapshot = map_filled(SNAPSHOT_PAGES, 5);
    start_child(read_as_orphan);
}

static void inherited_pages_outlive_the_parent(void) {
    CHECK(pipe(to_child) == 0 && pipe(to_parent) == 0);
    with_parent_on_each_rank(fork_and_exit);
    /* If an orphan fails, the pipe ends. */
    CHECK(close(to_parent[1]) == 0);
    for (int orphan = 0; orphan < 2; orphan++) post(to_child);
    for (int orphan = 0; orphan < 2; orphan++) await(to_parent);
}

static char *advised;

static void check_that_page_is_wiped(void) {
    move();
    CHECK(is_filled(advised + PAGE, 1, 0));
}

static void check_advice(void) {
    check_that_page_is_wiped();
    CHECK(fault_of(advised, false) == SIGSEGV && is_filled(advised + 2 * PAGE, 1, 7));
    advised[PAGE] = 8;
    move();
    CHECK(advised[PAGE] == 8);
    in_child(check_that_page_is_wiped);
}

static void advise_and_fork(void) {
    advised = map_filled(3, 7);
    CHECK(madvise(advised, PAGE, MADV_DONTFORK) == 0 && madvise(advised + PAGE, PAGE, MADV_WIPEONFORK) == 0);
    in_child(check_advice);
    CHECK(is_filled(advised, 3, 7));
}

static void advice_for_fork_moves_with_the_process(void) { with_parent_on_each_rank(advise_and_fork); }

static void child_of_vfork_shares_the_memory(void) {
    global = 1;
    pid_t child = vfork();
    if (child == 0) {
        global = 2;
        _exit(3);
    }
    CHECK(global == 2 && wait_for_child(child) == W_EXITCODE(3, 0));
    move();
    CHECK(global == 2);
}

static void commands_can_be_spawned(void) {
    pid_t child;
    char *arguments[] = {"sh", "-c", "exit 4", NULL};
    CHECK(posix_spawnp(&child, "sh", NULL, NULL, arguments, environ) == 0);
    CHECK(wait_for_child(child) == W_EXITCODE(4, 0));
    move();
    /* The child reports this error through the memory of its parent. */
    CHECK(posix_spawn(&child, "/nowhere", NULL, NULL, arguments, environ) == ENOENT);
    move();
    CHECK(system("echo one two | tr ' ' '\\n' | sort -r; exit 5") == W_EXITCODE(5, 0));
}

static void execute(const char *scenario) {
    execl("/proc/self/exe", "moves", "--direct", scenario, NULL);
    CHECK(false);
}

static void execute_after_a_failure(void) {
    char *memory = map_filled(2, 9);
    move();
    CHECK(execl("/nowhere", "nowhere", NULL) == -1 && errno == ENOENT);
    move();
    CHECK(is_filled(memory, 2, 9));
    execute("child_of_vfork_shares_the_memory");
}

static void exec_replaces_the_process_only_if_it_succeeds(void) { in_child(execute_after_a_failure); }

enum { TURNS = 10 };

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static long turn, rank_of_process;
static _Thread_local long own_turns;

static pthread_t start(void *(*body)(void *), long argument) {
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, body, (void *)argument) == 0);
    return thread;
}

static long join(pthread_t thread) {
    void *result;
    CHECK(pthread_join(thread, &result) == 0);
    return (long)result;
}

static void *take_turns(void *index) {
    for (int round = 0; round < TURNS; round++) {
        CHECK(pthread_mutex_lock(&mutex) == 0);
        while (turn % THREADS != (long)index) CHECK(pthread_cond_wait(&changed, &mutex) == 0);
        /* The other threads sleep on the mutex or the condition during this move. */
        if (round % 5 == 0) move();
        CHECK(keeps_moving() || local_pid() == rank_of_process);
        turn++;
        own_turns++;
        CHECK(pthread_cond_broadcast(&changed) == 0 && pthread_mutex_unlock(&mutex) == 0);
    }
    return (void *)own_turns;
}

static void threads_stay_together_and_take_turns(void) {
    pthread_t threads[THREADS];
    move();
    rank_of_process = local_pid();
    turn = 0;
    for (long i = 0; i < THREADS; i++) threads[i] = start(take_turns, i);
    for (long i = 0; i < THREADS; i++) CHECK(join(threads[i]) == TURNS);
    CHECK(turn == THREADS * TURNS && own_turns == 0);
}

static atomic_bool is_over;

static void *keep_moving(void *) {
    while (!is_over) move();
    return NULL;
}

static void execute_program_with_threads(void) { execute("threads_stay_together_and_take_turns"); }

static void children_of_a_threaded_parent_leave_with_their_threads(void) {
    is_over = false;
    pthread_t thread = start(keep_moving, 0);
    in_child(threads_stay_together_and_take_turns);
    in_child(execute_program_with_threads);
    pid_t child;
    char *arguments[] = {"moves", "--direct", "threads_stay_together_and_take_turns", NULL};
    CHECK(posix_spawn(&child, "/proc/self/exe", NULL, NULL, arguments, environ) == 0);
    CHECK(wait_for_child(child) == 0);
    is_over = true;
    join(thread);
}

static void *execute_from_thread(void *) {
    move();
    execute_program_with_threads();
    return NULL;
}

static void execute_beside_threads(void) {
    is_over = false;
    start(keep_moving, 0);
    join(start(execute_from_thread, 0));
}

static void *exit_from_thread(void *) {
    move();
    _exit(6);
}

static void exit_beside_threads(void) {
    is_over = false;
    start(keep_moving, 0);
    join(start(exit_from_thread, 0));
}

static void exec_and_exit_end_the_other_threads(void) {
    in_child(execute_beside_threads);
    CHECK(wait_for_child(start_child(exit_beside_threads)) == W_EXITCODE(6, 0));
}

static long now(clockid_t clock) {
    struct timespec time;
    CHECK(clock_gettime(clock, &time) == 0);
    return time.tv_sec * SECOND + time.tv_nsec;
}

static struct timespec to_timespec(long nanos) { return (struct timespec){nanos / SECOND, nanos % SECOND}; }

/* Each wait spans many moves, so it never ends if a move restarts it with its whole duration. */
static void timed_waits_expire_but_not_early(void) {
    enum { DURATION = 100 * MILLISECOND };
    const struct timespec duration = to_timespec(DURATION);
    is_over = false;
    pthread_t thread = start(keep_moving, 0);

    long end = now(CLOCK_REALTIME) + DURATION;
    struct timespec deadline = to_timespec(end);
    int result = pthread_mutex_lock(&mutex);
    while (result == 0) result = pthread_cond_timedwait(&changed, &mutex, &deadline);
    CHECK(result == ETIMEDOUT && now(CLOCK_REALTIME) >= end && pthread_mutex_unlock(&mutex) == 0);

    end = now(CLOCK_MONOTONIC) + DURATION;
    CHECK(syscall(SYS_futex, &(int){0}, FUTEX_WAIT_PRIVATE, 0, &duration) == -1 && errno == ETIMEDOUT);
    CHECK(now(CLOCK_MONOTONIC) >= end);

    end = now(CLOCK_MONOTONIC) + DURATION;
    CHECK(nanosleep(&duration, NULL) == 0 && now(CLOCK_MONOTONIC) >= end);
    is_over = true;
    join(thread);
}

static pthread_mutex_t *robust;

static void create_robust_mutex(void *memory, int sharing) {
    pthread_mutexattr_t attributes;
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
    pthread_mutexattr_setpshared(&attributes, sharing);
    robust = memory;
    CHECK(pthread_mutex_init(robust, &attributes) == 0 && pipe(to_parent) == 0);
}

static void lock_and_move(void) {
    move();
    CHECK(pthread_mutex_lock(robust) == 0);
    post(to_parent);
    move();
}

static void recover_robust_mutex(void) {
    CHECK(pthread_mutex_lock(robust) == EOWNERDEAD);
    CHECK(pthread_mutex_consistent(robust) == 0 && pthread_mutex_unlock(robust) == 0);
}

static void *lock_in_thread(void *) {
    lock_and_move();
    return NULL;
}

static void robust_mutex_reports_the_end_of_a_thread(void) {
    create_robust_mutex(malloc(sizeof *robust), PTHREAD_PROCESS_PRIVATE);
    pthread_t owner = start(lock_in_thread, 0);
    await(to_parent);
    recover_robust_mutex();
    join(owner);
}

/* The owner of a mutex that other processes can see stays on rank 0, whose kernel releases it. */
static void lock_and_exit(void) {
    move();
    CHECK(pthread_mutex_lock(robust) == 0 && !is_remote());
    post(to_parent);
}

static void robust_mutex_reports_the_exit_of_a_process(void) {
    create_robust_mutex(map_shared(1), PTHREAD_PROCESS_SHARED);
    pid_t owner = start_child(lock_and_exit);
    await(to_parent);
    recover_robust_mutex();
    CHECK(wait_for_child(owner) == 0);
}

static void lock_for_good(void) {
    lock_and_exit();
    for (;;) compute_briefly();
}

static void robust_mutex_reports_a_killed_process(void) {
    create_robust_mutex(map_shared(1), PTHREAD_PROCESS_SHARED);
    pid_t owner = start_child(lock_for_good);
    await(to_parent);
    CHECK(kill(owner, SIGKILL) == 0 && wait_for_child(owner) == SIGKILL);
    CHECK(pthread_mutex_trylock(robust) == EOWNERDEAD && pthread_mutex_consistent(robust) == 0);
    CHECK(pthread_mutex_unlock(robust) == 0);
}

enum { SIGNALS = 5 };

static char signal_stack[16 * PAGE];
static volatile sig_atomic_t received;

static void count_on_signal_stack(int, siginfo_t *information, void *) {
    CHECK((size_t)__builtin_frame_address(0) - (size_t)signal_stack < sizeof signal_stack);
    move();
    CHECK(information->si_pid == getppid() && information->si_value.sival_int == received);
    received++;
}

/* The first signals find it computing, and the last finds it in a system call. */
static void receive_signals(void) {
    sigset_t blocked, previous;
    sigemptyset(&blocked);
    sigaddset(&blocked, SIGRTMIN);
    received = 0;
    CHECK(sigaltstack(&(stack_t){.ss_sp = signal_stack, .ss_size = sizeof signal_stack}, NULL) == 0);
    handle(SIGRTMIN, count_on_signal_stack, SA_ONSTACK);
    move();
    post(to_parent);
    while (received < SIGNALS) {}
    CHECK(sigprocmask(SIG_BLOCK, &blocked, &previous) == 0);
    post(to_parent);
    move();
    CHECK(received == SIGNALS && sigsuspend(&previous) == -1 && received == SIGNALS + 1);
}

static void handlers_get_queued_signals_on_their_own_stack(void) {
    CHECK(pipe(to_parent) == 0);
    pid_t child = start_child(receive_signals);
    CHECK(close(to_parent[1]) == 0);
    for (int value = 0; value <= SIGNALS; value++) {
        if (value % SIGNALS == 0) await(to_parent);
        CHECK(sigqueue(child, SIGRTMIN, (union sigval){.sival_int = value}) == 0);
    }
    CHECK(wait_for_child(child) == 0);
}

static void unprotect(int, siginfo_t *information, void *) {
    CHECK(information->si_code == SEGV_ACCERR);
    CHECK(mprotect((void *)((size_t)information->si_addr & -PAGE), PAGE, WRITABLE) == 0);
    move();
    received++;
}

/* Garbage collectors find modified pages in this way. */
static void handler_can_lift_a_protection(void) {
    char *memory = map_filled(4, 1);
    received = 0;
    handle(SIGSEGV, unprotect, 0);
    CHECK(mprotect(memory, 2 * PAGE, PROT_READ) == 0);
    CHECK(mprotect(memory + 2 * PAGE, 2 * PAGE, PROT_NONE) == 0);
    move();
    for (volatile char *byte = memory; byte < memory + 4 * PAGE; byte++) ++*byte;
    CHECK(received == 4 && is_filled(memory, 4, 2));
    signal(SIGSEGV, SIG_DFL);
}

static void note_signal(int) { received = true; }

static void compute_until_signal(void) {
    char *memory = map_filled(2, 1);
    received = false;
    signal(SIGUSR1, note_signal);
    move();
    post(to_parent);
    while (!received) {}
    move();
    CHECK(is_filled(memory, 2, 1));
}

static void process_can_be_stopped_continued_and_killed(void) {
    const int endings[][2] = {{SIGUSR1, 0}, {SIGTERM, SIGTERM}, {SIGKILL, SIGKILL}};
    CHECK(pipe(to_parent) == 0);
    for (size_t i = 0; i < COUNT(endings); i++) {
        int status;
        pid_t child = start_child(compute_until_signal);
        await(to_parent);
        CHECK(kill(child, SIGSTOP) == 0 && waitpid(child, &status, WUNTRACED) == child && WIFSTOPPED(status));
        CHECK(kill(child, SIGCONT) == 0 && waitpid(child, &status, WCONTINUED) == child);
        CHECK(WIFCONTINUED(status));
        CHECK(kill(child, endings[i][0]) == 0 && wait_for_child(child) == endings[i][1]);
    }
}

/* The child has not touched these pages, so another rank may have none of them yet. */
static char *inherited, *letters;

static void remap_anonymous_pages(void) {
    move();
    CHECK(madvise(inherited, PAGE, MADV_DONTNEED) == 0 && munmap(inherited + PAGE, PAGE) == 0);
    CHECK(mmap(inherited + 2 * PAGE, PAGE, WRITABLE, ANONYMOUS | MAP_FIXED, -1, 0) == inherited + 2 * PAGE);
    CHECK(mprotect(inherited + 3 * PAGE, PAGE, PROT_NONE) == 0);
    char *target = map_filled(4, 1);
    CHECK(mremap(inherited + 4 * PAGE, 2 * PAGE, 4 * PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, target) == target);
    CHECK(fault_of(inherited + PAGE, false) == SIGSEGV && fault_of(inherited + 4 * PAGE, false) == SIGSEGV);
    move();
    CHECK(is_filled(inherited, 1, 0) && is_filled(inherited + 2 * PAGE, 1, 0));
    CHECK(is_filled(target, 2, 7) && is_filled(target + 2 * PAGE, 2, 0));
    CHECK(fault_of(inherited + 3 * PAGE, false) == SIGSEGV);
    CHECK(mprotect(inherited + 3 * PAGE, PAGE, PROT_READ) == 0 && is_filled(inherited + 3 * PAGE, 1, 7));
    CHECK(fault_of(inherited + 3 * PAGE, true) == SIGSEGV);
    CHECK(madvise(target, PAGE, MADV_DONTNEED) == 0);
    move();
    CHECK(is_filled(target, 1, 0) && is_filled(target + PAGE, 1, 7));
}

static void remap_pages_of_a_file(void) {
    move();
    CHECK(madvise(letters, PAGE, MADV_DONTNEED) == 0);
    letters[2 * PAGE] = 'y';
    char *grown = mremap(letters, 3 * PAGE, 4 * PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, map(4, ANONYMOUS, -1));
    CHECK(grown != MAP_FAILED && mprotect(grown, 4 * PAGE, PROT_READ) == 0);
    move();
    CHECK(is_filled(grown, 1, 'a') && is_filled(grown + PAGE, 1, 'x') && is_filled(grown + 3 * PAGE, 1, 'd'));
    CHECK(grown[2 * PAGE] == 'y' && grown[2 * PAGE + 1] == 'c' && fault_of(grown, true) == SIGSEGV);
    CHECK(madvise(grown, 4 * PAGE, MADV_DONTNEED) == 0);
    move();
    for (int page = 0; page < 4; page++) CHECK(is_filled(grown + page * PAGE, 1, 'a' + page));
}

static void pass_untouched_pages_to_the_kernel(void) {
    int ends[2];
    move();
    CHECK(pipe(ends) == 0 && write(ends[1], letters + 2 * PAGE, 10) == 10);
    CHECK(read(ends[0], inherited + PAGE - 5, 10) == 10);
    move();
    CHECK(memcmp(inherited + PAGE - 6, "\7cccccccccc\7", 12) == 0);
}

static void let_children_remap(void) {
    int file = open_letters(4);
    inherited = map_filled(6, 7);
    letters = memset(map(3, MAP_PRIVATE, file), 'x', 2 * PAGE);
    CHECK(close(file) == 0);
    /* The second round shows that the first has not changed what children share on their rank. */
    for (int round = 0; round < 2; round++) {
        in_child(remap_anonymous_pages);
        in_child(remap_pages_of_a_file);
        in_child(pass_untouched_pages_to_the_kernel);
    }
    CHECK(is_filled(inherited, 6, 7) && is_filled(letters, 2, 'x') && is_filled(letters + 2 * PAGE, 1, 'c'));
}

static void inherited_memory_can_be_remapped(void) { with_parent_on_each_rank(let_children_remap); }

static void access_beyond_the_end_of_a_file_raises_sigbus(void) {
    const int kinds[] = {MAP_PRIVATE, MAP_SHARED};
    for (size_t i = 0; i < COUNT(kinds); i++) {
        int file = open_letters(2);
        CHECK(ftruncate(file, PAGE + 1) == 0);
        char *memory = map(3, kinds[i], file);
        move();
        CHECK(memory[PAGE] == 'b' && memory[PAGE + 1] == 0 && fault_of(memory + 2 * PAGE, false) == SIGBUS);
        CHECK(pwrite(file, "c", 1, 2 * PAGE) == 1 && memory[2 * PAGE] == 'c');
    }
}

/* The file keeps its size, and with a coarse clock also its times. */
static void new_mapping_shows_a_file_that_was_rewritten(void) {
    int file = open_letters(1);
    for (char letter = 'a'; letter < 'f'; letter++) {
        if (letter % 2 == 0) move();
        char *memory = mmap(NULL, PAGE, PROT_READ, MAP_PRIVATE, file, 0);
        CHECK(memory != MAP_FAILED && *memory == letter && munmap(memory, PAGE) == 0);
        CHECK(pwrite(file, &(char){letter + 1}, 1, 0) == 1);
    }
}

enum { INCREMENTS = 20 };

static struct {
    sem_t lock, finished;
    atomic_long added, exchanged;
    volatile long guarded;
} *counters;

static void count(void) {
    for (int round = 0; round < INCREMENTS; round++) {
        if (round % 10 == 0) move();
        counters->added++;
        long seen = counters->exchanged;
        while (!atomic_compare_exchange_weak(&counters->exchanged, &seen, seen + 1)) {}
        CHECK(sem_wait(&counters->lock) == 0);
        long guarded = counters->guarded;
        compute_briefly();
        counters->guarded = guarded + 1;
        CHECK(sem_post(&counters->lock) == 0);
    }
    CHECK(sem_post(&counters->finished) == 0);
}

static void count_in_children(void) {
    pid_t children[CHILDREN];
    counters = map_shared(1);
    CHECK(sem_init(&counters->lock, true, 1) == 0 && sem_init(&counters->finished, true, 0) == 0);
    for (int i = 0; i < CHILDREN; i++) children[i] = start_child(count);
    for (int i = 0; i < CHILDREN; i++) CHECK(sem_wait(&counters->finished) == 0);
    CHECK(counters->added == CHILDREN * INCREMENTS && counters->exchanged == CHILDREN * INCREMENTS);
    CHECK(counters->guarded == CHILDREN * INCREMENTS);
    for (int i = 0; i < CHILDREN; i++) CHECK(wait_for_child(children[i]) == 0);
}

static void shared_semaphores_and_counters_lose_nothing(void) { with_parent_on_each_rank(count_in_children); }

/* glibc chooses its instructions by the size. */
static void copies_to_and_from_a_shared_mapping_are_exact(void) {
    enum { PAGES = 8, BYTES = PAGES * PAGE, OFFSET = PAGE - 3 };
    static const volatile size_t sizes[] = {1, 7, 16, 33, 100, 1000, 5 * PAGE};
    static char source[BYTES], expected[BYTES], found[BYTES];
    int file = open_letters(PAGES);
    char *shared = map(PAGES, MAP_SHARED, file);
    CHECK(pread(file, expected, BYTES, 0) == BYTES);
    for (size_t i = 0; i < COUNT(sizes); i++) {
        for (size_t byte = 0; byte < sizes[i]; byte++) source[byte] = byte % 251 + i;
        move();
        memcpy(shared + OFFSET, source, sizes[i]);
        memcpy(expected + OFFSET, source, sizes[i]);
        CHECK(pread(file, found, BYTES, 0) == BYTES && memcmp(found, expected, BYTES) == 0);
        move();
        CHECK(memcmp(memcpy(found, shared + OFFSET, sizes[i]), source, sizes[i]) == 0);
    }
}

static void check_address_and_exit(int, siginfo_t *signal, void *context) {
    CHECK((greg_t)signal->si_addr == ((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP]);
    _exit(0);
}

static void divide_by_a_shared_zero(void) {
    const struct sigaction action = {.sa_sigaction = check_address_and_exit, .sa_flags = SA_SIGINFO};
    const int *zero = map_shared(1);
    CHECK(sigaction(SIGFPE, &action, NULL) == 0);
    __asm__ volatile("idivl %0" : : "m"(*zero) : "rax", "rdx");
    CHECK(false);
}

static volatile sig_atomic_t traps;

static void count_trap(int) { traps++; }

/* The stack pointer skips the red zone, in which the compiler may have variables. */
static int traps_around_a_load_from(const int *word) {
    traps = 0;
    __asm__ volatile("sub $128, %%rsp; pushf; orl $0x100, (%%rsp); popf; mov (%0), %%eax;"
                     "pushf; andl $~0x100, (%%rsp); popf; add $128, %%rsp"
                     :
                     : "r"(word)
                     : "rax", "cc", "memory");
    return traps;
}

static void access_to_a_shared_mapping_traps_as_any_other(void) {
    in_remote_child(divide_by_a_shared_zero);
    CHECK(signal(SIGTRAP, count_trap) != SIG_ERR);
    const int expected = traps_around_a_load_from(&(int){0});
    CHECK(expected > 0 && traps_around_a_load_from(map_shared(1)) == expected);
}

static void descriptors_cannot_be_taken_unnoticed(void) {
    long taken = syscall(SYS_pidfd_getfd, syscall(SYS_pidfd_open, getpid(), 0), STDOUT_FILENO, 0);
    CHECK(is_native() || (taken == -1 && errno == ENOSYS));
}

static void copy_with_a_string_instruction(void) {
    char *shared = map_shared(1), *to = shared, *from = inherited;
    size_t count = PAGE;
    __asm__ volatile("rep movsb" : "+D"(to), "+S"(from), "+c"(count) : : "memory");
    move();
    CHECK(count == 0 && shared[0] == 4 && shared[PAGE - 1] == 4);
}

static void lock_an_inheriting_futex(void) {
    static volatile int word;
    CHECK(syscall(SYS_futex, &word, FUTEX_LOCK_PI_PRIVATE, 0, NULL) == 0 && word == gettid());
    CHECK(syscall(SYS_futex, &word, FUTEX_UNLOCK_PI_PRIVATE) == 0 && word == 0);
}

static void use_own_memory_as_a_file(void) {
    char byte;
    int file = open("/proc/self/mem", O_RDWR);
    CHECK(pread(file, &byte, 1, (off_t)inherited) == 1 && byte == 4);
    CHECK(pwrite(file, "\5", 1, (off_t)&global) == 1 && global == 5);
}

static void unshare_the_working_directory(void) { CHECK(unshare(CLONE_FS) == 0); }

static void (*reason_to_return)(void);

static void write_and_return(void) {
    inherited = map_filled(2, 4);
    reason_to_return();
    CHECK(is_filled(inherited, 2, 4));
}

static void process_brings_its_memory_when_it_needs_rank_0(void) {
    void (*const reasons[])(void) = {copy_with_a_string_instruction, lock_an_inheriting_futex,
                                     use_own_memory_as_a_file, unshare_the_working_directory, stay_on_rank_0};
    for (size_t i = 0; i < COUNT(reasons); i++) {
        reason_to_return = reasons[i];
        in_remote_child(write_and_return);
    }
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(child_gets_a_snapshot_and_then_diverges),
        SCENARIO(inherited_pages_outlive_the_parent),
        SCENARIO(advice_for_fork_moves_with_the_process),
        SCENARIO(child_of_vfork_shares_the_memory),
        SCENARIO(commands_can_be_spawned),
        SCENARIO(exec_replaces_the_process_only_if_it_succeeds),
        SCENARIO(threads_stay_together_and_take_turns),
        SCENARIO(children_of_a_threaded_parent_leave_with_their_threads),
        SCENARIO(exec_and_exit_end_the_other_threads),
        SCENARIO(timed_waits_expire_but_not_early),
        SCENARIO(robust_mutex_reports_the_end_of_a_thread),
        SCENARIO(robust_mutex_reports_the_exit_of_a_process),
        SCENARIO(robust_mutex_reports_a_killed_process),
        SCENARIO(handlers_get_queued_signals_on_their_own_stack),
        SCENARIO(handler_can_lift_a_protection),
        SCENARIO(process_can_be_stopped_continued_and_killed),
        SCENARIO(inherited_memory_can_be_remapped),
        SCENARIO(access_beyond_the_end_of_a_file_raises_sigbus),
        SCENARIO(new_mapping_shows_a_file_that_was_rewritten),
        SCENARIO(shared_semaphores_and_counters_lose_nothing),
        SCENARIO(copies_to_and_from_a_shared_mapping_are_exact),
        SCENARIO(access_to_a_shared_mapping_traps_as_any_other),
        SCENARIO(descriptors_cannot_be_taken_unnoticed),
        SCENARIO(process_brings_its_memory_when_it_needs_rank_0),
    };
    bool is_direct = argv[1] && strcmp(argv[1], "--direct") == 0;
    if (is_direct) return run_scenarios(argv + 1, scenarios, COUNT(scenarios), after_departure);
    return run_scenarios(argv, scenarios, COUNT(scenarios), in_remote_child);
}

/* Plain threads on two ranks. Each scenario needs options of its own, so name those that should run. */
#include "scenario.h"

#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <signal.h>
#include <spawn.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>

enum { NOBODY = 65534 };

static atomic_bool is_over;
static sem_t ready;

static pthread_t start(void *(*body)(void *)) {
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, body, NULL) == 0);
    return thread;
}

static void take(sem_t *semaphore) {
    while (sem_wait(semaphore) != 0) CHECK(errno == EINTR);
}

static void *compute_until_one_is_remote(void *) {
    pid_t home = getpid();
    for (unsigned long state = 1; !is_over;) {
        for (int step = 0; step < 1000000; step++) state = state * 6364136223846793005 + 1;
        __asm__ volatile("" : : "r"(state));
        if (is_native() || local_pid() != home) is_over = true;
    }
    return NULL;
}

/* This never ends unless a thread leaves rank 0. */
static void computation(void) {
    is_over = false;
    pthread_t threads[] = {start(compute_until_one_is_remote), start(compute_until_one_is_remote)};
    for (size_t i = 0; i < COUNT(threads); i++) pthread_join(threads[i], NULL);
}

/* The variable CPUS has the expected number, which natively is whatever the machine has. */
static void cpus(void) {
    int expected = is_native() ? sysconf(_SC_NPROCESSORS_ONLN) : atoi(getenv("CPUS")), listed = 0;
    FILE *file = fopen("/proc/cpuinfo", "r");
    for (char line[4096]; fgets(line, sizeof line, file);) listed += strncmp(line, "processor", 9) == 0;
    CHECK(listed == expected && sysconf(_SC_NPROCESSORS_ONLN) == expected);
    cpu_set_t all, one, found;
    CHECK(sched_getaffinity(0, sizeof all, &all) == 0 && CPU_ISSET(sched_getcpu(), &all));
    CHECK(is_native() || (CPU_COUNT(&all) == expected && sysconf(_SC_NPROCESSORS_CONF) == expected));
    for (int cpu = 0; cpu < expected; cpu++) {
        if (!CPU_ISSET(cpu, &all)) continue;
        CPU_ZERO(&one);
        CPU_SET(cpu, &one);
        CHECK(sched_setaffinity(0, sizeof one, &one) == 0 && sched_getcpu() == cpu);
        CHECK(sched_getaffinity(0, sizeof found, &found) == 0 && CPU_EQUAL(&one, &found));
    }
    CHECK(sched_setaffinity(0, sizeof all, &all) == 0);
}

static void *spin_remotely(void *) {
    CHECK(is_native() || is_remote());
    sem_post(&ready);
    while (!is_over) {}
    return NULL;
}

static void *execute(void *) {
    execl("/proc/self/exe", "threads", "computation", NULL);
    CHECK(false);
    return NULL;
}

/* A thread other than the first calls exec, while a third runs on another rank. */
static void exec_beside_remote_thread(void) {
    is_over = false;
    start(spin_remotely);
    take(&ready);
    pthread_join(start(execute), NULL);
}

static pthread_t first_thread;

static void *execute_as_last_thread(void *) {
    pthread_join(first_thread, NULL);
    /* The kernel wakes this thread shortly before it has finished with the other. */
    while (access("/proc/self/cwd", F_OK) == 0) sched_yield();
    execlp("threads", "threads", "computation", NULL);
    CHECK(false);
    return NULL;
}

static void exec_after_first_thread(void) {
    first_thread = pthread_self();
    start(execute_as_last_thread);
    pthread_exit(NULL);
}

static void *allocate(void *) { return malloc(1); }

/* glibc gives such a stack to the thread that serves timers with SIGEV_THREAD. */
static void smallest_stack(void) {
    pthread_attr_t attributes;
    pthread_t thread;
    void *object;
    pthread_attr_init(&attributes);
    CHECK(pthread_attr_setstacksize(&attributes, PTHREAD_STACK_MIN) == 0);
    CHECK(pthread_create(&thread, &attributes, allocate, NULL) == 0);
    CHECK(pthread_join(thread, &object) == 0 && object);
}

static __thread volatile sig_atomic_t received;
static sem_t wakeup;
static int pipe_ends[2];

static void count_signal(int) {
    received++;
    sem_post(&ready);
}

/* The kernel may choose any thread for the handler, but must not interrupt another. */
static void sleep_with(int (*call)(void)) {
    sem_post(&ready);
    for (int seen = received; call() < 0; seen = received) CHECK(errno == EINTR && received > seen);
}

static int poll_pipe(void) { return poll(&(struct pollfd){.fd = pipe_ends[0], .events = POLLIN}, 1, -1); }

static int wait_an_hour(void) { return sem_timedwait(&wakeup, &(struct timespec){time(NULL) + 3600, 0}); }

static void *sleep_in_poll(void *) {
    sleep_with(poll_pipe);
    return NULL;
}

static void *sleep_on_futex(void *) {
    sleep_with(wait_an_hour);
    return NULL;
}

static void signal_for_the_process(void) {
    signal(SIGALRM, count_signal);
    CHECK(pipe(pipe_ends) == 0 && sem_init(&wakeup, false, 0) == 0);
    pthread_t threads[] = {start(sleep_in_poll), start(sleep_on_futex)};
    for (size_t i = 0; i < COUNT(threads); i++) take(&ready);
    for (int round = 0; round < 20; round++) {
        if (round % 2 == 0) kill(getpid(), SIGALRM);
        else ualarm(1000, 0);
        take(&ready);
    }
    CHECK(write(pipe_ends[1], "", 1) == 1 && sem_post(&wakeup) == 0);
    for (size_t i = 0; i < COUNT(threads); i++) pthread_join(threads[i], NULL);
}

static void *compute_until_timer(void *) {
    struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGUSR1};
    event._sigev_un._tid = gettid();
    timer_t timer;
    CHECK(timer_create(CLOCK_MONOTONIC, &event, &timer) == 0 && (is_native() || is_remote()));
    CHECK(timer_settime(timer, 0, &(struct itimerspec){.it_value.tv_nsec = 20000000}, NULL) == 0);
    while (received == 0) {}
    return NULL;
}

static void own_timer(void) {
    signal(SIGUSR1, count_signal);
    pthread_join(start(compute_until_timer), NULL);
    take(&ready);
}

static char *map_ones(size_t bytes) {
    char *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(memory != MAP_FAILED);
    return memset(memory, 1, bytes);
}

static volatile char *watched;

static void *keep_reading(void *) {
    sem_post(&ready);
    while (!is_over) CHECK(watched[0] == 1 && watched[MIB - 1] == 1);
    return NULL;
}

/* Some programs move their code to huge pages in this way. */
static void mapping_is_replaced_in_one_step(void) {
    is_over = false;
    watched = map_ones(MIB);
    pthread_t reader = start(keep_reading);
    take(&ready);
    for (int round = 0; round < 5; round++) {
        CHECK(mremap(map_ones(MIB), MIB, MIB, MREMAP_MAYMOVE | MREMAP_FIXED, watched) == watched);
    }
    is_over = true;
    pthread_join(reader, NULL);
}

static void *sleep_until_woken(void *) {
    sem_post(&ready);
    take(&wakeup);
    return NULL;
}

static void child_of_vfork_wakes_a_thread(void) {
    sem_init(&wakeup, false, 0);
    pthread_t sleeper = start(sleep_until_woken);
    take(&ready);
    /* The check also holds if the thread is not asleep yet. */
    usleep(100000);
    if (vfork() == 0) _exit(sem_post(&wakeup));
    CHECK(wait(NULL) > 0 && pthread_join(sleeper, NULL) == 0);
}

/* Returns the previous limit. */
static struct rlimit lower_limit(int resource, rlim_t value) {
    struct rlimit limit;
    CHECK(getrlimit(resource, &limit) == 0);
    CHECK(setrlimit(resource, &(struct rlimit){value, limit.rlim_max}) == 0);
    return limit;
}

static void shared_mapping_needs_no_descriptor(void) {
    volatile char *page = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    struct rlimit limit = lower_limit(RLIMIT_NOFILE, 3);
    *page = 1;
    CHECK(setrlimit(RLIMIT_NOFILE, &limit) == 0);
}

static void files_may_be_forbidden(void) {
    struct rlimit limit = lower_limit(RLIMIT_FSIZE, 0);
    CHECK(sysconf(_SC_NPROCESSORS_ONLN) > 0 && pthread_join(start(allocate), NULL) == 0);
    CHECK(setrlimit(RLIMIT_FSIZE, &limit) == 0);
}

static void spawned_file_can_be_replaced(void) {
    CHECK(system("cp $(command -v threads) spawned && cp /bin/false next") == 0);
    pid_t child;
    int status;
    char *arguments[] = {"threads", "exec_of_removed_file", NULL};
    CHECK(posix_spawn(&child, "spawned", NULL, NULL, arguments, environ) == 0);
    CHECK(rename("next", "spawned") == 0 && waitpid(child, &status, 0) == child && status == 0);
}

static void exec_of_removed_file(void) {
    closefrom(3);
    execute(NULL);
}

static void *check_privileges(void *) {
    CHECK(!is_remote() && syscall(SYS_geteuid) == NOBODY);
    return NULL;
}

static void *spin_and_check(void *) { return check_privileges(spin_remotely(NULL)); }

static void *sleep_and_check(void *) {
    sem_post(&ready);
    take(&wakeup);
    return check_privileges(NULL);
}

/* This needs root. */
static void dropped_privileges(void) {
    is_over = false;
    sem_init(&wakeup, false, 0);
    pthread_t threads[] = {start(spin_and_check), start(sleep_and_check)};
    for (size_t i = 0; i < COUNT(threads); i++) take(&ready);
    CHECK(setgid(NOBODY) == 0 && setuid(NOBODY) == 0);
    is_over = true;
    sem_post(&wakeup);
    for (size_t i = 0; i < COUNT(threads); i++) pthread_join(threads[i], NULL);
    pthread_join(start(check_privileges), NULL);
    check_privileges(NULL);
}

/* The runtime never blocks these signals, because it needs them itself. */
static void new_child_dies_of_a_sent_fault(void) {
    const int signals[] = {SIGSEGV, SIGBUS, SIGSYS};
    CHECK(setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0}) == 0);
    for (size_t i = 0; i < 2 * COUNT(signals); i++) {
        int signal = signals[i % COUNT(signals)], status;
        pid_t child = fork();
        if (child == 0) _exit(pause());
        CHECK(child > 0 && kill(child, signal) == 0 && waitpid(child, &status, 0) == child);
        CHECK(WIFSIGNALED(status) && WTERMSIG(status) == signal);
    }
}

/* The runtime's own threads must not take such a signal. */
static void sent_fault_waits_while_it_is_blocked(void) {
    const int signals[] = {SIGILL, SIGFPE, SIGTRAP};
    for (size_t i = 0; i < COUNT(signals); i++) {
        sigset_t set;
        sigemptyset(&set);
        sigaddset(&set, signals[i]);
        CHECK(sigprocmask(SIG_BLOCK, &set, NULL) == 0 && kill(getpid(), signals[i]) == 0);
        usleep(20000);
        CHECK(sigtimedwait(&set, NULL, &(struct timespec){0, 0}) == signals[i]);
    }
}

static atomic_long announced_time;
static pid_t remote_rank;

static long nanos(struct timespec time) { return time.tv_sec * 1000000000 + time.tv_nsec; }

static long now(void) {
    struct timespec time;
    CHECK(clock_gettime(CLOCK_MONOTONIC, &time) == 0);
    return nanos(time);
}

static void *compare_with_announced_time(void *) {
    pid_t home = getpid();
    do remote_rank = local_pid();
    while (!is_native() && remote_rank == home);
    sem_post(&ready);
    while (!is_over) {
        long announced = announced_time;
        CHECK(now() >= announced);
    }
    return NULL;
}

/* A rank that has received an order two seconds late underestimates the time by more than a page takes to
 * arrive. Both ranks must be in one PID namespace. */
static void clock_is_not_behind_another_thread(void) {
    is_over = false;
    pthread_t thread = start(compare_with_announced_time);
    take(&ready);
    int stopped[2];
    CHECK(pipe(stopped) == 0);
    pid_t child = fork();
    if (child == 0) {
        CHECK(kill(remote_rank, SIGSTOP) == 0 && write(stopped[1], "", 1) == 1);
        sleep(2);
        _exit(kill(remote_rank, SIGCONT));
    }
    CHECK(read(stopped[0], &(char){0}, 1) == 1);
    /* This sends the order. */
    CHECK(clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &(struct timespec){}) == 0);
    for (long end = now() + 100000000; announced_time < end;) announced_time = now();
    is_over = true;
    pthread_join(thread, NULL);
    int status;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
}

static void *compare_with_announced_time_often(void *) {
    for (int round = 0; round < 2000; round++) {
        long announced = announced_time;
        CHECK(now() >= announced);
    }
    is_over = true;
    return NULL;
}

static void clock_keeps_up_with_another_thread(void) {
    is_over = false;
    pthread_t thread = start(compare_with_announced_time_often);
    while (!is_over) announced_time = now();
    pthread_join(thread, NULL);
}

/* The kernel stamps files with a clock that lags by up to a tick, and time(2) reads the same one. */
static void seconds_are_not_ahead_of_the_kernel(void) {
    for (time_t end = time(NULL) + 3, before = 0; before < end;) {
        time_t seconds = time(NULL);
        CHECK(seconds >= before);
        if (seconds != before) CHECK(seconds <= syscall(SYS_time, NULL));
        before = seconds;
    }
    for (int round = 0; round < 100; round++) {
        struct timespec first, second;
        struct stat status;
        CHECK(syscall(SYS_clock_gettime, CLOCK_REALTIME_COARSE, &first) == 0);
        CHECK(clock_gettime(CLOCK_REALTIME_COARSE, &second) == 0);
        int file = memfd_create("stamped", 0);
        CHECK(fstat(file, &status) == 0 && close(file) == 0);
        CHECK(nanos(first) <= nanos(second) && nanos(second) <= nanos(status.st_mtim));
    }
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(computation), SCENARIO(cpus), SCENARIO(exec_beside_remote_thread),
        SCENARIO(signal_for_the_process), SCENARIO(own_timer), SCENARIO(dropped_privileges),
        SCENARIO(exec_after_first_thread), SCENARIO(smallest_stack), SCENARIO(mapping_is_replaced_in_one_step),
        SCENARIO(child_of_vfork_wakes_a_thread), SCENARIO(shared_mapping_needs_no_descriptor),
        SCENARIO(files_may_be_forbidden), SCENARIO(spawned_file_can_be_replaced),
        SCENARIO(exec_of_removed_file), SCENARIO(new_child_dies_of_a_sent_fault),
        SCENARIO(sent_fault_waits_while_it_is_blocked), SCENARIO(clock_is_not_behind_another_thread),
        SCENARIO(clock_keeps_up_with_another_thread), SCENARIO(seconds_are_not_ahead_of_the_kernel),
    };
    sem_init(&ready, false, 0);
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread);
}

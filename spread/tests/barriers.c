/* The uses of pthread_barrier_t. With MOVES set, the threads do not stay on their ranks. */

#include "scenario.h"

#include <dlfcn.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <sys/resource.h>

enum { THREADS = 4, ROUNDS = 300 };

static _Alignas(PAGE) union {
    pthread_barrier_t barrier;
    char page[PAGE];
} alone;
static _Alignas(PAGE) atomic_int arrivals;
static atomic_int serials, departures, remote_threads;

static void run_threads(int count, void *(*function)(void *), void *argument) {
    pthread_t threads[2 * THREADS];
    for (int i = 0; i < count; i++) CHECK(pthread_create(&threads[i], NULL, function, argument) == 0);
    for (int i = 0; i < count; i++) CHECK(pthread_join(threads[i], NULL) == 0);
}

static void begin(unsigned threads) {
    arrivals = serials = departures = remote_threads = 0;
    CHECK(pthread_barrier_init(&alone.barrier, NULL, threads) == 0);
}

/* No more threads may have left than complete rounds have had. */
static void pass(pthread_barrier_t *barrier, int threads) {
    arrivals++;
    int result = pthread_barrier_wait(barrier);
    CHECK(result == 0 || result == PTHREAD_BARRIER_SERIAL_THREAD);
    serials += result != 0;
    int departed = ++departures;
    CHECK(departed <= arrivals / threads * threads);
}

static void *pass_rounds(void *rounds) {
    for (long round = 0; round < (long)rounds; round++) pass(&alone.barrier, THREADS);
    return NULL;
}

static void each_round_has_one_serial_thread(void) {
    begin(THREADS);
    run_threads(THREADS, pass_rounds, (void *)ROUNDS);
    CHECK(serials == ROUNDS && pthread_barrier_destroy(&alone.barrier) == 0);
}

static long local_faults(void) {
    struct rusage usage;
    CHECK(call_locally(SYS_getrusage, RUSAGE_THREAD, (long)&usage) == 0);
    return usage.ru_minflt + usage.ru_majflt;
}

static void *count_faults(void *) {
    for (int round = 0; round < ROUNDS; round++) pthread_barrier_wait(&alone.barrier);
    long before = local_faults();
    for (int round = 0; round < ROUNDS; round++) pthread_barrier_wait(&alone.barrier);
    CHECK(local_faults() - before < ROUNDS / 10);
    remote_threads += is_remote();
    return NULL;
}

static void rounds_move_no_pages(void) {
    if (getenv("MOVES")) return;
    begin(THREADS);
    run_threads(THREADS, count_faults, NULL);
    CHECK(is_native() || (remote_threads > 0 && remote_threads < THREADS));
}

/* Three threads cannot be divided evenly, so the ranks' shares keep changing. */
static void *pass_few_rounds(void *) {
    for (int round = 0; round < 5; round++) pass(&alone.barrier, 3);
    return NULL;
}

static void *pass_many_rounds(void *) {
    for (int round = 0; round < 5 * 20; round++) pass(&alone.barrier, 3);
    return NULL;
}

static void threads_may_be_replaced(void) {
    begin(3);
    pthread_t lasting;
    CHECK(pthread_create(&lasting, NULL, pass_many_rounds, NULL) == 0);
    for (int team = 0; team < 20; team++) run_threads(2, pass_few_rounds, NULL);
    CHECK(pthread_join(lasting, NULL) == 0 && serials == 5 * 20);
}

static atomic_int tickets;

static void *pass_while_there_are_tickets(void *) {
    while (tickets-- > 0) pass(&alone.barrier, 3);
    return NULL;
}

static void more_threads_may_use_it_than_it_needs(void) {
    begin(3);
    tickets = 3 * ROUNDS;
    run_threads(2 * THREADS - 1, pass_while_there_are_tickets, NULL);
    CHECK(serials == ROUNDS);
}

static void *destroy_at_once(void *barrier) {
    for (int round = 0; round < 5; round++) pthread_barrier_wait(barrier);
    if (pthread_barrier_wait(barrier) == PTHREAD_BARRIER_SERIAL_THREAD) {
        CHECK(pthread_barrier_destroy(barrier) == 0 && munmap(barrier, PAGE) == 0);
    }
    return NULL;
}

static void *map_page(int flags) {
    void *page = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, flags | MAP_ANONYMOUS, -1, 0);
    CHECK(page != MAP_FAILED);
    return page;
}

static void serial_thread_may_destroy_it(void) {
    for (int i = 0; i < 20; i++) {
        pthread_barrier_t *barrier = map_page(MAP_PRIVATE);
        CHECK(pthread_barrier_init(barrier, NULL, THREADS) == 0);
        run_threads(THREADS, destroy_at_once, barrier);
    }
}

static void pass_with_new_threads(void) { run_threads(THREADS, pass_rounds, (void *)20); }

static void child_may_use_its_copy(void) {
    begin(THREADS);
    pass_with_new_threads();
    CHECK(wait_for_child(start_child(pass_with_new_threads)) == 0);
    pass_with_new_threads();
}

static pthread_barrier_t *of_processes;

static void pass_with_other_process(void) {
    for (int round = 0; round < 20; round++) pthread_barrier_wait(of_processes);
}

static void share_with_child(typeof(pthread_barrier_init) *initialize) {
    pthread_barrierattr_t attributes;
    pthread_barrierattr_init(&attributes);
    pthread_barrierattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    of_processes = map_page(MAP_SHARED);
    CHECK(initialize(of_processes, &attributes, 0) == EINVAL);
    CHECK(initialize(of_processes, &attributes, 2) == 0);
    pid_t child = start_child(pass_with_other_process);
    pass_with_other_process();
    CHECK(wait_for_child(child) == 0 && pthread_barrier_destroy(of_processes) == 0);
}

static void processes_may_share_it(void) { share_with_child(pthread_barrier_init); }

/* A process outside the job would call the function of glibc. */
static void another_program_may_have_initialized_it(void) {
    share_with_child(dlsym(dlopen("libc.so.6", RTLD_NOW), "pthread_barrier_init"));
}

static void ignore(int) {}

static void signals_do_not_end_a_wait(void) {
    CHECK(sigaction(SIGUSR1, &(struct sigaction){.sa_handler = ignore}, NULL) == 0);
    begin(THREADS);
    pthread_t threads[THREADS - 1];
    for (int i = 0; i < THREADS - 1; i++) CHECK(pthread_create(&threads[i], NULL, pass_rounds, (void *)50) == 0);
    for (int round = 0; round < 50; round++) {
        for (int i = 0; i < THREADS - 1; i++) CHECK(pthread_kill(threads[i], SIGUSR1) == 0);
        pass(&alone.barrier, THREADS);
    }
    for (int i = 0; i < THREADS - 1; i++) CHECK(pthread_join(threads[i], NULL) == 0);
    CHECK(serials == 50);
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(each_round_has_one_serial_thread), SCENARIO(rounds_move_no_pages),
        SCENARIO(threads_may_be_replaced),          SCENARIO(more_threads_may_use_it_than_it_needs),
        SCENARIO(serial_thread_may_destroy_it),     SCENARIO(child_may_use_its_copy),
        SCENARIO(processes_may_share_it),           SCENARIO(signals_do_not_end_a_wait),
        SCENARIO(another_program_may_have_initialized_it),
    };
    return run_scenarios(argv, scenarios, sizeof scenarios / sizeof *scenarios, on_main_thread);
}

/* Checks the constructs of OpenMP on two ranks of two threads. Set MOVES if the threads move at random. */
#include "scenario.h"

#define PRAGMA(...) _Pragma(#__VA_ARGS__)

/* No chunk size and no team size divides N. */
enum { THREADS = 4, N = 53, SUM = N * (N - 1) / 2 };

static int visits[N];
static int own;
#pragma omp threadprivate(own)

static void check_visits(int expected) {
    for (int i = 0; i < N; i++) CHECK(visits[i] == expected);
    memset(visits, 0, sizeof visits);
}

static void teams(void) {
    CHECK(!omp_in_parallel() && omp_get_max_threads() == THREADS);
#pragma omp parallel
    {
        CHECK(omp_in_parallel());
        CHECK(is_native() || getenv("MOVES") || is_remote() == (omp_get_thread_num() >= THREADS / 2));
    }
    for (int size = 1; size <= THREADS + 2; size++) {
        int members = 0;
#pragma omp parallel num_threads(size) reduction(| : members)
        {
            CHECK(omp_get_num_threads() == size);
            members = 1 << omp_get_thread_num();
        }
        CHECK(members == (1 << size) - 1);
    }
}

static void barriers(void) {
    int rounds[THREADS];
#pragma omp parallel
    for (int round = 0; round < 10; round++) {
        rounds[omp_get_thread_num()] = round;
#pragma omp barrier
        for (int i = 0; i < THREADS; i++) CHECK(rounds[i] == round);
#pragma omp barrier
    }
}

/* GCC calls different functions for combined, separate and unsigned loops. */
#define CHECK_SCHEDULE(...)                                                          \
    do {                                                                             \
        volatile unsigned long long base = 1ULL << 63;                               \
        PRAGMA(omp parallel for schedule(__VA_ARGS__))                               \
        for (int i = 0; i < N; i++) visits[i]++;                                     \
        PRAGMA(omp parallel) {                                                       \
            PRAGMA(omp for schedule(__VA_ARGS__))                                    \
            for (long i = 3 * (N - 1); i >= 0; i -= 3) visits[i / 3]++;              \
            PRAGMA(omp for schedule(__VA_ARGS__) nowait)                             \
            for (unsigned long long i = base; i < base; i++) CHECK(false);           \
            PRAGMA(omp for schedule(__VA_ARGS__) nowait)                             \
            for (unsigned long long i = base; i < base + N; i++) visits[i - base]++; \
        }                                                                            \
        check_visits(3);                                                             \
    } while (0)

static void schedules(void) {
    CHECK_SCHEDULE(static, 3);
    CHECK_SCHEDULE(dynamic);
    CHECK_SCHEDULE(monotonic : dynamic, 5);
    CHECK_SCHEDULE(guided, 2);
    for (omp_sched_t kind = omp_sched_static; kind <= omp_sched_auto; kind++) {
        omp_set_schedule(kind, 2);
        CHECK_SCHEDULE(runtime);
    }
}

/* Local threads get many loops ahead of the remote ones. */
static void loops_without_barriers(void) {
#pragma omp parallel
    for (int round = 0; round < 100; round++) {
#pragma omp for schedule(dynamic, 20) nowait
        for (int i = 0; i < N; i++) {
#pragma omp atomic
            visits[i]++;
        }
    }
    check_visits(100);
}

static void sections_and_single(void) {
    int first = 0, second = 0, singles = 0;
#pragma omp parallel sections
    {
        first++;
#pragma omp section
        second++;
    }
#pragma omp parallel
    for (int round = 1; round <= 5; round++) {
        int copy = 0;
#pragma omp sections
        {
            first++;
#pragma omp section
            second++;
        }
#pragma omp single
        singles++;
#pragma omp single copyprivate(copy)
        copy = singles;
        CHECK(copy == round);
    }
    CHECK(first == 6 && second == 6);
}

static void ordered(void) {
    for (omp_sched_t kind = omp_sched_static; kind <= omp_sched_guided; kind++) {
        int next = 0;
        omp_set_schedule(kind, 1);
#pragma omp parallel for ordered schedule(runtime)
        for (int i = 0; i < N; i++) {
            /* An iteration need not enter the ordered block. */
            if (i % 3 != 0) continue;
#pragma omp ordered
            CHECK(3 * next++ == i);
        }
        CHECK(next == (N + 2) / 3);
    }
}

static void doacross(void) {
    int paths[7][7] = {{0}};
#pragma omp parallel for ordered(2) schedule(static, 1)
    for (int i = 0; i < 7; i++)
        for (int j = 0; j < 7; j++) {
#pragma omp ordered doacross(sink : i - 1, j) doacross(sink : i, j - 1)
            paths[i][j] = i == 0 || j == 0 ? 1 : paths[i - 1][j] + paths[i][j - 1];
#pragma omp ordered doacross(source :)
        }
    CHECK(paths[6][6] == 924);
}

/* The pause makes a lost update likely if a lock fails to exclude. */
static void increment_slowly(volatile int *counter) {
    int old = *counter;
    usleep(100);
    *counter = old + 1;
}

static void critical_and_atomic(void) {
    int unnamed = 0, named = 0, inlined = 0;
    long double locked = 0;
#pragma omp parallel for
    for (int i = 0; i < N; i++) {
#pragma omp critical
        increment_slowly(&unnamed);
#pragma omp critical(name)
        increment_slowly(&named);
#pragma omp atomic
        inlined++;
#pragma omp atomic
        locked += 1;
    }
    CHECK(unnamed == N && named == N && inlined == N && locked == N);
}

static void locks(void) {
    omp_lock_t lock;
    omp_nest_lock_t nest;
    int simple = 0, nested = 0;
    omp_init_lock(&lock);
    omp_init_nest_lock(&nest);
    omp_set_lock(&lock);
#pragma omp parallel
    if (is_last_thread()) CHECK(!omp_test_lock(&lock));
    omp_unset_lock(&lock);
#pragma omp parallel for
    for (int i = 0; i < N; i++) {
        omp_set_lock(&lock);
        increment_slowly(&simple);
        omp_unset_lock(&lock);
        omp_set_nest_lock(&nest);
        CHECK(omp_test_nest_lock(&nest) == 2);
        omp_unset_nest_lock(&nest);
        increment_slowly(&nested);
        omp_unset_nest_lock(&nest);
    }
    CHECK(simple == N && nested == N);
    omp_destroy_lock(&lock);
    omp_destroy_nest_lock(&nest);
}

static void reductions(void) {
    int most = 0, last = 0;
    double sum = 0;
#pragma omp parallel for reduction(+ : sum, visits) reduction(max : most) lastprivate(last)
    for (int i = 0; i < N; i++) {
        sum += i;
        visits[i]++;
        most = last = i;
    }
    CHECK(sum == SUM && most == N - 1 && last == N - 1);
    check_visits(1);
}

static void scan(void) {
    int sum = 0, sums[N];
#pragma omp parallel for reduction(inscan, + : sum)
    for (int i = 0; i < N; i++) {
        sum += i;
#pragma omp scan inclusive(sum)
        sums[i] = sum;
    }
    for (int i = 0; i < N; i++) CHECK(sums[i] == i * (i + 1) / 2);
}

static void threadprivate(void) {
    int *copies[THREADS];
    own = 100;
#pragma omp parallel copyin(own)
    {
        own += omp_get_thread_num();
        copies[omp_get_thread_num()] = &own;
    }
#pragma omp parallel
    CHECK(own == 100 + omp_get_thread_num());
    for (int i = 0; i < THREADS; i++) CHECK(*copies[i] == 100 + i);
}

static void nested_regions(void) {
    int members = 0;
    omp_set_max_active_levels(2);
#pragma omp parallel
#pragma omp parallel num_threads(2)
    {
        CHECK(omp_get_level() == 2 && omp_get_team_size(1) == THREADS);
#pragma omp atomic
        members |= 1 << (2 * omp_get_ancestor_thread_num(1) + omp_get_thread_num());
    }
    CHECK(members == (1 << 2 * THREADS) - 1);
}

static void pause_ends_the_workers(void) {
    static __thread bool is_veteran;
#pragma omp parallel
    is_veteran = true;
    CHECK(omp_pause_resource_all(omp_pause_hard) == 0);
#pragma omp parallel
    CHECK(is_veteran == (omp_get_thread_num() == 0));
}

static void time_is_monotonic_across_threads(void) {
    double latest = 0;
#pragma omp parallel
    for (int round = 0; round < 20; round++) {
#pragma omp critical
        {
            double now = omp_get_wtime();
            CHECK(now >= latest);
            latest = now;
        }
#pragma omp barrier
    }
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(teams), SCENARIO(barriers), SCENARIO(schedules), SCENARIO(loops_without_barriers),
        SCENARIO(sections_and_single), SCENARIO(ordered), SCENARIO(doacross), SCENARIO(critical_and_atomic),
        SCENARIO(locks), SCENARIO(reductions), SCENARIO(scan), SCENARIO(threadprivate),
        SCENARIO(nested_regions), SCENARIO(pause_ends_the_workers),
        SCENARIO(time_is_monotonic_across_threads),
    };
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread);
}

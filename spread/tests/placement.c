/* Regions that must return to rank 0. They run until they have moved, so no check depends on timing. */
#include "scenario.h"

#include <sys/mman.h>

/* It fills its page, so that the profile can blame nothing else. */
static _Alignas(PAGE) long counter[PAGE / sizeof(long)];
static long own_rounds;
#pragma omp threadprivate(own_rounds)

static int team_size;
static pid_t main_pid;
static bool has_been_remote, has_returned;

static void reset(void) {
    counter[0] = own_rounds = 0;
    has_been_remote = is_native();
    has_returned = false;
#pragma omp parallel copyin(own_rounds)
    CHECK(own_rounds == 0);
}

/* Threads that only take turns may need just one CPU, and would then never leave. A team therefore computes
 * until its last thread is on another rank. */
static void leave_rank_0(void) {
#pragma omp parallel
    while (!__atomic_load_n(&has_been_remote, __ATOMIC_SEQ_CST)) {
        for (volatile int step = 0; step < 100000; step++) {}
        if (is_last_thread() && local_pid() != main_pid) {
            __atomic_store_n(&has_been_remote, true, __ATOMIC_SEQ_CST);
        }
    }
}

/* Does nothing but communicate, and checks that a move is invisible to the thread. */
static void contend(long round) {
    CHECK(omp_get_num_threads() == team_size && own_rounds++ == round);
#pragma omp atomic
    counter[0]++;
#pragma omp barrier
    if (is_last_thread()) {
        CHECK(counter[0] == team_size * (round + 1));
        if (local_pid() != main_pid) has_been_remote = true;
        else has_returned = has_been_remote;
    }
#pragma omp barrier
}

/* Each return must last for this many regions, although the threads may try again later. */
enum { LASTING = 200 };

static void regions_with_a_given_size(long round) {
    for (int streak = 0; streak < LASTING; streak = has_returned ? streak + 1 : 0, round++) {
        has_returned = false;
#pragma omp parallel num_threads(team_size)
        contend(round);
    }
}

static void short_regions(void) {
    long round = 0;
    reset();
    leave_rank_0();
    for (int streak = 0; streak < LASTING; streak = has_returned ? streak + 1 : 0, round++) {
        has_returned = false;
#pragma omp parallel
        contend(round);
    }
    regions_with_a_given_size(round);
}

static void long_region(void) {
    reset();
    leave_rank_0();
#pragma omp parallel
    for (long round = 0; !has_returned; round++) contend(round);
}

static void contended_counter(void) {
    reset();
    for (long round = 0; round < 300; round++) {
#pragma omp parallel
        contend(round);
    }
}

static void shared_mapping(void) {
    int file = fileno(tmpfile()), stored;
    CHECK(ftruncate(file, PAGE) == 0);
    int *shared = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    CHECK(shared != MAP_FAILED);
#pragma omp parallel
    {
#pragma omp atomic
        (*shared)++;
#pragma omp barrier
        CHECK(*shared == team_size && !is_remote());
    }
    CHECK(pread(file, &stored, sizeof stored, 0) == sizeof stored && stored == team_size);
}

/* One thread needs rank 0 all the time, while the other threads of its rank wait at a barrier. */
static void bursts_of_output(void) {
    enum { BURST = 50 };
    int file = fileno(tmpfile());
#pragma omp parallel
    for (int turn = 0; turn < team_size; turn++) {
        if (turn == omp_get_thread_num()) {
            CHECK(lseek(file, 0, SEEK_CUR) == turn * BURST);
            for (int i = 0; i < BURST; i++) CHECK(write(file, "x", 1) == 1);
        }
#pragma omp barrier
    }
}

static void stays_local(void) {
#pragma omp parallel
    CHECK(!is_remote());
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(short_regions), SCENARIO(long_region), SCENARIO(contended_counter), SCENARIO(shared_mapping),
        SCENARIO(stays_local), SCENARIO(bursts_of_output),
    };
    team_size = omp_get_max_threads();
    main_pid = getpid();
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread);
}

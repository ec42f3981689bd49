/* Checks OpenMP's tasks on two ranks of two threads. Set MOVES if the threads move at random.
 *
 * Some scenarios need every idle thread to take a ready task. libgomp does not always wake one, and can hang. */
#include "scenario.h"

#include <pthread.h>
#include <stdint.h>

#define PRAGMA(...) _Pragma(#__VA_ARGS__)

/* No grain size and no team size divides N. */
enum { THREADS = 4, N = 53, SUM = N * (N - 1) / 2 };

static void await_count(_Atomic int *count, int wanted) {
    while (*count < wanted) usleep(200);
}

/* This returns only if that many callers run at the same time. */
static void meet(_Atomic int *arrived, int callers) {
    ++*arrived;
    await_count(arrived, callers);
}

/* The pause makes a wrong result likely if something fails to wait for the caller. */
static void add_slowly(volatile int *counter, int amount) {
    int old = *counter;
    usleep(500);
    *counter = old + amount;
}

static void occupy_all_threads(_Atomic int *arrived, _Atomic int *remote) {
    /* The other threads have then usually gone to sleep. */
    usleep(20000);
    for (int i = 0; i < THREADS; i++) {
#pragma omp task
        {
            meet(arrived, THREADS);
            *remote += is_remote();
        }
    }
}

static void idle_threads_of_all_ranks_take_tasks(void) {
    for (int creator = 0; creator < THREADS; creator++) {
        _Atomic int arrived[2] = {0}, remote = 0;
        /* The first task of a new team finds threads that do not look for tasks yet. */
        CHECK(omp_pause_resource_all(omp_pause_hard) == 0);
#pragma omp parallel
        {
#pragma omp barrier
            if (omp_get_thread_num() == creator) occupy_all_threads(&arrived[0], &remote);
#pragma omp barrier
            CHECK(arrived[0] == THREADS);
            if (omp_get_thread_num() == creator) occupy_all_threads(&arrived[1], &remote);
        }
        CHECK(is_native() || getenv("MOVES") || remote == THREADS);
    }
}

static void idle_thread_prefers_the_tasks_of_its_rank(void) {
    _Atomic int created = 0, arrived = 0;
#pragma omp parallel
    {
        int number = omp_get_thread_num();
        if (number % 2 == 0) {
#pragma omp task
            {
                CHECK(is_native() || omp_get_thread_num() == number + 1);
                meet(&arrived, 2);
            }
            created++;
            await_count(&arrived, 2);
        }
        await_count(&created, 2);
    }
}

static void chain_of_dependences_stays_on_one_thread(void) {
    _Atomic int created = 0;
    int threads = 0;
#pragma omp parallel
#pragma omp single
    for (int i = 0; i < N; i++) {
#pragma omp task depend(inout : threads)
        {
            await_count(&created, N);
            threads |= 1 << omp_get_thread_num();
        }
        created++;
    }
    CHECK(is_native() || __builtin_popcount(threads) == 1);
}

static int fibonacci(int n) {
    if (n < 2) return n;
    int first, second;
#pragma omp task shared(first)
    first = fibonacci(n - 1);
#pragma omp task shared(second) untied priority(n)
    second = fibonacci(n - 2);
#pragma omp taskyield
#pragma omp taskwait
    return first + second;
}

static void recursion(void) {
    CHECK(fibonacci(10) == 55);
    for (int size = 1; size <= THREADS + 1; size++) {
#pragma omp parallel num_threads(size)
        CHECK(fibonacci(12) == 144);
    }
}

/* A thread that ran any of the other tasks while it waits would never get the lock. */
static void waiting_task_is_interrupted_only_by_its_descendants(void) {
    int sum = 0;
#pragma omp parallel
    for (int i = 0; i < 5; i++) {
#pragma omp task
#pragma omp critical
        {
            for (int child = 0; child < 3; child++) {
#pragma omp task depend(inout : sum)
                add_slowly(&sum, 1);
            }
#pragma omp taskwait
        }
    }
    CHECK(sum == THREADS * 5 * 3);
}

/* The meeting needs the thread that waits for the group, although another has created the tasks. */
static void waiting_thread_takes_descendants_from_others(void) {
    _Atomic int started = 0, arrived = 0, remote = 0;
#pragma omp parallel
#pragma omp single
#pragma omp taskgroup
    {
#pragma omp task
        {
            started++;
            occupy_all_threads(&arrived, &remote);
        }
        await_count(&started, 1);
    }
    CHECK(arrived == THREADS);
}

static void start_chain(int *links, int length) {
    if (length == 0) return;
#pragma omp task
    {
        ++*links;
        start_chain(links, length - 1);
    }
}

static void groups_and_barriers_wait_for_all_descendants(void) {
    int links[THREADS][2] = {0};
#pragma omp parallel
    {
        int *own = links[omp_get_thread_num()];
#pragma omp taskgroup
        {
#pragma omp task if (false)
            start_chain(&own[0], N);
        }
        CHECK(own[0] == N);
        start_chain(&own[0], N);
#pragma omp taskgroup
        {
            start_chain(&own[1], N);
#pragma omp barrier
            for (int i = 0; i < THREADS; i++) CHECK(links[i][0] == 2 * N && links[i][1] == N);
        }
    }
}

static void long_chain_needs_no_stack(void) {
    int links = 0;
#pragma omp parallel num_threads(1)
#pragma omp taskgroup
    start_chain(&links, 100000);
    CHECK(links == 100000);
}

static void creator_continues_before_its_task(void) {
    for (int size = 1; size <= 2; size++) {
        _Atomic int continued = 0;
#pragma omp parallel num_threads(size)
        {
#pragma omp task
            await_count(&continued, size);
            continued++;
        }
    }
}

static void creator_of_many_tasks_runs_some_itself(void) {
    int finished = 0;
#pragma omp parallel num_threads(1)
    for (int created = 0; created < 5000; created++) {
        CHECK(created - finished < 1000);
#pragma omp task
        finished++;
    }
    CHECK(finished == 5000);
}

static void blocked_tasks_do_not_stop_their_creator(void) {
    int finished = 0;
#pragma omp parallel num_threads(1)
    {
        omp_event_handle_t event;
#pragma omp task detach(event) depend(inout : finished)
        CHECK(finished == 0);
        for (int created = 0; created < 5000; created++) {
#pragma omp task depend(inout : finished)
            CHECK(finished++ == created);
        }
        omp_fulfill_event(event);
    }
    CHECK(finished == 5000);
}

enum { CELLS = 5 };

/* Creates random tasks on the cells, and applies them to a model at once. */
static void create_random_tasks(int *cells, int *model) {
    unsigned seed = 1;
    for (int step = 0; step < 400; step++) {
        int read = rand_r(&seed) % CELLS, written = (read + 1 + rand_r(&seed) % (CELLS - 1)) % CELLS;
        int expected = model[read], before = model[written]++;
        int *from = &cells[read], *to = &cells[written];
        switch (rand_r(&seed) % 16) {
        case 0:
#pragma omp task depend(inout : omp_all_memory)
            CHECK(*from == expected && (*to)++ == before);
            break;
        case 1: {
#pragma omp taskwait depend(in : *from) depend(inout : *to)
            CHECK(*from == expected && (*to)++ == before);
            break;
        }
        case 2:
#pragma omp task if (false) depend(in : *from, *to) depend(inout : *to)
            CHECK(*from == expected && (*to)++ == before);
            break;
        case 3 ... 5:
#pragma omp task depend(mutexinoutset : *to) depend(in : *from)
            add_slowly(to, *from == expected);
            break;
        case 6 ... 8:
#pragma omp task depend(inoutset : *to) depend(in : *from)
            {
                usleep(500);
                __atomic_fetch_add(to, *from == expected, __ATOMIC_SEQ_CST);
            }
            break;
        case 9 ... 11: {
            omp_depend_t object;
#pragma omp depobj(object) depend(inout : *to)
#pragma omp task depend(depobj : object) depend(iterator(i = 0 : 2), in : *(from + 0 * i))
            add_slowly(to, *from == expected && *to == before);
#pragma omp depobj(object) destroy
            break;
        }
        default:
#pragma omp task depend(in : *from) depend(out : *to)
            add_slowly(to, *from == expected && *to == before);
        }
    }
}

static void dependences_give_the_serial_result(void) {
    int cells[CELLS] = {0}, model[CELLS] = {0};
#pragma omp parallel
#pragma omp single
    create_random_tasks(cells, model);
    CHECK(memcmp(cells, model, sizeof cells) == 0);
}

static void readers_run_together_after_a_wait_without_waiting(void) {
    _Atomic int created = 0, arrived = 0;
    int first = 0, second = 0;
#pragma omp parallel
#pragma omp single
    {
#pragma omp task depend(out : first)
        {
            await_count(&created, 1);
            add_slowly(&first, 1);
        }
#pragma omp taskwait depend(in : first) depend(out : second) nowait
        for (int i = 0; i < THREADS - 1; i++) {
#pragma omp task depend(in : second)
            {
                CHECK(first == 1 && second == 0);
                meet(&arrived, THREADS - 1);
            }
        }
        created++;
    }
}

static void task_has_copies_of_variables_and_controls(void) {
    volatile int length = N;
#pragma omp parallel
    {
        _Atomic int changed = 0;
        _Alignas(256) int aligned = 1;
        int array[length];
        array[N - 1] = 1;
        omp_set_num_threads(7);
#pragma omp task firstprivate(array, aligned) shared(changed)
        {
            await_count(&changed, 1);
            volatile uintptr_t address = (uintptr_t)&aligned;
            CHECK(array[N - 1] == 1 && aligned == 1 && address % 256 == 0);
            CHECK(omp_get_max_threads() == 7 && omp_in_explicit_task() && !omp_in_final());
            omp_set_num_threads(9);
        }
        array[N - 1] = aligned = 2;
        omp_set_num_threads(8);
        changed++;
#pragma omp taskwait
        CHECK(omp_get_max_threads() == 8 && !omp_in_explicit_task());
    }
}

static void children_of_a_final_task_run_at_once(void) {
#pragma omp parallel
#pragma omp task final(true)
    {
        int value = 0;
#pragma omp task shared(value)
        add_slowly(&value, omp_in_final());
        CHECK(value == 1);
    }
}

/* Each task has its own copy of `is_first`, so it counts itself once. */
#define CHECK_TASKLOOP(expected_tasks, type, base, ...)                               \
    do {                                                                              \
        _Atomic int tasks = 0, sum = 0;                                               \
        volatile type start = base;                                                   \
        bool is_first = true;                                                         \
        PRAGMA(omp taskloop shared(tasks, sum) firstprivate(is_first) __VA_ARGS__)    \
        for (type i = start + 3 * N; i > start; i -= 3) {                             \
            tasks += is_first;                                                        \
            is_first = false;                                                         \
            sum += (i - start) / 3 - 1;                                               \
        }                                                                             \
        CHECK(tasks == expected_tasks && sum == SUM);                                 \
    } while (0)

static void taskloops(void) {
    _Atomic int arrived = 0, continued = 0;
#pragma omp parallel
#pragma omp single
    {
        CHECK_TASKLOOP(THREADS, long, -20);
        CHECK_TASKLOOP(7, unsigned long long, 1ULL << 63, num_tasks(7));
        CHECK_TASKLOOP(N / 5, int, 0, grainsize(5));
        CHECK_TASKLOOP(N / 5 + 1, int, 0, grainsize(strict : 5) if (false));
#pragma omp taskloop nogroup
        for (int i = 0; i < THREADS; i++) {
            await_count(&continued, 1);
            meet(&arrived, THREADS);
        }
        continued++;
    }
}

/* The inner task finds its copy through that of the outer one. */
static void add_in_tasks(int *sum, int amount) {
#pragma omp task in_reduction(+ : sum[0 : 1])
    {
        add_slowly(sum, amount);
#pragma omp task in_reduction(+ : sum[0 : 1])
        add_slowly(sum, amount);
    }
}

static void reductions(void) {
    int sum = 0, most = 0;
#pragma omp taskgroup task_reduction(+ : sum)
    add_in_tasks(&sum, SUM);
    CHECK(sum == 2 * SUM);
#pragma omp parallel reduction(task, + : sum)
    add_in_tasks(&sum, SUM);
    CHECK(sum == (2 + 2 * THREADS) * SUM);
    sum = 0;
#pragma omp parallel
    {
#pragma omp for reduction(task, + : sum) schedule(dynamic)
        for (int i = 0; i < N; i++) add_in_tasks(&sum, i);
#pragma omp sections reduction(task, + : sum)
        { add_in_tasks(&sum, SUM); }
#pragma omp scope reduction(task, + : sum)
        add_in_tasks(&sum, SUM);
#pragma omp single
#pragma omp taskgroup task_reduction(+ : sum)
#pragma omp taskloop reduction(max : most) in_reduction(+ : sum) grainsize(3)
        for (int i = 0; i < N; i++) {
            add_slowly(&sum, i);
            if (i > most) most = i;
        }
    }
    CHECK(sum == (5 + 2 * THREADS) * SUM && most == N - 1);
}

struct fulfiller {
    pthread_t thread;
    omp_event_handle_t event;
    int value;
};

static void *fulfill(void *argument) {
    struct fulfiller *fulfiller = argument;
    add_slowly(&fulfiller->value, 1);
    omp_fulfill_event(fulfiller->event);
    return NULL;
}

static void detach_to_thread(struct fulfiller *fulfiller) {
    omp_event_handle_t event;
#pragma omp task detach(event) depend(out : fulfiller->value)
    {
        fulfiller->event = event;
        CHECK(pthread_create(&fulfiller->thread, NULL, fulfill, fulfiller) == 0);
    }
#pragma omp task depend(inout : fulfiller->value)
    CHECK(fulfiller->value++ == 1);
}

static void detached_task_ends_with_its_event(void) {
    struct fulfiller fulfillers[3] = {0};
    detach_to_thread(&fulfillers[0]);
#pragma omp taskwait
#pragma omp parallel num_threads(1)
    detach_to_thread(&fulfillers[1]);
#pragma omp parallel
    if (is_last_thread()) detach_to_thread(&fulfillers[2]);
    for (size_t i = 0; i < COUNT(fulfillers); i++) {
        CHECK(fulfillers[i].value == 2 && pthread_join(fulfillers[i].thread, NULL) == 0);
    }
#pragma omp parallel
    {
        omp_event_handle_t event;
        int value = 0;
#pragma omp task detach(event) shared(value)
        add_slowly(&value, 1);
        omp_fulfill_event(event);
#pragma omp taskwait
        CHECK(value == 1);
    }
}

static void task_can_start_a_region_with_tasks(void) {
    omp_set_max_active_levels(2);
#pragma omp parallel
#pragma omp task
#pragma omp parallel num_threads(2)
    CHECK(!omp_in_explicit_task() && fibonacci(8) == 21);
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(idle_threads_of_all_ranks_take_tasks), SCENARIO(idle_thread_prefers_the_tasks_of_its_rank),
        SCENARIO(chain_of_dependences_stays_on_one_thread), SCENARIO(recursion),
        SCENARIO(waiting_task_is_interrupted_only_by_its_descendants),
        SCENARIO(waiting_thread_takes_descendants_from_others),
        SCENARIO(groups_and_barriers_wait_for_all_descendants), SCENARIO(long_chain_needs_no_stack),
        SCENARIO(creator_continues_before_its_task), SCENARIO(creator_of_many_tasks_runs_some_itself),
        SCENARIO(blocked_tasks_do_not_stop_their_creator), SCENARIO(dependences_give_the_serial_result),
        SCENARIO(readers_run_together_after_a_wait_without_waiting),
        SCENARIO(task_has_copies_of_variables_and_controls), SCENARIO(children_of_a_final_task_run_at_once),
        SCENARIO(taskloops), SCENARIO(reductions), SCENARIO(detached_task_ends_with_its_event),
        SCENARIO(task_can_start_a_region_with_tasks),
    };
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread);
}

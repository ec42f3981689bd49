/* Code that uses tasks, or more of OpenMP than the library of SciFS has. The compiler's options choose what.
 *
 * It can be linked as a program, or as a library for plain.c. */
#include "scenario.h"

#ifdef OTHER_RUNTIME
void __kmpc_fork_call(void) {}
#endif

#ifdef TASKS
static int fibonacci(int n) {
    if (n < 2) return n;
    int first, second;
#pragma omp task shared(first)
    first = fibonacci(n - 1);
#pragma omp task shared(second)
    second = fibonacci(n - 2);
#pragma omp taskwait
    return first + second;
}

static void use_feature(void) {
    int value = 0, visits[50] = {0};
#pragma omp taskgroup
    {
#pragma omp task shared(value) depend(out : value)
        value = fibonacci(5);
#pragma omp task shared(value) depend(inout : value)
        value *= 2;
    }
    CHECK(value == 10);
#pragma omp taskloop grainsize(4) shared(visits)
    for (size_t i = 0; i < COUNT(visits); i++) visits[i]++;
    for (size_t i = 0; i < COUNT(visits); i++) CHECK(visits[i] == 1);
}
#elif defined(DEFERRED_TASK)
static void use_feature(void) {
    _Atomic bool has_continued = false;
#pragma omp task shared(has_continued)
    while (!has_continued) usleep(1000);
    has_continued = true;
#pragma omp taskwait
}
#elif defined(OFFLOAD)
static void use_feature(void) {
    int value = 0;
#pragma omp target map(tofrom : value)
    value = 7;
    CHECK(value == 7);
}
#else
static void use_feature(void) {}
#endif

void run(void) {
    int members = 0, cancelled = 0;
#pragma omp parallel num_threads(2) reduction(| : members)
    {
        members = 1 << omp_get_thread_num();
        use_feature();
    }
#pragma omp parallel num_threads(1)
    {
        cancelled = 1;
#pragma omp cancel parallel
        cancelled = 0;
    }
    CHECK(members == 3 && cancelled == omp_get_cancellation());
    puts("ok");
    fflush(stdout);
}

int main(void) { run(); }

/* The frame of the self-checking programs that tests/integration/cli/spread runs.
 *
 * A program runs the scenarios that its arguments name, or else all, and prints "ok NAME" after each. It
 * expects two ranks. With NATIVE=1 it runs without SciFS, which shows that its checks are right. */
#pragma once
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
#include <errno.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>
#ifdef _OPENMP
#include <omp.h>
#endif

#define COUNT(array) (sizeof(array) / sizeof *(array))
#define CHECK(condition) check(condition, #condition, __FILE__, __LINE__)
#define SCENARIO(function) {#function, function}

enum { PAGE = 4096, MIB = 1 << 20 };

struct scenario {
    const char *name;
    void (*run)(void);
};

static inline void check(bool holds, const char *condition, const char *file, int line) {
    if (holds) return;
    fprintf(stderr, "%s:%d: thread %d: false: %s (errno %d)\n", file, line, gettid(), condition, errno);
    _exit(1);
}

static inline bool is_native(void) { return getenv("NATIVE") != NULL; }

/* Calls the kernel of the rank on which the thread is running, through LOCAL_GATE of spread/abi. */
static inline long call_locally(long number, long first, long second) {
    if (is_native()) return syscall(number, first, second);
    long result = number;
    /* The return address must not overwrite the red zone. */
    __asm__ volatile("sub $128, %%rsp; call *%1; add $128, %%rsp"
                     : "+a"(result)
                     : "r"(0x500000000010), "D"(first), "S"(second)
                     : "rcx", "r11", "cc", "memory");
    return result;
}

/* Returns the PID of the rank on which the thread is running. */
static inline long local_pid(void) { return call_locally(SYS_getpid, 0, 0); }

static inline bool is_remote(void) { return local_pid() != getpid(); }

static inline void on_main_thread(void (*function)(void)) { function(); }

/* Uses the CPU for about a tenth of a millisecond. */
static inline void compute_briefly(void) {
    unsigned long state = 1;
    for (int step = 0; step < 100000; step++) {
        state = state * 6364136223846793005 + 1;
        __asm__ volatile("" : "+r"(state));
    }
}

/* Computes until the thread runs in another process than the one with this PID. */
static inline void compute_until_gone_from(long pid) {
    while (!is_native() && local_pid() == pid) compute_briefly();
}

static inline void await_departure(void) { compute_until_gone_from(getpid()); }

/* A process stays on rank 0 while it has a timer for its CPU time. Its children do not inherit the timer. */
static inline void stay_on_rank_0(void) {
    const struct itimerval in_an_hour = {{0, 0}, {3600, 0}};
    CHECK(setitimer(ITIMER_VIRTUAL, &in_an_hour, NULL) == 0);
    compute_briefly();
    CHECK(!is_remote());
}

static inline pid_t start_child(void (*function)(void)) {
    fflush(stdout);
    pid_t child = fork();
    CHECK(child >= 0);
    if (child > 0) return child;
    function();
    fflush(stdout);
    _exit(0);
}

static inline int wait_for_child(pid_t child) {
    int status;
    while (waitpid(child, &status, 0) != child) CHECK(errno == EINTR);
    return status;
}

/* This runner and the next are for `--distribute remote` and `random`, which move whole processes. */
static inline void after_departure(void (*function)(void)) {
    await_departure();
    function();
}

/* Unlike the job's first process, a child stays whole when it creates threads. */
static inline void in_remote_child(void (*function)(void)) {
    pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
        after_departure(function);
        fflush(stdout);
        _exit(0);
    }
    CHECK(wait_for_child(child) == 0);
}

#ifdef _OPENMP
static inline bool is_last_thread(void) { return omp_get_thread_num() == omp_get_num_threads() - 1; }

static inline void on_remote_thread(void (*function)(void)) {
#pragma omp parallel
    if (is_last_thread()) {
        CHECK(is_native() || is_remote());
        function();
    }
}
#endif

static inline int run_scenarios(char **argv, const struct scenario *scenarios, size_t count,
                                void (*runner)(void (*)(void))) {
    bool has_run = false;
    for (size_t i = 0; i < count; i++) {
        bool is_wanted = argv[1] == NULL;
        for (char **name = argv + 1; *name; name++) is_wanted |= strcmp(*name, scenarios[i].name) == 0;
        if (!is_wanted) continue;
        runner(scenarios[i].run);
        printf("ok %s\n", scenarios[i].name);
        fflush(stdout);
        has_run = true;
    }
    CHECK(has_run);
    return 0;
}

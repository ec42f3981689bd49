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

/* Returns the PID of the rank on which the thread is running, through LOCAL_GATE of spread/abi. */
static inline long local_pid(void) {
    if (is_native()) return getpid();
    long result = SYS_getpid;
    /* The return address must not overwrite the red zone. */
    __asm__ volatile("sub $128, %%rsp; call *%1; add $128, %%rsp"
                     : "+a"(result)
                     : "r"(0x500000000010)
                     : "rcx", "r11", "cc", "memory");
    return result;
}

static inline bool is_remote(void) { return local_pid() != getpid(); }

static inline void on_main_thread(void (*function)(void)) { function(); }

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

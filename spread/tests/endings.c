/* Ways in which a remote thread ends a job, or waits for its end. Without OpenMP, the whole process is away.
 * Run one scenario at a time. */
#include "scenario.h"

#include <signal.h>
#include <sys/mman.h>

static void say_goodbye(void) { puts("goodbye"); }

static void echo_and_exit(void) {
    char line[32];
    CHECK(fgets(line, sizeof line, stdin));
    fputs(line, stdout);
    atexit(say_goodbye);
    exit(7);
}

static void report_signal(int number) {
    const char *line = number == SIGINT ? "SIGINT\n" : "SIGUSR1\n";
    CHECK(write(STDOUT_FILENO, line, strlen(line)) > 0);
    if (number == SIGINT) _exit(5);
}

static void wait_for_signals(void) {
    signal(SIGINT, report_signal);
    signal(SIGUSR1, report_signal);
    printf("%d %ld waiting\n", getpid(), local_pid());
    fflush(stdout);
    for (;;) pause();
}

static void store_to_null(void) {
    volatile int *volatile pointer = NULL;
    *pointer = 1;
}

static void call_abort(void) { abort(); }

static int recurse(int depth) {
    volatile char frame[1024];
    frame[0] = 1;
    return depth == 0 ? 0 : recurse(depth - 1) + frame[0];
}

static void overflow_stack(void) { CHECK(recurse(MIB) == MIB); }

/* The cluster must have less than 1 GiB. */
static void exhaust_memory(void) {
    void *volatile excessive = malloc(1024 * MIB);
    CHECK(excessive == NULL && errno == ENOMEM);
    for (int i = 0; i < 1024; i++) {
        volatile char *block = malloc(MIB);
        CHECK(block);
        for (int offset = 0; offset < MIB; offset += PAGE) block[offset] = 1;
    }
}

static void store_after_unmapping(void) {
    volatile char *page = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    munmap((void *)page, PAGE);
    *page = 1;
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(echo_and_exit), SCENARIO(wait_for_signals), SCENARIO(store_to_null), SCENARIO(call_abort),
        SCENARIO(overflow_stack), SCENARIO(exhaust_memory), SCENARIO(store_after_unmapping),
    };
#ifdef _OPENMP
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_remote_thread);
#else
    return run_scenarios(argv, scenarios, COUNT(scenarios), after_departure);
#endif
}

/* The OpenMP program of the tests of --hosts. It counts the ranks on which its threads run.
 *
 *   team         prints that number
 *   team filter  also copies its input to its output, and exits with 7
 *   team wait    also waits for SIGINT or SIGTERM, and then counts again
 *   team pipe    also writes sorted.gz through a pipeline for which it does not wait */
#include "../../spread/tests/scenario.h"

#include <signal.h>

static volatile sig_atomic_t is_interrupted;

static void interrupt(int signal) { is_interrupted = signal; }

static void count_ranks(void) {
    int remote = 0;
#pragma omp parallel reduction(+ : remote)
    remote += is_remote();
    printf("%d ranks\n", 1 + remote);
    fflush(stdout);
}

int main(int argc, char **argv) {
    const char *mode = argc > 1 ? argv[1] : "";
    signal(SIGINT, interrupt);
    signal(SIGTERM, interrupt);
    count_ranks();
    if (strcmp(mode, "filter") == 0) {
        for (int byte; (byte = getchar()) != EOF;) putchar(byte);
        return 7;
    }
    if (strcmp(mode, "wait") == 0) {
#pragma omp parallel
        while (!is_interrupted) usleep(100000);
        count_ranks();
    }
    if (strcmp(mode, "pipe") == 0) {
        FILE *pipeline = popen("sort -n | gzip >sorted.gz", "w");
        for (int line = 0; line < 200000; line++) fprintf(pipeline, "%d\n", line);
    }
}

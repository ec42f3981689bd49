/* Spreads heat over a square plate, and carries on from its last checkpoint when a rank or a node fails.
 *
 *     cc heat.c -o heat $(pkg-config --cflags --libs scifs)
 *     scifs run --nodes 3 --state job --hold-output -- ./heat 512 1000 100     SIZE STEPS INTERVAL
 *
 * A restarted rank begins in main, so all that it must remember is in one file of $SCIFS_STATE. */
#include <errno.h>
#include <fcntl.h>
#include <scifs.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

struct state {
    long step;
    /* Two plates. Each step reads one and writes the other. */
    _Alignas(4096) double cells[];
};

static int rank, ranks;

static void check(int succeeded, const char *what) {
    if (succeeded) return;
    fprintf(stderr, "heat: rank %d: %s: %s\n", rank, what, scifs_strerror(errno));
    exit(1);
}

static void barrier(void) { check(scifs_barrier("heat", ranks) >= 0, "barrier"); }

/* The file consists of zeros in the first attempt, and is that of the last checkpoint in later ones. */
static struct state *map_state(long size) {
    char path[4096];
    snprintf(path, sizeof path, "%s/plate", getenv("SCIFS_STATE"));
    if (rank == 0) {
        int file = open(path, O_RDWR | O_CREAT, 0644);
        check(file >= 0 && ftruncate(file, sizeof(struct state) + 2 * size * size * sizeof(double)) == 0, path);
        close(file);
    }
    barrier();
    struct state *state = scifs_map(path, PROT_READ | PROT_WRITE);
    check(state != NULL, path);
    return state;
}

/* Computes this rank's rows. The left edge is hot, and the others are cold. */
static void relax(const double *from, double *to, long size) {
    for (long row = 1 + (size - 2) * rank / ranks; row < 1 + (size - 2) * (rank + 1) / ranks; row++) {
        to[row * size] = 100;
        for (long at = row * size + 1; at < (row + 1) * size - 1; at++)
            to[at] = (from[at - size] + from[at - 1] + from[at + 1] + from[at + size]) / 4;
    }
}

static double total(const double *plate, long size) {
    double sum = 0;
    for (long at = 0; at < size * size; at++) sum += plate[at];
    return sum;
}

int main(int argc, char **argv) {
    if (argc != 4 || !getenv("SCIFS_STATE")) {
        fprintf(stderr, "usage: scifs run --state DIR -- heat SIZE STEPS INTERVAL\n");
        return 2;
    }
    long size = atol(argv[1]), steps = atol(argv[2]), interval = atol(argv[3]);
    rank = atoi(getenv("SCIFS_RANK"));
    ranks = atoi(getenv("SCIFS_SIZE"));
    struct state *state = map_state(size);
    double *plates[2] = {state->cells, state->cells + size * size};

    for (long step = state->step + 1; step <= steps; step++) {
        relax(plates[(step + 1) % 2], plates[step % 2], size);
        barrier();
        if (step % interval != 0) continue;
        if (rank == 0) {
            state->step = step;
            printf("step %ld: heat %.17g\n", step, total(plates[step % 2], size));
        }
        check(scifs_checkpoint() == 0, "checkpoint");
    }
    if (rank == 0) printf("result: %.17g\n", total(plates[steps % 2], size));
    return 0;
}

/* The ranks take turns to increment every element of a SIZE x SIZE matrix of ints. Each of the STEPS is two
 * turns: a round trip, if there are two ranks. */
#include "app.h"

static size_t configure(void) {
    size = size ?: 320;
    steps = steps ?: 200;
    return size * size * sizeof(int);
}

static void initialize(void *data) {
    for (long i = 0; i < size * size; i++) ((int *)data)[i] = i;
}

static void compute(void *data) {
    int *matrix = data;
    for (long turn = 1; turn <= 2 * steps; turn++) {
        if (turn % ranks == rank)
            for (long i = 0; i < size * size; i++) matrix[i]++;
        barrier();
    }
}

static uint64_t checksum(void *data) { return hash(data, size * size * sizeof(int)); }

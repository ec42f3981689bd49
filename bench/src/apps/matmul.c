/* Multiplies two SIZE x SIZE matrices. Each rank computes a block of rows. */
#include "app.h"

static size_t configure(void) {
    size = size ?: 1200;
    return 3 * size * size * sizeof(double);
}

static void initialize(void *data) {
    for (long i = 0; i < 2 * size * size; i++) ((double *)data)[i] = random_fraction();
}

static void compute(void *data) {
    double (*a)[size] = data, (*b)[size] = a + size, (*c)[size] = b + size;
    for (long i = block_start(size, rank); i < block_start(size, rank + 1); i++)
        for (long k = 0; k < size; k++) {
            double factor = a[i][k];
            for (long j = 0; j < size; j++) c[i][j] += factor * b[k][j];
        }
}

static uint64_t checksum(void *data) {
    return hash((double *)data + 2 * size * size, size * size * sizeof(double));
}

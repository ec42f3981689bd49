/* Factors a SIZE x SIZE matrix without pivoting. Rows are dealt cyclically, and each step ends with a
 * barrier. */
#include "app.h"

static size_t configure(void) {
    size = size ?: 600;
    return size * size * sizeof(double);
}

/* Makes the matrix diagonally dominant, so that it needs no pivoting. */
static void initialize(void *data) {
    double (*a)[size] = data;
    for (long i = 0; i < size; i++)
        for (long j = 0; j < size; j++) a[i][j] = random_fraction() + (i == j ? size : 0);
}

static void compute(void *data) {
    double (*a)[size] = data;
    for (long k = 0; k < size - 1; k++) {
        for (long i = k + 1; i < size; i++) {
            if (i % ranks != rank) continue;
            double factor = a[i][k] /= a[k][k];
            for (long j = k + 1; j < size; j++) a[i][j] -= factor * a[k][j];
        }
        barrier();
    }
}

static uint64_t checksum(void *data) { return hash(data, size * size * sizeof(double)); }

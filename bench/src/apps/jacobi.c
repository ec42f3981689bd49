/* Jacobi iteration on a SIZE x SIZE grid. Each rank initializes and updates a block of rows. Each of the STEPS
 * computes one grid from the other and ends with a barrier. */
#define EVERY_RANK_INITIALIZES
#include "app.h"

/* Returns the grid that a step reads. */
static void *grid(void *data, long step) { return (double *)data + step % 2 * size * size; }

static size_t configure(void) {
    size = size ?: 3900;
    steps = steps ?: 30;
    return 2 * size * size * sizeof(double);
}

/* A value depends only on its position, so the grid is the same for any number of ranks. */
static void initialize(void *data) {
    double (*even)[size] = grid(data, 0), (*odd)[size] = grid(data, 1);
    for (long i = block_start(size, rank); i < block_start(size, rank + 1); i++)
        for (long j = 0; j < size; j++) even[i][j] = odd[i][j] = (i * i + 31 * j * j + i * j) % 1009 / 1009.0;
}

static void compute(void *data) {
    long first = block_start(size, rank) ?: 1;
    long end = rank == ranks - 1 ? size - 1 : block_start(size, rank + 1);
    for (long step = 0; step < steps; step++) {
        double (*from)[size] = grid(data, step), (*to)[size] = grid(data, step + 1);
        for (long i = first; i < end; i++)
            for (long j = 1; j < size - 1; j++)
                to[i][j] = (from[i - 1][j] + from[i + 1][j] + from[i][j - 1] + from[i][j + 1]) / 4;
        barrier();
    }
}

static uint64_t checksum(void *data) { return hash(grid(data, steps), size * size * sizeof(double)); }

/* Red-black successive over-relaxation of a SIZE x SIZE grid. Each rank updates a block of rows. Each of the
 * STEPS updates one colour and ends with a barrier. */
#include "app.h"

static const double OMEGA = 1.25;

static size_t configure(void) {
    size = size ?: 2000;
    steps = steps ?: 400;
    return size * size * sizeof(double);
}

static void initialize(void *data) {
    for (long i = 0; i < size * size; i++) ((double *)data)[i] = random_fraction();
}

static void relax(double (*grid)[size], long step) {
    long first = block_start(size, rank) ?: 1;
    long end = rank == ranks - 1 ? size - 1 : block_start(size, rank + 1);
    for (long i = first; i < end; i++)
        for (long j = 1 + (i + step) % 2; j < size - 1; j += 2) {
            double mean = (grid[i - 1][j] + grid[i + 1][j] + grid[i][j - 1] + grid[i][j + 1]) / 4;
            grid[i][j] += OMEGA * (mean - grid[i][j]);
        }
}

#ifndef USE_MPI

static void compute(void *data) {
    for (long step = 0; step < steps; step++) {
        relax(data, step);
        barrier();
    }
}

#else

static void shift_row(double *out, int to, double *in, int from) {
    MPI_Sendrecv(out, size, MPI_DOUBLE, to, 0, in, size, MPI_DOUBLE, from, 0, MPI_COMM_WORLD,
                 MPI_STATUS_IGNORE);
}

static void compute(void *data) {
    double (*grid)[size] = data;
    long first = block_start(size, rank), end = block_start(size, rank + 1);
    int above = rank > 0 ? rank - 1 : MPI_PROC_NULL, below = rank < ranks - 1 ? rank + 1 : MPI_PROC_NULL;
    move_blocks(grid, size, sizeof *grid, 0);
    for (long step = 0; step < steps; step++) {
        shift_row(grid[first], above, grid[end], below);
        shift_row(grid[end - 1], below, grid[first ? first - 1 : 0], above);
        relax(grid, step);
    }
}

static void collect(void *data) { move_blocks(data, size, size * sizeof(double), 1); }

#endif

static uint64_t checksum(void *data) { return hash(data, size * size * sizeof(double)); }

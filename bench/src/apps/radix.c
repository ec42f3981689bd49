/* Sorts SIZE 32-bit keys by 11-bit digits, as in SPLASH-2. In each pass, every rank counts the digits in its
 * block, derives its offsets from all the histograms, and scatters its keys. */
#include "app.h"

enum { BITS = 11, RADIX = 1 << BITS, PASSES = 3 };

typedef uint32_t histogram[RADIX];

/* The data is two arrays of keys, which the passes alternate between, and a histogram per rank. */
static uint32_t *keys(void *data, int pass) { return (uint32_t *)data + pass % 2 * size; }
static histogram *histograms(void *data) { return (histogram *)((uint32_t *)data + 2 * size); }

static size_t configure(void) {
    size = size ?: 4 << 20;
    return 2 * size * sizeof(uint32_t) + ranks * sizeof(histogram);
}

static void initialize(void *data) {
    for (long i = 0; i < size; i++) keys(data, 0)[i] = random_bits();
}

static uint32_t digit(uint32_t key, int pass) { return key >> pass * BITS & (RADIX - 1); }

static void count(const uint32_t *from, int pass, histogram counts) {
    memset(counts, 0, sizeof(histogram));
    for (long i = block_start(size, rank), end = block_start(size, rank + 1); i < end; i++)
        counts[digit(from[i], pass)]++;
}

/* Computes where the keys counted in all[own] go, if the first key of all goes to `position`. */
static void prefix(histogram *all, int count, int own, uint32_t position, histogram offsets) {
    for (int value = 0; value < RADIX; value++)
        for (int other = 0; other < count; other++) {
            if (other == own) offsets[value] = position;
            position += all[other][value];
        }
}

static void scatter(const uint32_t *from, uint32_t *to, int pass, histogram offsets) {
    for (long i = block_start(size, rank), end = block_start(size, rank + 1); i < end; i++)
        to[offsets[digit(from[i], pass)]++] = from[i];
}

#ifndef USE_MPI

static void compute(void *data) {
    for (int pass = 0; pass < PASSES; pass++) {
        histogram offsets;
        count(keys(data, pass), pass, histograms(data)[rank]);
        barrier();
        prefix(histograms(data), ranks, rank, 0, offsets);
        scatter(keys(data, pass), keys(data, pass + 1), pass, offsets);
        barrier();
    }
}

#else

/* Sorts this rank's block by one digit. */
static void sort_block(const uint32_t *from, uint32_t *to, int pass, histogram *counts) {
    histogram offsets;
    count(from, pass, *counts);
    prefix(counts, 1, 0, block_start(size, rank), offsets);
    scatter(from, to, pass, offsets);
}

/* Sends each key of a sorted block to the rank that owns its position. */
static void exchange(const uint32_t *from, uint32_t *to, histogram *all) {
    int sent[ranks], sent_at[ranks], received[ranks], received_at[ranks];
    histogram offsets;
    prefix(all, ranks, rank, 0, offsets);
    memset(sent, 0, sizeof sent);
    for (int value = 0, owner = 0; value < RADIX; value++)
        for (long position = offsets[value], end = position + all[rank][value]; position < end;) {
            while (position >= block_start(size, owner + 1)) owner++;
            long limit = end < block_start(size, owner + 1) ? end : block_start(size, owner + 1);
            sent[owner] += limit - position;
            position = limit;
        }
    MPI_Alltoall(sent, 1, MPI_INT, received, 1, MPI_INT, MPI_COMM_WORLD);
    sent_at[0] = received_at[0] = block_start(size, rank);
    for (int other = 1; other < ranks; other++) {
        sent_at[other] = sent_at[other - 1] + sent[other - 1];
        received_at[other] = received_at[other - 1] + received[other - 1];
    }
    MPI_Alltoallv(from, sent, sent_at, MPI_UINT32_T, to, received, received_at, MPI_UINT32_T, MPI_COMM_WORLD);
}

static void compute(void *data) {
    move_blocks(keys(data, 0), size, sizeof(uint32_t), 0);
    for (int pass = 0; pass < PASSES; pass++) {
        uint32_t *from = keys(data, pass), *to = keys(data, pass + 1);
        histogram counts;
        sort_block(from, to, pass, &counts);
        MPI_Allgather(counts, RADIX, MPI_UINT32_T, histograms(data), RADIX, MPI_UINT32_T, MPI_COMM_WORLD);
        exchange(to, from, histograms(data));
        sort_block(from, to, pass, &counts);
    }
}

static void collect(void *data) { move_blocks(keys(data, PASSES), size, sizeof(uint32_t), 1); }

#endif

static uint64_t checksum(void *data) {
    uint32_t *sorted = keys(data, PASSES);
    for (long i = 1; i < size; i++)
        if (sorted[i - 1] > sorted[i]) { fprintf(stderr, "key %ld is out of order\n", i); exit(1); }
    return hash(sorted, size * sizeof *sorted);
}

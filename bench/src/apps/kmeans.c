/* Clusters SIZE points by k-means. In each of the STEPS, every rank assigns a block of points to the nearest
 * centres, and rank 0 computes the new centres from the sums of all ranks. Each step leaves out other points,
 * so that the sums keep changing however long the program runs. */
#include "app.h"

enum { DIMENSIONS = 8, CENTRES = 16, OMITTED_ONE_IN = 64 };

typedef double point[DIMENSIONS];

struct sums {
    point total[CENTRES];
    long count[CENTRES];
};

/* The data is the points, the centres, and the sums of each rank. */
static point *centres(void *data) { return (point *)data + size; }
static struct sums *sums(void *data) { return (struct sums *)(centres(data) + CENTRES); }

static size_t configure(void) {
    size = size ?: 512 << 10;
    steps = steps ?: 10;
    return (size + CENTRES) * sizeof(point) + ranks * sizeof(struct sums);
}

/* The coordinates are whole numbers, so that their sums are exact and do not depend on the number of ranks. */
static void initialize(void *data) {
    point *points = data;
    for (long i = 0; i < size; i++)
        for (int axis = 0; axis < DIMENSIONS; axis++) points[i][axis] = random_bits() >> 16;
    for (int centre = 0; centre < CENTRES; centre++)
        memcpy(centres(data)[centre], points[centre % size], sizeof(point));
}

static int nearest(const double *position, point *candidates) {
    int best = 0;
    double shortest = INFINITY;
    for (int centre = 0; centre < CENTRES; centre++) {
        double square = 0;
        for (int axis = 0; axis < DIMENSIONS; axis++) {
            double difference = position[axis] - candidates[centre][axis];
            square += difference * difference;
        }
        if (square < shortest) shortest = square, best = centre;
    }
    return best;
}

static void assign(void *data, long step) {
    point *points = data;
    struct sums own = {0};
    for (long i = block_start(size, rank), end = block_start(size, rank + 1); i < end; i++) {
        if ((i + step) % OMITTED_ONE_IN == 0) continue;
        int centre = nearest(points[i], centres(data));
        for (int axis = 0; axis < DIMENSIONS; axis++) own.total[centre][axis] += points[i][axis];
        own.count[centre]++;
    }
    sums(data)[rank] = own;
}

static void move_centres(void *data) {
    for (int centre = 0; centre < CENTRES; centre++) {
        point total = {0};
        long count = 0;
        for (struct sums *part = sums(data), *end = part + ranks; part < end; part++) {
            for (int axis = 0; axis < DIMENSIONS; axis++) total[axis] += part->total[centre][axis];
            count += part->count[centre];
        }
        if (count == 0) continue;
        for (int axis = 0; axis < DIMENSIONS; axis++) centres(data)[centre][axis] = total[axis] / count;
    }
}

static void compute(void *data) {
    for (long step = 0; step < steps; step++) {
        assign(data, step);
        barrier();
        if (rank == 0) move_centres(data);
        barrier();
    }
}

static uint64_t checksum(void *data) { return hash(centres(data), CENTRES * sizeof(point)); }

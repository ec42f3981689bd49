/* Simulates SIZE bodies for STEPS time steps, with forces between all pairs. Each rank moves a block of
 * bodies. */
#include "app.h"

static const double TIME_STEP = 0.01, SOFTENING = 0.001;

struct body {
    double position[3], velocity[3], mass;
};

static size_t configure(void) {
    size = size ?: 4096;
    steps = steps ?: 10;
    return size * sizeof(struct body);
}

static void initialize(void *data) {
    for (struct body *body = data, *end = body + size; body < end; body++) {
        for (int axis = 0; axis < 3; axis++) body->position[axis] = random_fraction();
        body->mass = random_fraction() / size;
    }
}

static void accelerate(struct body *body, const struct body *all) {
    double ax = 0, ay = 0, az = 0;
    for (const struct body *other = all; other < all + size; other++) {
        double x = other->position[0] - body->position[0], y = other->position[1] - body->position[1],
               z = other->position[2] - body->position[2];
        double square = x * x + y * y + z * z + SOFTENING, pull = other->mass / (square * sqrt(square));
        ax += pull * x, ay += pull * y, az += pull * z;
    }
    body->velocity[0] += TIME_STEP * ax;
    body->velocity[1] += TIME_STEP * ay;
    body->velocity[2] += TIME_STEP * az;
}

static void compute(void *data) {
    struct body *all = data, *first = all + block_start(size, rank), *end = all + block_start(size, rank + 1);
    for (long step = 0; step < steps; step++) {
        for (struct body *body = first; body < end; body++) accelerate(body, all);
        barrier();
        for (struct body *body = first; body < end; body++)
            for (int axis = 0; axis < 3; axis++) body->position[axis] += TIME_STEP * body->velocity[axis];
        barrier();
    }
}

static uint64_t checksum(void *data) { return hash(data, size * sizeof(struct body)); }

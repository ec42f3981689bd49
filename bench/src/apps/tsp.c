/* Finds the shortest tour of SIZE cities by branch and bound. A task is the start of a tour. One mutex
 * protects the task queue and the length of the best tour. */
#define USES_MUTEX
#include "app.h"

enum { CITIES_MAX = 32, TASK_CITIES = 3 };

struct problem {
    int distance[CITIES_MAX][CITIES_MAX];
    int shortest_exit[CITIES_MAX];
    int best, queued, taken, finished;
    struct task { int cities[TASK_CITIES]; } queue[];
};

static size_t configure(void) {
    size = size ?: 17;
    errno = ERANGE;
    require(size > TASK_CITIES && size <= CITIES_MAX, "checking the number of cities");
    return sizeof(struct problem) + size * size * size * sizeof(struct task);
}

static void initialize(void *data) {
    struct problem *p = data;
    double x[CITIES_MAX], y[CITIES_MAX];
    for (int i = 0; i < size; i++) x[i] = random_fraction(), y[i] = random_fraction();
    for (int i = 0; i < size; i++) {
        p->shortest_exit[i] = INT_MAX;
        for (int j = 0; j < size; j++) {
            p->distance[i][j] = 10000 * hypot(x[i] - x[j], y[i] - y[j]);
            if (i != j && p->distance[i][j] < p->shortest_exit[i]) p->shortest_exit[i] = p->distance[i][j];
        }
    }
    p->best = INT_MAX;
    for (int a = 1; a < size; a++)
        for (int b = 1; b < size; b++)
            for (int c = 1; c < size; c++)
                if (a != b && a != c && b != c) p->queue[p->queued++] = (struct task){{a, b, c}};
}

/* This rank's copy of the best length, refreshed whenever it holds the mutex. */
static int best;

/* Extends a tour that has reached `city`. `bound` is its length plus the shortest exits of the cities that it
 * has yet to leave. */
static void search(struct problem *p, const struct task *task, int depth, int city, uint32_t visited,
                   int bound) {
    bound -= p->shortest_exit[city];
    if (depth == size - 1 && bound + p->distance[city][0] < best) {
        lock();
        if (bound + p->distance[city][0] < p->best) p->best = bound + p->distance[city][0];
        best = p->best;
        unlock();
    }
    for (int next = 1; next < size; next++) {
        if (visited >> next & 1 || (depth < TASK_CITIES && next != task->cities[depth])) continue;
        int extended = bound + p->distance[city][next];
        if (extended < best) search(p, task, depth + 1, next, visited | 1u << next, extended);
    }
}

static void compute(void *data) {
    struct problem *p = data;
    int bound = 0;
    for (int city = 0; city < size; city++) bound += p->shortest_exit[city];
    for (lock(); p->taken < p->queued; p->finished++) {
        struct task task = p->queue[p->taken++];
        best = p->best;
        unlock();
        search(p, &task, 0, 0, 1, bound);
        lock();
    }
    unlock();
}

/* Includes the number of finished tasks, which reveals a lost update. */
static uint64_t checksum(void *data) {
    struct problem *p = data;
    return (uint64_t)p->finished << 32 | p->best;
}

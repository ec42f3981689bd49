/* Measures how long two threads must compute between two synchronizations in order to gain.
 *
 *   grain [MILLISECONDS]    the time for each measurement (default: 2000)
 *
 * It prints their speed-up over one thread, which it measures before each figure. Grain.java does the same.
 */
#include <limits.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

static const double WORK_MS[] = {0.1, 0.3, 1, 3, 10, 30, 100};

static double measurement_ms = 2000;

/* The settings of a measurement. The threads only read them. */
static _Alignas(4096) struct {
    long steps_per_item;
    double deadline;
} plan;

/* The counter from which the threads take their items, as from a queue. */
static _Alignas(4096) struct {
    pthread_mutex_t lock;
    long taken;
} queue = {PTHREAD_MUTEX_INITIALIZER, 0};

static _Alignas(4096) pthread_barrier_t barrier;
static _Alignas(4096) atomic_long last_round;

static double now_ms(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1e3 + time.tv_nsec / 1e6;
}

static void compute(long steps) {
    uint64_t state = steps;
    for (long step = 0; step < steps; step++) {
        state = (state ^ state >> 29) * 0x9e3779b97f4a7c15u;
        /* This keeps the compiler from removing the loop. */
        __asm__ volatile("" : "+r"(state));
    }
}

/* Each worker returns the number of items that it has computed. */
static void *work_with_lock(void *unused) {
    (void)unused;
    long items = 0;
    for (; now_ms() < plan.deadline; items++) {
        pthread_mutex_lock(&queue.lock);
        queue.taken++;
        pthread_mutex_unlock(&queue.lock);
        compute(plan.steps_per_item);
    }
    return (void *)items;
}

static void *work_with_barrier(void *unused) {
    (void)unused;
    long round = 0;
    while (round < last_round) {
        compute(plan.steps_per_item);
        round++;
        if (now_ms() >= plan.deadline) last_round = round;
        pthread_barrier_wait(&barrier);
    }
    return (void *)round;
}

static double measure(void *(*work)(void *), double work_ms) {
    enum { CALIBRATION_STEPS = 20000000 };
    double start = now_ms();
    compute(CALIBRATION_STEPS);
    plan.steps_per_item = CALIBRATION_STEPS * work_ms / (now_ms() - start);

    last_round = LONG_MAX;
    start = now_ms();
    plan.deadline = start + measurement_ms;
    pthread_t other;
    if (pthread_create(&other, NULL, work, NULL) != 0) {
        fputs("grain: cannot create a thread\n", stderr);
        exit(1);
    }
    void *own_items = work(NULL), *other_items;
    pthread_join(other, &other_items);
    return ((long)own_items + (long)other_items) * work_ms / (now_ms() - start);
}

int main(int argc, char **argv) {
    if (argc > 2 || (argc == 2 && (measurement_ms = atof(argv[1])) <= 0)) {
        fputs("usage: grain [MILLISECONDS]\n", stderr);
        return 2;
    }
    pthread_barrier_init(&barrier, NULL, 2);
    puts("work (ms)   lock  barrier");
    for (size_t i = 0; i < sizeof WORK_MS / sizeof *WORK_MS; i++) {
        double with_lock = measure(work_with_lock, WORK_MS[i]);
        printf("%9.1f %6.2f %8.2f\n", WORK_MS[i], with_lock, measure(work_with_barrier, WORK_MS[i]));
    }
    return 0;
}

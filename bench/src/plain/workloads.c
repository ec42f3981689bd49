/* Uses a file through open and mmap alone, and prints one time in nanoseconds.
 *
 * Usage: workloads fill PATH BYTES            creates the file and fills it; the time is per byte
 *        workloads read PATH BYTES            checks it through a writable mapping; the time is per byte
 *        workloads hogwild PATH BYTES MILLIS  reads and updates all of it, without locks; the time is per step */
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1e9 + time.tv_nsec;
}

static void fail(const char *operation) {
    perror(operation);
    exit(1);
}

static double fill(uint64_t *words, size_t count) {
    double start = now();
    for (size_t i = 0; i < count; i++) words[i] = i;
    return (now() - start) / (count * sizeof *words);
}

static double check(const uint64_t *words, size_t count) {
    double start = now();
    uint64_t differences = 0;
    for (size_t i = 0; i < count; i++) differences |= words[i] ^ i;
    double elapsed = now() - start;
    if (differences != 0) {
        fprintf(stderr, "the file does not hold what was written\n");
        exit(1);
    }
    return elapsed / (count * sizeof *words);
}

/* Each step is one of stochastic gradient descent on a dense model: a dot product, then an update. */
static double hogwild(volatile double *weights, size_t count, double duration) {
    double start = now();
    long steps = 0;
    do {
        double error = 1;
        for (size_t i = 0; i < count; i++) error -= weights[i] / count;
        for (size_t i = 0; i < count; i++) weights[i] += error / 1000 + 1e-9;
        steps++;
    } while (now() - start < duration);
    return (now() - start) / steps;
}

int main(int argc, char **argv) {
    if (argc < 4) return 2;
    size_t bytes = strtoull(argv[3], NULL, 10);
    int is_fill = strcmp(argv[1], "fill") == 0;
    int file = open(argv[2], O_RDWR | (is_fill ? O_CREAT | O_EXCL : 0), 0600);
    if (file < 0) fail("open");
    if (is_fill && ftruncate(file, bytes) != 0) fail("ftruncate");
    void *mapping = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (mapping == MAP_FAILED) fail("mmap");

    if (is_fill) {
        printf("%f\n", fill(mapping, bytes / 8));
    } else if (strcmp(argv[1], "read") == 0) {
        printf("%f\n", check(mapping, bytes / 8));
    } else if (strcmp(argv[1], "hogwild") == 0 && argc == 5) {
        printf("%f\n", hogwild(mapping, bytes / 8, atof(argv[4]) * 1e6));
    } else {
        return 2;
    }
    return 0;
}

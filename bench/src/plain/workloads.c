/* Uses a file through open and mmap alone, and prints one time in nanoseconds.
 *
 * Usage: workloads fill PATH BYTES            creates the file and fills it; the time is per byte
 *        workloads read PATH BYTES            checks it through a writable mapping; the time is per byte
 *        workloads lookup PATH BYTES          checks its pages in random order; the time is per byte
 *        workloads update PATH BYTES          loads and then stores a word of random pages; the time is per page
 *        workloads turns PATH BYTES SIDE      takes turns with the other side, spinning; the time is per turn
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

enum { PAGE_WORDS = 512, UPDATES = 4096, TURNS = 2000 };

/* Returns the index of the first word of each page. */
static size_t *page_order(size_t pages, int is_random) {
    size_t *order = calloc(pages, sizeof *order);
    if (order == NULL) fail("calloc");
    for (size_t page = 0; page < pages; page++) {
        size_t other = is_random ? random() % (page + 1) : page;
        order[page] = order[other];
        order[other] = page * PAGE_WORDS;
    }
    return order;
}

static double update(volatile uint64_t *words, size_t count) {
    size_t pages = count / PAGE_WORDS, *order = page_order(pages, 1);
    size_t updates = pages < UPDATES ? pages : UPDATES;
    double start = now();
    for (size_t i = 0; i < updates; i++) {
        if (words[order[i]] != order[i]) fail("the file does not hold what was written");
        words[order[i]] = 0;
    }
    return (now() - start) / updates;
}

static double take_turns(volatile uint64_t *counter, int side) {
    double start = 0;
    for (uint64_t turn = side; turn < TURNS; turn += 2) {
        while (*counter != turn) continue;
        /* Both sides have started by their second turn. */
        if (turn / 2 == 1) start = now();
        *counter = turn + 1;
    }
    return (now() - start) / (TURNS - 4);
}

static double check(const uint64_t *words, size_t count, int is_random) {
    size_t pages = count / PAGE_WORDS, *order = page_order(pages, is_random);
    double start = now();
    uint64_t differences = 0;
    for (size_t page = 0; page < pages; page++)
        for (size_t i = order[page]; i < order[page] + PAGE_WORDS; i++) differences |= words[i] ^ i;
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
        printf("%f\n", check(mapping, bytes / 8, 0));
    } else if (strcmp(argv[1], "lookup") == 0) {
        printf("%f\n", check(mapping, bytes / 8, 1));
    } else if (strcmp(argv[1], "update") == 0) {
        printf("%f\n", update(mapping, bytes / 8));
    } else if (strcmp(argv[1], "turns") == 0 && argc == 5) {
        printf("%f\n", take_turns(mapping, atoi(argv[4])));
    } else if (strcmp(argv[1], "hogwild") == 0 && argc == 5) {
        printf("%f\n", hogwild(mapping, bytes / 8, atof(argv[4]) * 1e6));
    } else {
        return 2;
    }
    return 0;
}

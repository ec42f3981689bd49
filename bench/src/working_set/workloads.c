/* Fills one mapping, and then accesses it with a scattered hot set. Checks every word that it reads, and prints
 * the nanoseconds per filled page, then the mean and the worst access for loads and for increments.
 *
 * Usage: workloads PATH MIB HOT_MIB ACCESSES */
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum { PAGE = 4096, WORDS = PAGE / 8, HOT_PERCENT = 90 };

static volatile uint64_t *words;
static uint64_t *expected, pages, hot_pages;

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

static uint64_t mix(uint64_t x) {
    x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9;
    x = (x ^ x >> 27) * 0x94d049bb133111eb;
    return x ^ x >> 31;
}

static uint64_t next_page(void) {
    static uint64_t state;
    uint64_t choice = mix(state += 0x9e3779b97f4a7c15), random = choice / 100, stride = pages / hot_pages;
    if (choice % 100 >= HOT_PERCENT) return random % pages;
    return random % hot_pages * stride + mix(random % hot_pages) % stride;
}

/* The first third of the accesses warms up the hot set, and counts only for the worst access. */
static void access_hot_set(long accesses, int increments) {
    long worst = 0, start = 0, before = now();
    for (long n = -accesses / 2; n < accesses; n++) {
        if (n == 0) start = before;
        uint64_t page = next_page();
        uint64_t found = increments ? __sync_fetch_and_add(&words[page * WORDS], 1) : words[page * WORDS];
        if (found != expected[page]) {
            fprintf(stderr, "page %lu holds %lu instead of %lu\n", page, found, expected[page]);
            exit(1);
        }
        expected[page] += increments;
        long after = now();
        if (after - before > worst) worst = after - before;
        before = after;
    }
    printf(", %.1f, %ld", (double)(before - start) / accesses, worst);
}

int main(int argc, char **argv) {
    if (argc != 5) return 2;
    pages = atol(argv[2]) * (1048576 / PAGE), hot_pages = atol(argv[3]) * (1048576 / PAGE);
    int file = open(argv[1], O_RDWR | O_CREAT | O_EXCL, 0600);
    if (file < 0 || unlink(argv[1]) || ftruncate(file, pages * PAGE) ||
        (words = mmap(NULL, pages * PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0)) == MAP_FAILED ||
        !(expected = malloc(pages * sizeof *expected))) {
        perror(argv[1]);
        return 1;
    }
    long start = now();
    for (uint64_t page = 0; page < pages; page++) {
        memset((void *)&words[page * WORDS], 0x5a, PAGE);
        words[page * WORDS] = expected[page] = mix(page + 1);
    }
    printf("[%.1f", (double)(now() - start) / pages);
    access_hot_set(atol(argv[4]), 0);
    access_hot_set(atol(argv[4]), 1);
    puts("]");
}

/* Fills a file with pseudo-random numbers through a mapping, sorts them with qsort and verifies the result.
 * Usage: sort FILE MIB */
#include <err.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

/* The finalizer of SplitMix64. It is a bijection, so all numbers differ. */
static uint64_t mix(uint64_t x) {
    x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9;
    x = (x ^ x >> 27) * 0x94d049bb133111eb;
    return x ^ x >> 31;
}

struct record {
    uint64_t key, index, padding[2];
};

static int compare(const void *left, const void *right) {
    const struct record *a = left, *b = right;
    return (a->key > b->key) - (a->key < b->key);
}

int main(int argc, char **argv) {
    if (argc != 3) errx(2, "usage: sort FILE MIB");
    size_t bytes = (size_t)atol(argv[2]) << 20, count = bytes / sizeof(struct record);
    int file = open(argv[1], O_RDWR | O_CREAT, 0644);
    if (file < 0 || ftruncate(file, bytes) != 0) err(1, "%s", argv[1]);
    struct record *records = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (records == MAP_FAILED) err(1, "mmap");
    for (size_t n = 0; n < count; n++) records[n] = (struct record){.key = mix(n), .index = n};
    qsort(records, count, sizeof *records, compare);
    /* Strictly ascending records, each of which was in the input, are a permutation of it. */
    for (size_t n = 0; n < count; n++) {
        struct record it = records[n];
        if (it.index >= count || it.key != mix(it.index)) errx(1, "record %zu is corrupt", n);
        if (n > 0 && it.key <= records[n - 1].key) errx(1, "record %zu is out of order", n);
    }
    return 0;
}

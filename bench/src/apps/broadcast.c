/* Every rank reads the SIZE bytes that rank 0 wrote, and stores a digest of them. */
#include "app.h"

static long words(void) { return size / sizeof(uint64_t); }
static uint64_t *digests(void *data) { return (uint64_t *)data + words(); }

static size_t configure(void) {
    size = size ?: 32 << 20;
    return (words() + ranks) * sizeof(uint64_t);
}

static void initialize(void *data) {
    for (long i = 0; i < words(); i++) ((uint64_t *)data)[i] = random_bits();
}

static void compute(void *data) {
    uint64_t digest = 0;
    for (long i = 0; i < words(); i++) digest = 31 * digest + ((uint64_t *)data)[i];
    digests(data)[rank] = digest;
}

/* Returns the digest of rank 0, or one that differs from it. */
static uint64_t checksum(void *data) {
    for (int other = 1; other < ranks; other++)
        if (digests(data)[other] != digests(data)[0]) return digests(data)[other];
    return digests(data)[0];
}

/* The data shared by the libscifs examples, at the start of a zero-filled file of at least 64 KiB.
 * Each player fills its part of the samples, adds a list entry under a lock, and waits for all other players
 * to do the same. All players then print the same result, regardless of node and language. */
#include <stdint.h>

#define SAMPLES 1024

struct entry {
    struct entry *next;
    char text[56];
};

struct board {
    uint64_t arrived;         /* futex word: players that have added their entry */
    struct entry *first;      /* most recent entry */
    struct entry *free;       /* next allocation; NULL means directly after this struct */
    double samples[SAMPLES];
};

/* The data shared by the ring examples: a linked list to which players append notes in round-robin order.
 * Every process maps the file at its cluster-wide address, so the pointers are valid on every node and in
 * every language. */
#include <stdint.h>

struct note {
    struct note *next;
    uint64_t number;
    char author[16];
    char text[64];
};

struct ring {
    uint64_t turn;        /* index of the player that appends next */
    uint64_t count;       /* notes so far */
    struct note *first;
    struct note *last;
    struct note *free;    /* next allocation; NULL means directly after this struct */
};

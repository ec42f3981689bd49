// Fills more memory than the guest has, then checks and rewrites it until the file /stop exists.
// Usage: swap MIB
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static uint64_t expected(size_t index, uint64_t pass) { return (index + 1) * 0x9e3779b97f4a7c15u + pass; }

int main(int argc, char **argv) {
    size_t words = argc == 2 ? strtoul(argv[1], NULL, 10) << 17 : 0;
    volatile uint64_t *memory = malloc(words * sizeof *memory);
    if (words == 0 || memory == NULL) return 2;
    for (size_t index = 0; index < words; index++) memory[index] = expected(index, 0);
    puts("filled");
    fflush(stdout);
    // The last pass starts after the file appears, so it covers whatever the host did before.
    for (uint64_t pass = 0, is_last = 0; !is_last; pass++) {
        is_last = access("/stop", F_OK) == 0;
        for (size_t index = 0; index < words; index++) {
            if (memory[index] != expected(index, pass)) {
                printf("failed: word %zu is wrong in pass %lu\n", index, pass);
                return 1;
            }
            memory[index] = expected(index, pass + 1);
        }
    }
    return 0;
}

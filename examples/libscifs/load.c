#include <scifs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* load INPUT ARRAY RANK RANKS: copies this rank's part of INPUT into the shared file ARRAY. */
int main(int argc, char **argv) {
    if (argc != 5) return fputs("usage: load INPUT ARRAY RANK RANKS\n", stderr), 2;
    FILE *input = fopen(argv[1], "r");
    char *array = scifs_map(argv[2], PROT_READ | PROT_WRITE);
    if (!input || !array) return perror("open"), 1;
    size_t size = scifs_size(array), rank = atoi(argv[3]), ranks = atoi(argv[4]);
    size_t at = size * rank / ranks, end = size * (rank + 1) / ranks;
    if (fseek(input, at, SEEK_SET) < 0) return perror("fseek"), 1;
    while (at < end) {
        static char buffer[1 << 20];    /* Do not pass array + at to fread. */
        size_t bytes = fread(buffer, 1, end - at < sizeof buffer ? end - at : sizeof buffer, input);
        if (bytes == 0) return fputs("cannot read enough input\n", stderr), 1;
        memcpy(array + at, buffer, bytes);
        at += bytes;
    }
}

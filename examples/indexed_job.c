/* cc -o indexed_job indexed_job.c $(pkg-config --cflags --libs scifs); ./indexed_job FILE INDEX PODS
 *
 * The program of the example Job in docs/operations/containers.md. Each pod fills a row of a shared table, and then sums
 * the rows of all pods. */
#include <errno.h>
#include <fcntl.h>
#include <scifs.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { COLUMNS = 1 << 17 };

static void require(int succeeded, const char *what) {
    if (succeeded) return;
    fprintf(stderr, "%s: %s\n", what, scifs_strerror(errno));
    exit(1);
}

/* A pod may never be scheduled, so the others give up after five minutes. */
static void wait_for_all(const char *name, int pods) {
    require(scifs_barrier_timed(name, pods, 300 * 1000000000LL) >= 0, "waiting for the other pods");
}

int main(int argc, char **argv) {
    if (argc != 4) return fprintf(stderr, "usage: %s FILE INDEX PODS\n", argv[0]), 2;
    const char *path = argv[1];
    int index = atoi(argv[2]), pods = atoi(argv[3]);

    /* All pods set the same size, so it does not matter which is first. */
    int file = open(path, O_RDWR | O_CREAT, 0600);
    require(file >= 0 && ftruncate(file, pods * sizeof(long[COLUMNS])) == 0, path);
    long (*table)[COLUMNS] = scifs_map(path, PROT_READ | PROT_WRITE);
    require(table != NULL, path);

    for (int column = 0; column < COLUMNS; column++) table[index][column] = index + 1;
    wait_for_all(path, pods);
    long sum = 0;
    for (int row = 0; row < pods; row++)
        for (int column = 0; column < COLUMNS; column++) sum += table[row][column];
    printf("pod %d of %d: sum %ld, served by %s\n", index, pods, sum, scifs_how(table));

    wait_for_all(path, pods);
    if (index == 0) require(unlink(path) == 0, path);
    return sum != (long)COLUMNS * pods * (pods + 1) / 2;
}

/* A rank for the tests in jobs.rs. Without an argument, it takes one checkpoint.
 *
 * With two, it waits at the barrier of that name and number of parties.
 *
 * With one, a thread and a child process keep writing during checkpoints, and later attempts verify that the
 * files are in a state that existed. */
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <scifs.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { WORDS = 1 << 20, LAST = WORDS - 1 };

static volatile long *mapped;
static int counter;

/* Each round writes its number to both ends of a mapped file, and then to another file. */
static void *count(void *unused) {
    for (long round = mapped[0] + 1;; round++) {
        mapped[0] = round;
        mapped[LAST] = round;
        assert(pwrite(counter, &round, sizeof round, 0) == sizeof round);
    }
    return unused;
}

int main(int argc, char **argv) {
    if (argc == 1) {
        if (scifs_checkpoint() == 0) return 0;
        fprintf(stderr, "%s: %s\n", argv[0], scifs_strerror(errno));
        return 1;
    }
    if (argc == 3) return scifs_barrier(argv[1], atoi(argv[2])) < 0;
    assert(chdir(getenv("SCIFS_STATE")) == 0);
    int restarts = atoi(getenv("SCIFS_RESTARTS"));
    int file = open("mapped", O_RDWR | O_CREAT, 0600);
    counter = open("counter", O_RDWR | O_CREAT, 0600);
    assert(ftruncate(file, WORDS * sizeof(long)) == 0);
    assert((mapped = scifs_map("mapped", PROT_READ | PROT_WRITE)));
    if (restarts > 0) {
        long written = 0;
        assert(pread(counter, &written, sizeof written, 0) == sizeof written);
        int is_ordered = mapped[0] >= mapped[LAST] && mapped[LAST] >= written && mapped[0] <= written + 1;
        int has_one_name = (access("here", F_OK) == 0) != (access("there", F_OK) == 0);
        printf("%s\n", is_ordered && has_one_name && mapped[1] == (long)mapped ? "consistent" : "damaged");
        if (restarts == atoi(argv[1])) return 0;
    } else {
        close(creat("here", 0600));
        mapped[1] = (long)mapped;
    }
    fflush(stdout);
    if (fork() == 0)
        for (;;) rename("here", "there"), rename("there", "here");
    long first = mapped[0];
    pthread_t thread;
    pthread_create(&thread, NULL, count, NULL);
    while (mapped[0] < first + 2) usleep(1000);
    assert(scifs_checkpoint() == 0);
    return 1;
}

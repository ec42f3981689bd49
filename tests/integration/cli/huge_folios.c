/* Checks that nothing is lost when another node takes a page whose frame came from a huge folio.
 *
 * Usage: scifs exec -- huge_folios FILE SAME_FILE_ON_ANOTHER_NODE
 *
 * Filling the file in order gives it huge folios. One thread then increments a word without pause, while the
 * other takes that word's page through the second node. In every other folio a pipe holds the page meanwhile, as
 * direct I/O would, and must still yield its contents. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <unistd.h>

/* A folio starts with the last page of an extent, and the first few megabytes have small frames. */
enum { FOLIO_PAGES = 512, FIRST_PAGE = 3 * FOLIO_PAGES - 1, FOLIOS = 4, RACES = 16 };
enum { PAGES = FIRST_PAGE + FOLIOS * FOLIO_PAGES };

static volatile struct page {
    long taken, number, counter, rest[509];
} *pages;
static atomic_long increments[PAGES], target;

static void require(int ok, const char *operation) {
    if (!ok) { perror(operation); exit(1); }
}

static void *increment(void *unused) {
    for (long page; (page = target) >= 0; increments[page]++) pages[page].counter++;
    return unused;
}

static void race(int remote, long page, int reads_first) {
    target = page;
    while (increments[page] == 0) usleep(50);
    long word = 0;
    if (reads_first) require(pread(remote, &word, sizeof word, page * sizeof *pages) > 0, "pread");
    require(pwrite(remote, &page, sizeof page, page * sizeof *pages) > 0, "pwrite");
}

int main(int argc, char **argv) {
    if (argc != 3) return 2;
    int local = open(argv[1], O_RDWR | O_CREAT | O_EXCL, 0600), remote = open(argv[2], O_RDWR), pins[2];
    require(local >= 0 && remote >= 0 && ftruncate(local, PAGES * sizeof *pages) == 0, "create the file");
    pages = mmap(NULL, PAGES * sizeof *pages, PROT_READ | PROT_WRITE, MAP_SHARED, local, 0);
    require(pages != MAP_FAILED && pipe(pins) == 0, "mmap");
    for (long page = 0; page < PAGES; page++) pages[page].number = page;

    long damaged = 0;
    pthread_t thread;
    require(pthread_create(&thread, NULL, increment, NULL) == 0, "pthread_create");
    for (long folio = 0, first = FIRST_PAGE; folio < FOLIOS; folio++, first += FOLIO_PAGES) {
        for (int n = 0; n < RACES; n++) {
            long page = first + n * 197 % FOLIO_PAGES, number = page;
            struct iovec output = {(void *)&pages[page].number, sizeof number};
            if (folio % 2) require(vmsplice(pins[1], &output, 1, 0) == sizeof number, "vmsplice");
            race(remote, page, n % 2);
            if (folio % 2) require(read(pins[0], &number, sizeof number) == sizeof number, "read");
            damaged += number != page;
        }
    }
    target = -1;
    pthread_join(thread, NULL);

    for (long page = 0; page < PAGES; page++) {
        long taken = increments[page] > 0 ? page : 0;
        damaged += pages[page].number != page || pages[page].counter != increments[page] ||
                   pages[page].taken != taken;
    }
    printf("%ld pages damaged in %d races\n", damaged, FOLIOS * RACES);
    return damaged > 0 || unlink(argv[1]) != 0;
}

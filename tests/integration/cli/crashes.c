/* Workloads whose every intermediate state can be recognized, for the tests of consistent rollback.
 *
 *   list-write PATH NUMBER, file-write PATH NUMBER: work for ever, and print each step that has been synced.
 *   list-check PATH, file-check PATH: fail unless the state has existed, and print each writer's progress. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <scifs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

enum { PAGE = 4096, WRITERS = 3, SYNC_INTERVAL = 16 };

/* Without this, the writers would spend their time in syncs, and most cuts would fall between two steps. */
static void linger(void) { usleep(500); }

#define require(condition) \
    do { \
        if (!(condition)) { \
            fprintf(stderr, "line %d: %s (errno: %s)\n", __LINE__, #condition, scifs_strerror(errno)); \
            exit(1); \
        } \
    } while (0)

/* The list has the latest steps, newest first. Its nodes are on many pages, which are reused. */
enum { LIST_LENGTH = 24, PAYLOAD = 180 };

struct node {
    struct node *volatile next;
    volatile long step[PAYLOAD];
};

struct list {
    scifs_mutex_t mutex;
    struct node *volatile head;
    volatile long steps;
};

static scifs_heap_t *heap;

static struct list *open_list(const char *path) {
    require(heap = scifs_heap_open(path, 8 << 20));
    if (!scifs_heap_lookup(heap, "list")) scifs_heap_bind_new(heap, "list", scifs_heap_zalloc(heap, PAGE));
    struct list *list = scifs_heap_lookup(heap, "list");
    require(list);
    return list;
}

/* Returns the number of the new step. The previous owner of the mutex may have stopped anywhere. */
static long push(struct list *list) {
    struct node *node = scifs_heap_alloc(heap, sizeof *node);
    require(node);
    long step = list->steps = list->head ? list->head->step[0] : 0;
    step++;
    for (int word = 0; word < PAYLOAD; word++) node->step[word] = step;
    linger();
    node->next = list->head;
    list->head = node;
    linger();
    list->steps = step;
    for (int length = 1; node && length < LIST_LENGTH; length++) node = node->next;
    while (node && node->next) {
        struct node *oldest = node->next;
        node->next = oldest->next;
        require(scifs_heap_free(heap, oldest) == 0);
    }
    return step;
}

static void list_write(const char *path) {
    struct list *list = open_list(path);
    for (long round = 1;; round++) {
        int locked = scifs_mutex_lock(&list->mutex);
        require(locked == 0 || locked == EOWNERDEAD);
        long step = push(list);
        require(scifs_mutex_unlock(&list->mutex) == 0);
        if (round % SYNC_INTERVAL) continue;
        require(msync((void *)((long)list & -PAGE), PAGE, MS_SYNC) == 0);
        printf("%ld\n", step);
    }
}

static void list_check(const char *path) {
    struct list *list = open_list(path);
    int locked = scifs_mutex_lock(&list->mutex);
    require(locked == 0 || locked == EOWNERDEAD);
    long newest = list->head ? list->head->step[0] : 0, length = 0;
    require(newest == list->steps || (newest == list->steps + 1 && locked == EOWNERDEAD));
    for (struct node *node = list->head; node; node = node->next, length++) {
        require(scifs_heap_usable_size(heap, node) >= sizeof *node);
        for (int word = 0; word < PAYLOAD; word++) require(node->step[word] == newest - length);
    }
    require(length == newest || length == LIST_LENGTH || (length > LIST_LENGTH && locked == EOWNERDEAD));
    /* The mutex stays locked, so that the next check also accepts an incomplete step. */
    for (int writer = 0; writer < WRITERS; writer++) printf("%ld\n", newest);
}

/* Each writer stores its round in its pages, in ascending order. Its last page instead gets a round that the
 * next writer has completed. The pages of all writers alternate, and span several extents. */
enum { ROUND_PAGES = 12, STRIDE = 40 * PAGE, FILE_BYTES = (ROUND_PAGES + 1) * WRITERS * STRIDE };

static int file;
static char *mapping;

static off_t offset(int writer, int page) { return (off_t)(page * WRITERS + writer) * STRIDE; }

static long load(int writer, int page) {
    long value;
    if (mapping) return *(volatile long *)(mapping + offset(writer, page));
    require(pread(file, &value, sizeof value, offset(writer, page)) == sizeof value);
    return value;
}

static void store(int writer, int page, long value) {
    linger();
    if (mapping) *(volatile long *)(mapping + offset(writer, page)) = value;
    else require(pwrite(file, &value, sizeof value, offset(writer, page)) == sizeof value);
}

static void open_file(const char *path) {
    require((file = open(path, O_RDWR | O_CREAT, 0644)) >= 0);
    if (lseek(file, 0, SEEK_END) == 0) require(ftruncate(file, FILE_BYTES) == 0 && fsync(file) == 0);
}

/* The writers use write(2), a plain mapping and the fast path. */
static void file_write(const char *path, int writer) {
    open_file(path);
    if (writer == 1) mapping = mmap(NULL, FILE_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (writer == 2) mapping = scifs_map(path, PROT_READ | PROT_WRITE);
    require(writer == 0 || (mapping && mapping != MAP_FAILED));
    for (long round = load(writer, 0);; round++) {
        for (int page = 0; page < ROUND_PAGES; page++) store(writer, page, round);
        store(writer, ROUND_PAGES, load((writer + 1) % WRITERS, ROUND_PAGES - 1));
        if (round % SYNC_INTERVAL) continue;
        require((mapping ? msync(mapping, FILE_BYTES, MS_SYNC) : fsync(file)) == 0);
        printf("%ld\n", round);
    }
}

static void file_check(const char *path) {
    open_file(path);
    for (int writer = 0; writer < WRITERS; writer++) {
        long completed = load(writer, ROUND_PAGES - 1);
        for (int page = 1; page < ROUND_PAGES; page++) require(load(writer, page - 1) >= load(writer, page));
        require(load(writer, 0) <= completed + 1);
        require(load((writer + WRITERS - 1) % WRITERS, ROUND_PAGES) <= completed);
        printf("%ld\n", completed);
    }
}

int main(int count, char **arguments) {
    setlinebuf(stdout);
    require(count >= 3);
    if (!strcmp(arguments[1], "list-write")) list_write(arguments[2]);
    else if (!strcmp(arguments[1], "list-check")) list_check(arguments[2]);
    else if (!strcmp(arguments[1], "file-write")) file_write(arguments[2], atoi(arguments[3]));
    else file_check(arguments[2]);
}

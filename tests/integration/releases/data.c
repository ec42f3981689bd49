/* Writes and reads the heap and the job of the recorded releases. `struct item` must never change. */
#include <assert.h>
#include <scifs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

struct item {
    scifs_mutex_t mutex;
    struct item *next;
    char text[32];
};

/* Adds an item to the list in a heap, and prints the list. */
static void push(const char *path, const char *text) {
    scifs_heap_t *heap = scifs_heap_open(path, 4 << 20);
    assert(heap);
    struct item *first = scifs_heap_zalloc(heap, sizeof *first);
    assert(first);
    snprintf(first->text, sizeof first->text, "%s", text);
    first->next = scifs_heap_lookup(heap, "list");
    assert(scifs_heap_bind(heap, "list", first) == 0);
    for (struct item *item = first; item; item = item->next) {
        assert(scifs_mutex_lock(&item->mutex) == 0);
        puts(item->text);
        assert(scifs_mutex_unlock(&item->mutex) == 0);
    }
    assert(scifs_heap_close(heap) == 0);
}

/* Changes the job's file after a checkpoint, so that the next run has to roll it back. */
static void run_job(void) {
    assert(system("echo saved > $SCIFS_STATE/step") == 0);
    assert(scifs_checkpoint() == 0);
    assert(system("echo unsaved > $SCIFS_STATE/step && echo ready") == 0);
    pause();
}

int main(int argc, char **argv) {
    if (argc == 4 && strcmp(argv[1], "push") == 0) {
        push(argv[2], argv[3]);
    } else {
        run_job();
    }
}

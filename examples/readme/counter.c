#include <scifs.h>
#include <stdio.h>

int main(int argc, char **argv) {
    struct { scifs_mutex_t mutex; long count; } *shared = scifs_map(argv[argc - 1], PROT_READ | PROT_WRITE);
    if (!shared) return perror("scifs_map"), 1;
    for (int i = 0; i < 1000; i++) {
        scifs_mutex_lock(&shared->mutex);
        shared->count++;
        scifs_mutex_unlock(&shared->mutex);
    }
    if (scifs_barrier("done", 2) < 0) return perror("scifs_barrier"), 1;
    printf("%ld\n", shared->count);
}

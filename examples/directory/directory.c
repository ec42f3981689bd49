/* The command line of the directory service in directory.h. Run it on any nodes at once.
 *
 *     cc directory.c -o directory $(pkg-config --cflags --libs scifs)
 *     ./directory /dsm/names put printer/2 10.0.0.7
 *     ./directory /dsm/names get printer/2
 *     ./directory /dsm/names remove printer/2
 *     ./directory /dsm/names scan printer/ printer0     from the first key up to the second; both optional
 *     ./directory /dsm/names watch printer/ printer0    the same, and then their changes
 *     ./directory /dsm/names < commands                 one command on each line */
#include "directory.h"

#include <stdio.h>
#include <stdlib.h>

enum { WORDS_MAX = 3 };

static void fail(const char *message) {
    fprintf(stderr, "directory: %s\n", message);
    exit(1);
}

static void usage(void) {
    fail("usage: directory FILE [put KEY VALUE | get KEY | remove KEY | scan|watch [FIRST [END]]]");
}

static long check(long result) {
    if (result < 0 && errno == ENAMETOOLONG) fail("a key can have 47 bytes, and a value 79");
    if (result < 0) fail(scifs_strerror(errno));
    return result;
}

static void print(const char *key, const char *value, void *unused) {
    (void)unused;
    if (!key) puts("reset");
    else if (!value) printf("absent %s\n", key);
    else printf("entry %s %s\n", key, value);
}

static void execute(struct directory *directory, int count, char **words) {
    const char *key = count > 1 ? words[1] : "", *third = count > 2 ? words[2] : NULL;
    if ((count == 3 && !strcmp(words[0], "put")) || (count == 2 && !strcmp(words[0], "remove"))) {
        check(directory_put(directory, key, third));
        puts("ok");
    } else if (count == 2 && !strcmp(words[0], "get")) {
        struct directory_entry entry;
        print(key, check(directory_get(directory, key, &entry)) ? entry.value : NULL, NULL);
    } else if (count <= 3 && !strcmp(words[0], "scan")) {
        printf("total %ld\n", check(directory_list(directory, key, third, print, NULL)));
    } else if (count <= 3 && !strcmp(words[0], "watch")) {
        check(directory_watch(directory, key, third, print, NULL));
    } else {
        usage();
    }
}

int main(int argc, char **argv) {
    struct directory directory;
    if (argc < 2) usage();
    setvbuf(stdout, NULL, _IOLBF, 0);
    check(directory_open(&directory, argv[1]));
    if (argc > 2) execute(&directory, argc - 2, argv + 2);
    char *line = NULL;
    for (size_t capacity = 0; argc == 2 && getline(&line, &capacity, stdin) > 0;) {
        char *words[WORDS_MAX + 1];
        int count = 0;
        for (char *word = strtok(line, " \n"); word && count <= WORDS_MAX; word = strtok(NULL, " \n")) {
            words[count++] = word;
        }
        if (count > 0) execute(&directory, count, words);
    }
    free(line);
    directory_close(&directory);
    return 0;
}

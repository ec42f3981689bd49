/* A directory service: an ordered map from names to values that processes on any nodes share.
 *
 * It is a B+-tree in a shared heap, and has no server. Each operation is a transaction, so any process can be
 * killed at any time. If the file has replicas, changes are durable and nodes can fail too.
 *
 * The functions return -1 and set errno on failure; scifs_strerror has the details. A `struct directory`
 * belongs to one thread. */
#ifndef DIRECTORY_H
#define DIRECTORY_H

#include <errno.h>
#include <scifs.h>
#include <string.h>
#include <sys/xattr.h>
#include <unistd.h>

/* The sizes include the terminating NUL. A tree node fills a page, the unit that machines share. */
enum { DIRECTORY_KEY_BYTES = 48, DIRECTORY_VALUE_BYTES = 80, DIRECTORY_FANOUT = 31 };
enum { DIRECTORY_HEAP_BYTES = 1 << 30, DIRECTORY_REOPENS = 100, DIRECTORY_BATCH = 64 };

struct directory_entry {
    char key[DIRECTORY_KEY_BYTES];
    union {
        char value[DIRECTORY_VALUE_BYTES];
        struct directory_node *child; /* in an inner node: has the keys from this one to the next */
    };
};

struct directory_node {
    uint64_t count, is_inner;
    struct directory_node *next; /* the next leaf */
    struct directory_entry entries[DIRECTORY_FANOUT];
};

struct directory_root {
    struct directory_node *tree;
    uint64_t is_watched; /* until somebody has watched, changes need no messages */
};

struct directory {
    const char *path;
    scifs_heap_t *heap;
    struct directory_root *root;
    int write_flags;
};

/* The arguments and results of a transaction, whose body may run several times. */
struct directory_call {
    struct directory *directory;
    const char *key, *end, *value;
    struct directory_entry *entries;
    int capacity, count;
};

/* ---- The tree ---- */

/* Works like strcmp. It reads no more than it needs, because a transaction must remember what it has read. */
static inline int tree_compare(scifs_tx_t *tx, const char *stored, const char *key) {
    for (char part[16];; stored += sizeof part, key += sizeof part) {
        scifs_tx_read(tx, part, stored, sizeof part);
        int order = strncmp(part, key, sizeof part);
        if (order != 0 || memchr(part, 0, sizeof part)) return order;
    }
}

/* Returns the number of entries whose keys are below `key`, and tells whether the next one equals it. */
static inline int tree_rank(scifs_tx_t *tx, struct directory_node *node, const char *key, int *is_equal) {
    int low = 0, high = (int)scifs_tx_load(tx, &node->count);
    *is_equal = 0;
    while (low < high) {
        int middle = (low + high) / 2;
        int order = tree_compare(tx, node->entries[middle].key, key);
        if (order == 0) *is_equal = 1;
        if (order < 0) low = middle + 1;
        else high = middle;
    }
    return low;
}

/* Returns the index of the child that covers a key. The tree's leftmost keys are empty, so there is one. */
static inline int tree_branch(scifs_tx_t *tx, struct directory_node *node, const char *key) {
    int is_equal, rank = tree_rank(tx, node, key, &is_equal);
    return is_equal ? rank : rank - 1;
}

/* Returns the leaf that covers a key, or NULL if nothing has ever been stored. */
static inline struct directory_node *tree_leaf(scifs_tx_t *tx, struct directory_root *root, const char *key) {
    struct directory_node *node = scifs_tx_load_pointer(tx, &root->tree);
    while (node && scifs_tx_load(tx, &node->is_inner)) {
        node = scifs_tx_load_pointer(tx, &node->entries[tree_branch(tx, node, key)].child);
    }
    return node;
}

static inline void tree_move(scifs_tx_t *tx, struct directory_entry *to, struct directory_entry *from,
                             int count) {
    struct directory_entry moved[DIRECTORY_FANOUT];
    scifs_tx_read(tx, moved, from, count * sizeof *from);
    scifs_tx_write(tx, to, moved, count * sizeof *from);
}

static inline void tree_insert(scifs_tx_t *tx, struct directory_node *node, int at,
                               struct directory_entry *entry) {
    int count = (int)scifs_tx_load(tx, &node->count);
    tree_move(tx, &node->entries[at + 1], &node->entries[at], count - at);
    scifs_tx_write(tx, &node->entries[at], entry, sizeof *entry);
    scifs_tx_store(tx, &node->count, count + 1);
}

/* Moves the upper half of a full child to a new sibling. */
static inline void tree_split(scifs_tx_t *tx, struct directory_node *parent, int at) {
    enum { KEPT = DIRECTORY_FANOUT / 2 };
    struct directory_node *left = scifs_tx_load_pointer(tx, &parent->entries[at].child);
    struct directory_node *right = scifs_tx_alloc(tx, sizeof *right);
    tree_move(tx, right->entries, &left->entries[KEPT], DIRECTORY_FANOUT - KEPT);
    scifs_tx_store(tx, &right->count, DIRECTORY_FANOUT - KEPT);
    scifs_tx_store(tx, &right->is_inner, scifs_tx_load(tx, &left->is_inner));
    scifs_tx_store_pointer(tx, &right->next, scifs_tx_load_pointer(tx, &left->next));
    scifs_tx_store(tx, &left->count, KEPT);
    scifs_tx_store_pointer(tx, &left->next, right);
    struct directory_entry separator = {.child = right};
    scifs_tx_read(tx, separator.key, right->entries[0].key, sizeof separator.key);
    tree_insert(tx, parent, at + 1, &separator);
}

static inline int tree_is_full(scifs_tx_t *tx, struct directory_node *node) {
    return scifs_tx_load(tx, &node->count) == DIRECTORY_FANOUT;
}

/* Returns the leaf for a new key. It splits full nodes on the way down, so every parent has room. */
static inline struct directory_node *tree_make_room(scifs_tx_t *tx, struct directory_root *root,
                                                    const char *key) {
    struct directory_node *node = scifs_tx_load_pointer(tx, &root->tree);
    if (!node || tree_is_full(tx, node)) {
        struct directory_entry only = {.child = node};
        node = scifs_tx_alloc(tx, sizeof *node);
        scifs_tx_store_pointer(tx, &root->tree, node);
        if (only.child) {
            scifs_tx_store(tx, &node->is_inner, 1);
            tree_insert(tx, node, 0, &only);
        }
    }
    while (scifs_tx_load(tx, &node->is_inner)) {
        int at = tree_branch(tx, node, key);
        if (tree_is_full(tx, scifs_tx_load_pointer(tx, &node->entries[at].child))) {
            tree_split(tx, node, at);
            at = tree_branch(tx, node, key);
        }
        node = scifs_tx_load_pointer(tx, &node->entries[at].child);
    }
    return node;
}

/* Stores or removes an entry. Leaves are never merged, so later keys reuse the room of removed ones. */
static inline int tree_change(scifs_tx_t *tx, void *argument) {
    struct directory_call *call = argument;
    struct directory_root *root = call->directory->root;
    struct directory_node *leaf = tree_leaf(tx, root, call->key);
    int exists = 0, at = leaf ? tree_rank(tx, leaf, call->key, &exists) : 0;
    if (call->value) {
        struct directory_entry entry = {0};
        strcpy(entry.key, call->key);
        strcpy(entry.value, call->value);
        if (exists) {
            scifs_tx_write(tx, leaf->entries[at].value, entry.value, sizeof entry.value);
        } else {
            leaf = tree_make_room(tx, root, call->key);
            tree_insert(tx, leaf, tree_rank(tx, leaf, call->key, &exists), &entry);
        }
    } else if (exists) {
        int count = (int)scifs_tx_load(tx, &leaf->count) - 1;
        tree_move(tx, &leaf->entries[at], &leaf->entries[at + 1], count - at);
        scifs_tx_store(tx, &leaf->count, count);
    } else {
        return 0;
    }
    /* The messages of two writers can overtake each other, so they name the key and leave the value out. */
    if (scifs_tx_load(tx, &root->is_watched)) {
        scifs_tx_send(tx, root, sizeof *root, call->key, strlen(call->key) + 1, SCIFS_TO_ALL);
    }
    return 0;
}

static inline int tree_get(scifs_tx_t *tx, void *argument) {
    struct directory_call *call = argument;
    struct directory_node *leaf = tree_leaf(tx, call->directory->root, call->key);
    int exists = 0, at = leaf ? tree_rank(tx, leaf, call->key, &exists) : 0;
    if (exists) scifs_tx_read(tx, call->entries, &leaf->entries[at], sizeof *call->entries);
    call->count = exists;
    return 0;
}

static inline int tree_scan(scifs_tx_t *tx, void *argument) {
    struct directory_call *call = argument;
    struct directory_node *leaf = tree_leaf(tx, call->directory->root, call->key);
    int exists, at = leaf ? tree_rank(tx, leaf, call->key, &exists) : 0;
    call->count = 0;
    for (; leaf; leaf = scifs_tx_load_pointer(tx, &leaf->next), at = 0) {
        for (int count = (int)scifs_tx_load(tx, &leaf->count); at < count; at++) {
            if (call->count == call->capacity) return 0;
            struct directory_entry *entry = &call->entries[call->count];
            scifs_tx_read(tx, entry, &leaf->entries[at], sizeof *entry);
            if (call->end && strcmp(entry->key, call->end) >= 0) return 0;
            call->count++;
        }
    }
    return 0;
}

static inline int tree_mark_watched(scifs_tx_t *tx, void *argument) {
    struct directory_call *call = argument;
    uint64_t *is_watched = &call->directory->root->is_watched;
    if (!scifs_tx_load(tx, is_watched)) scifs_tx_store(tx, is_watched, 1);
    return 0;
}

/* ---- The service ---- */

static inline void directory_close(struct directory *directory) {
    if (directory->heap) scifs_heap_close(directory->heap);
    directory->heap = NULL;
}

/* Opens the directory in a file on a SciFS mount, or creates it. The path must stay valid. */
static inline int directory_open(struct directory *directory, const char *path) {
    *directory = (struct directory){.path = path, .heap = scifs_heap_open(path, DIRECTORY_HEAP_BYTES)};
    if (!directory->heap) return -1;
    directory->root = scifs_heap_lookup(directory->heap, "directory");
    if (!directory->root && errno == ENOENT) {
        /* Several processes may get here, and the first to bind its root wins. */
        void *root = scifs_heap_zalloc(directory->heap, sizeof *directory->root);
        if (root && scifs_heap_bind_new(directory->heap, "directory", root) != 0) {
            scifs_heap_free(directory->heap, root);
        }
        directory->root = root ? scifs_heap_lookup(directory->heap, "directory") : NULL;
    }
    char replicas[4];
    if (!directory->root || getxattr(path, "user.scifs.replicas", replicas, sizeof replicas) < 1) {
        int error = errno;
        directory_close(directory);
        errno = error;
        return -1;
    }
    directory->write_flags = replicas[0] == '1' ? 0 : SCIFS_TX_DURABLE;
    return 0;
}

/* Runs a transaction. The crash of a node rolls the heap back, and the transaction then runs again in the
 * reopened heap. It may have taken effect already, so all of them are idempotent. */
static inline int directory_run(int (*body)(scifs_tx_t *, void *), struct directory_call *call,
                                int is_write) {
    struct directory *directory = call->directory;
    for (int reopens = 0;; reopens++) {
        if (directory->heap || directory_open(directory, directory->path) == 0) {
            int flags = is_write ? directory->write_flags : 0;
            if (scifs_tx_run(directory->heap, body, call, flags) == 0) return call->count;
        }
        if (errno != EIO || reopens == DIRECTORY_REOPENS) return -1;
        directory_close(directory);
        usleep(100000);
    }
}

/* Stores a value, or removes the key if the value is NULL. Fails with ENAMETOOLONG if either is too long. */
static inline int directory_put(struct directory *directory, const char *key, const char *value) {
    if (strlen(key) >= DIRECTORY_KEY_BYTES || (value && strlen(value) >= DIRECTORY_VALUE_BYTES)) {
        errno = ENAMETOOLONG;
        return -1;
    }
    struct directory_call call = {.directory = directory, .key = key, .value = value};
    return directory_run(tree_change, &call, 1);
}

/* Returns 1 and fills `entry` if the key exists, and otherwise 0. */
static inline int directory_get(struct directory *directory, const char *key, struct directory_entry *entry) {
    struct directory_call call = {.directory = directory, .key = key, .entries = entry};
    return directory_run(tree_get, &call, 0);
}

/* Copies the first entries with first <= key < end as of one instant, and returns their number. `end` may be
 * NULL. */
static inline int directory_scan(struct directory *directory, const char *first, const char *end,
                                 struct directory_entry *entries, int capacity) {
    struct directory_call call = {
        .directory = directory, .key = first, .end = end, .entries = entries, .capacity = capacity};
    return directory_run(tree_scan, &call, 0);
}

/* Gets an entry, or a null value for a key that has been removed. A null key means: forget all entries. */
typedef void directory_visitor(const char *key, const char *value, void *argument);

/* Visits all entries of a range in order, and returns their number. Each batch is from one instant. */
static inline long directory_list(struct directory *directory, const char *first, const char *end,
                                  directory_visitor *visit, void *argument) {
    struct directory_entry entries[DIRECTORY_BATCH];
    char successor[DIRECTORY_KEY_BYTES + 1];
    for (long total = 0;;) {
        int count = directory_scan(directory, first, end, entries, DIRECTORY_BATCH);
        if (count < 0) return -1;
        for (int index = 0; index < count; index++) visit(entries[index].key, entries[index].value, argument);
        total += count;
        if (count < DIRECTORY_BATCH) return total;
        first = strcat(strcpy(successor, entries[count - 1].key), "\1");
    }
}

/* Visits all entries of a range, and then every key that changes, with its latest value. It starts afresh
 * whenever it may have missed a change. It returns only after an error, which includes EINTR. */
static inline int directory_watch(struct directory *directory, const char *first, const char *end,
                                  directory_visitor *visit, void *argument) {
    struct scifs_message message = {.is_gap = 1};
    scifs_subscription_t *subscription = NULL;
    struct directory_root *subscribed = NULL;
    do {
        const char *key = (const char *)message.data;
        if (message.is_gap) {
            /* A rollback may have undone the mark, or even the creation of the root. */
            struct directory_call call = {.directory = directory};
            if (directory_run(tree_mark_watched, &call, 1) < 0) break;
            if (subscribed != directory->root) {
                scifs_unsubscribe(subscription);
                subscribed = directory->root;
                if (!(subscription = scifs_subscribe(subscribed, sizeof *subscribed))) break;
            }
            /* Reading after subscribing leaves no moment in which a change could go unnoticed. */
            visit(NULL, NULL, argument);
            if (directory_list(directory, first, end, visit, argument) < 0) break;
        } else if (strcmp(key, first) >= 0 && (!end || strcmp(key, end) < 0)) {
            struct directory_entry entry;
            int exists = directory_get(directory, key, &entry);
            if (exists < 0) break;
            visit(key, exists ? entry.value : NULL, argument);
        }
    } while (scifs_receive(subscription, &message, SCIFS_FOREVER) == 0);
    int error = errno;
    scifs_unsubscribe(subscription);
    errno = error;
    return -1;
}

#endif

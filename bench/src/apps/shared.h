/* The shared file, its barrier and its mutex, for each of the three access paths. */
#ifdef USE_LIBSCIFS
#include <scifs.h>
#endif

/* The data follows the header directly, so the two share a page. */
static struct header {
#if defined(USE_LIBSCIFS)
    scifs_mutex_t mutex;
#elif defined(USE_FCNTL)
    int attached;
#else
    pthread_barrier_t barrier;
    pthread_mutex_t mutex;
#endif
    _Alignas(16) char data[];
} *header;

static int file;

#if defined(USE_LIBSCIFS)

static void barrier(void) { require(scifs_barrier("apps", ranks) >= 0, "scifs_barrier"); }
static inline void lock(void) { require(!scifs_mutex_lock(&header->mutex), "scifs_mutex_lock"); }
static inline void unlock(void) { require(!scifs_mutex_unlock(&header->mutex), "scifs_mutex_unlock"); }
static void initialize_header(void) {}
static void join(void) {}

#elif defined(USE_FCNTL)

static void set_lock(short type, off_t start, off_t length) {
    struct flock range = {.l_type = type, .l_whence = SEEK_SET, .l_start = start, .l_len = length};
    require(!fcntl(file, F_SETLKW, &range), "fcntl");
}

static void lock(void) { set_lock(F_WRLCK, 0, 1); }
static void unlock(void) { set_lock(F_UNLCK, 0, 1); }

/* Each round has one byte per rank, which that rank keeps locked until it arrives. Three rounds can be in use
 * at once. */
static off_t round_start(long round) { return 1 + round % 3 * ranks; }

static void barrier(void) {
    static long round;
    set_lock(F_WRLCK, round_start(round + 1) + rank, 1);
    set_lock(F_UNLCK, round_start(round) + rank, 1);
    set_lock(F_RDLCK, round_start(round), ranks);
    set_lock(F_UNLCK, round_start(round), ranks);
    round++;
}

static void initialize_header(void) {}

/* Waits until every rank has locked its byte of the first round. */
static void join(void) {
    set_lock(F_WRLCK, round_start(0) + rank, 1);
    lock();
    for (header->attached++; header->attached < ranks; lock()) {
        unlock();
        usleep(1000);
    }
    unlock();
}

#else

static void barrier(void) {
    errno = pthread_barrier_wait(&header->barrier);
    require(!errno || errno == PTHREAD_BARRIER_SERIAL_THREAD, "pthread_barrier_wait");
}

static inline void lock(void) { require(!(errno = pthread_mutex_lock(&header->mutex)), "locking"); }
static inline void unlock(void) { require(!(errno = pthread_mutex_unlock(&header->mutex)), "unlocking"); }

static void initialize_header(void) {
    pthread_barrierattr_t barrier;
    pthread_barrierattr_init(&barrier);
    pthread_barrierattr_setpshared(&barrier, PTHREAD_PROCESS_SHARED);
    require(!(errno = pthread_barrier_init(&header->barrier, &barrier, ranks)), "pthread_barrier_init");
#ifdef USES_MUTEX
    pthread_mutexattr_t mutex;
    pthread_mutexattr_init(&mutex);
    pthread_mutexattr_setpshared(&mutex, PTHREAD_PROCESS_SHARED);
    require(!(errno = pthread_mutex_init(&header->mutex, &mutex)), "pthread_mutex_init");
#endif
}

static void join(void) {}

#endif

/* Maps the file and returns its data. The file gets its name only once the header is initialized. */
static void *attach(const char *path) {
    char draft[PATH_MAX];
    snprintf(draft, sizeof draft, "%s.new", path);
    size_t bytes = sizeof *header + configure();
    if (rank == 0) {
        file = open(draft, O_RDWR | O_CREAT | O_EXCL, 0600);
        require(file >= 0 && !ftruncate(file, bytes), "creating the file");
    } else {
        while ((file = open(path, O_RDWR)) < 0 && errno == ENOENT) usleep(1000);
        require(file >= 0, "opening the file");
    }
#ifdef USE_LIBSCIFS
    require((header = scifs_map(rank == 0 ? draft : path, PROT_READ | PROT_WRITE)) != NULL, "scifs_map");
#else
    require((header = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0)) != MAP_FAILED, "mmap");
#endif
    if (rank == 0) {
        initialize_header();
        require(!fsync(file), "fsync");
        require(!renameat2(AT_FDCWD, draft, AT_FDCWD, path, RENAME_NOREPLACE), "naming the file");
    }
    join();
    return header->data;
}

/* Rank 0 can read the result where it is. */
static void collect(void *data) { (void)data; }

static void detach(const char *path) {
    if (rank == 0) require(!unlink(path), "removing the file");
}

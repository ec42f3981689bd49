/* Tests system calls on memory that is shared with another node.
 *
 * Usage: syscalls LOCAL-FILE REMOTE-FILE PLAIN-FILE [CASE]
 *
 * The first two arguments name the same 1 MiB file on two mounts. Each case moves its pages to the remote
 * node by storing to them, makes the system call on the local mapping, and verifies the data. It prints its
 * name followed by "ok", an errno name or a failure description. SIGALRM terminates a case that hangs. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/futex.h>
#include <linux/io_uring.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define PAGE 4096
#define PAGES 4
#define BYTES (PAGE * PAGES)
#define HANG_SECONDS 20

static unsigned char *local_base, *remote_base;
static int file, plain_file;
static off_t case_offset; /* File offset of the current case's pages. */

static unsigned char *local_buf(void) { return local_base + case_offset; }
static unsigned char *remote_buf(void) { return remote_base + case_offset; }

static void *map(const char *path) {
    int fd = open(path, O_RDWR);
    void *at = fd < 0 ? MAP_FAILED : mmap(NULL, 1 << 20, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (at == MAP_FAILED) { perror(path); exit(1); }
    close(fd);
    return at;
}

static int all_equal(const unsigned char *bytes, unsigned char value, size_t count) {
    for (size_t at = 0; at < count; at++) if (bytes[at] != value) return 0;
    return 1;
}

/* Selects the next range of pages and fills it on the remote node, invalidating any local copies. */
static void fill_remote(unsigned char value) {
    static int next_range;
    case_offset = (off_t)(next_range++ % 48) * BYTES;
    memset(remote_buf(), value, BYTES);
}

static const char *errno_name(void) { return strerrorname_np(errno); }
static const char *verdict(int correct) { return correct ? "ok" : "wrong bytes"; }

/* -- Calls that write to the mapping -- */

static const char *read_into(void) {
    fill_remote(1);
    unsigned char bytes[BYTES];
    memset(bytes, 2, BYTES);
    if (pwrite(plain_file, bytes, BYTES, 0) != BYTES) return "setup";
    if (pread(plain_file, local_buf(), BYTES, 0) != BYTES) return errno_name();
    return verdict(all_equal(remote_buf(), 2, BYTES));
}

static const char *direct_into(void) {
    fill_remote(1);
    unsigned char bytes[BYTES];
    memset(bytes, 3, BYTES);
    if (pwrite(plain_file, bytes, BYTES, 0) != BYTES || fsync(plain_file) < 0) return "setup";
    fcntl(plain_file, F_SETFL, O_DIRECT);
    ssize_t got = pread(plain_file, local_buf(), BYTES, 0);
    int error = errno;
    fcntl(plain_file, F_SETFL, 0);
    errno = error;
    if (got != BYTES) return errno_name();
    return verdict(all_equal(remote_buf(), 3, BYTES));
}

static const char *read_of_a_mount_into(void) {
    fill_remote(1);
    unsigned char bytes[BYTES];
    memset(bytes, 4, BYTES);
    off_t other = (1 << 20) - BYTES;
    if (pwrite(file, bytes, BYTES, other) != BYTES) return "setup";
    if (pread(file, local_buf(), BYTES, other) != BYTES) return errno_name();
    return verdict(all_equal(remote_buf(), 4, BYTES));
}

static const char *receive_into(void) {
    fill_remote(1);
    int pair[2];
    unsigned char bytes[BYTES];
    memset(bytes, 5, BYTES);
    if (socketpair(AF_UNIX, SOCK_STREAM, 0, pair) < 0 || write(pair[0], bytes, BYTES) != BYTES) return "setup";
    ssize_t got = recv(pair[1], local_buf(), BYTES, MSG_WAITALL);
    const char *result = got == BYTES ? verdict(all_equal(remote_buf(), 5, BYTES)) : errno_name();
    close(pair[0]), close(pair[1]);
    return result;
}

static const char *stat_into(void) {
    fill_remote(1);
    if (fstat(plain_file, (struct stat *)(local_buf() + PAGE)) < 0) return errno_name();
    return verdict(((struct stat *)(remote_buf() + PAGE))->st_size >= BYTES);
}

static const char *clock_into(void) {
    fill_remote(0);
    if (syscall(SYS_clock_gettime, CLOCK_MONOTONIC, local_buf() + PAGE - 8) < 0) return errno_name();
    return verdict(!all_equal(remote_buf() + PAGE - 8, 0, 16));
}

static const char *process_read_into(void) {
    fill_remote(1);
    unsigned char bytes[BYTES];
    memset(bytes, 6, BYTES);
    struct iovec local = {local_buf(), BYTES}, remote = {bytes, BYTES};
    if (process_vm_readv(getpid(), &local, 1, &remote, 1, 0) != BYTES) return errno_name();
    return verdict(all_equal(remote_buf(), 6, BYTES));
}

/* -- Calls that read from the mapping -- */

static const char *check_written(ssize_t count) {
    unsigned char bytes[BYTES];
    if (count != BYTES) return errno_name();
    if (pread(plain_file, bytes, BYTES, 0) != BYTES) return "setup";
    return verdict(all_equal(bytes, 7, BYTES));
}

static const char *write_from(void) {
    fill_remote(7);
    return check_written(pwrite(plain_file, local_buf(), BYTES, 0));
}

static const char *direct_from(void) {
    fill_remote(7);
    fcntl(plain_file, F_SETFL, O_DIRECT);
    ssize_t count = pwrite(plain_file, local_buf(), BYTES, 0);
    int error = errno;
    fcntl(plain_file, F_SETFL, 0);
    errno = error;
    return check_written(count);
}

static const char *write_to_a_mount_from(void) {
    fill_remote(8);
    off_t other = (1 << 20) - BYTES;
    if (pwrite(file, local_buf(), BYTES, other) != BYTES) return errno_name();
    return verdict(all_equal(remote_base + other, 8, BYTES));
}

static const char *write_to_itself_from(void) {
    fill_remote(9);
    if (pwrite(file, local_buf(), BYTES, case_offset + 100) != BYTES) return errno_name();
    return verdict(all_equal(remote_buf(), 9, BYTES));
}

static const char *send_from(void) {
    fill_remote(10);
    int pair[2];
    unsigned char bytes[BYTES];
    if (socketpair(AF_UNIX, SOCK_STREAM, 0, pair) < 0) return "setup";
    ssize_t sent = send(pair[0], local_buf(), BYTES, 0);
    const char *result = errno_name();
    if (sent == BYTES)
        result = recv(pair[1], bytes, BYTES, MSG_WAITALL) == BYTES ? verdict(all_equal(bytes, 10, BYTES)) : "setup";
    close(pair[0]), close(pair[1]);
    return result;
}

static const char *vmsplice_from(void) {
    fill_remote(11);
    int pipes[2];
    unsigned char bytes[BYTES];
    struct iovec from = {local_buf(), BYTES};
    if (pipe(pipes) < 0) return "setup";
    ssize_t sent = vmsplice(pipes[1], &from, 1, 0);
    const char *result = errno_name();
    if (sent == BYTES)
        result = read(pipes[0], bytes, BYTES) == BYTES ? verdict(all_equal(bytes, 11, BYTES)) : "setup";
    close(pipes[0]), close(pipes[1]);
    return result;
}

static const char *path_from(void) {
    fill_remote(0);
    strcpy((char *)remote_buf() + PAGE - 2, "/tmp");
    struct stat st;
    return stat((char *)local_buf() + PAGE - 2, &st) < 0 ? errno_name() : "ok";
}

static const char *process_read_from_child(void) {
    fill_remote(12);
    unsigned char bytes[BYTES] = {0};
    pid_t child = fork();
    if (child == 0) { pause(); _exit(0); }
    struct iovec local = {bytes, BYTES}, remote = {local_buf(), BYTES};
    ssize_t got = process_vm_readv(child, &local, 1, &remote, 1, 0);
    const char *result = got == BYTES ? verdict(all_equal(bytes, 12, BYTES)) : errno_name();
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
    return result;
}

/* -- futex -- */

static int futex(void *word, int operation, uint32_t value, const struct timespec *timeout) {
    return (int)syscall(SYS_futex, word, operation, value, timeout, NULL, 0);
}

static const char *futex_value(void) {
    fill_remote(13);
    struct timespec none = {0, 0};
    if (futex(local_buf(), FUTEX_WAIT, 0, &none) == 0 || errno != EAGAIN) return errno_name();
    if (futex(local_buf(), FUTEX_WAIT, 0x0d0d0d0d, &none) == 0 || errno != ETIMEDOUT) return errno_name();
    return "ok";
}

static void *sleeper(void *result) {
    struct timespec timeout = {5, 0};
    *(int *)result = futex(local_buf(), FUTEX_WAIT, 0, &timeout) < 0 ? errno : 0;
    return NULL;
}

/* Waits on the local mapping and tries for up to a second to wake the waiter through `word`. */
static const char *woken(void *word) {
    pthread_t thread;
    int result = -1, woken = 0;
    struct timespec pause = {0, 10 * 1000 * 1000};
    pthread_create(&thread, NULL, sleeper, &result);
    for (int round = 0; round < 100 && !woken; round++) {
        nanosleep(&pause, NULL);
        woken = futex(word, FUTEX_WAKE, 1, NULL) == 1;
    }
    if (!woken) futex(local_buf(), FUTEX_WAKE, 1, NULL);
    pthread_join(thread, NULL);
    return woken ? "ok" : "not woken";
}

static const char *futex_thread(void) {
    fill_remote(0);
    return woken(local_buf());
}

static const char *futex_other_node(void) {
    fill_remote(0);
    return woken(remote_buf());
}

static const char *futex_child(void) {
    fill_remote(0);
    pid_t child = fork();
    if (child == 0) {
        int result;
        sleeper(&result);
        _exit(result);
    }
    struct timespec pause = {0, 10 * 1000 * 1000};
    int status = 0, exited = 0;
    for (int round = 0; round < 600 && !exited; round++) {
        nanosleep(&pause, NULL);
        futex(local_buf(), FUTEX_WAKE, 1, NULL);
        exited = waitpid(child, &status, WNOHANG) == child;
    }
    return exited && status == 0 ? "ok" : "not woken";
}

/* -- io_uring -- */

static int ring = -1;
static struct io_uring_params params;
static unsigned char *submissions, *completions;
static struct io_uring_sqe *entries;

static int ring_open(void) {
    if (ring >= 0) return 0;
    ring = (int)syscall(SYS_io_uring_setup, 4, &params);
    if (ring < 0) return -1;
    submissions = mmap(NULL, params.sq_off.array + params.sq_entries * 4,
        PROT_READ | PROT_WRITE, MAP_SHARED | MAP_POPULATE, ring, IORING_OFF_SQ_RING);
    completions = mmap(NULL, params.cq_off.cqes + params.cq_entries * sizeof(struct io_uring_cqe),
        PROT_READ | PROT_WRITE, MAP_SHARED | MAP_POPULATE, ring, IORING_OFF_CQ_RING);
    entries = mmap(NULL, params.sq_entries * sizeof(struct io_uring_sqe),
        PROT_READ | PROT_WRITE, MAP_SHARED | MAP_POPULATE, ring, IORING_OFF_SQES);
    return submissions == MAP_FAILED || completions == MAP_FAILED || (void *)entries == MAP_FAILED ? -1 : 0;
}

static int ring_submit(int operation, void *bytes) {
    uint32_t *tail = (uint32_t *)(submissions + params.sq_off.tail);
    uint32_t mask = *(uint32_t *)(submissions + params.sq_off.ring_mask);
    uint32_t slot = *tail & mask;
    memset(&entries[slot], 0, sizeof entries[slot]);
    entries[slot].opcode = (uint8_t)operation;
    entries[slot].fd = plain_file;
    entries[slot].addr = (uintptr_t)bytes;
    entries[slot].len = BYTES;
    ((uint32_t *)(submissions + params.sq_off.array))[slot] = slot;
    __atomic_store_n(tail, *tail + 1, __ATOMIC_RELEASE);
    if (syscall(SYS_io_uring_enter, ring, 1, 1, IORING_ENTER_GETEVENTS, NULL, 0) < 0) return -errno;
    uint32_t *head = (uint32_t *)(completions + params.cq_off.head);
    uint32_t cq_mask = *(uint32_t *)(completions + params.cq_off.ring_mask);
    int result = ((struct io_uring_cqe *)(completions + params.cq_off.cqes))[*head & cq_mask].res;
    __atomic_store_n(head, *head + 1, __ATOMIC_RELEASE);
    return result;
}

static const char *ring_result(int result) {
    if (result >= 0) return "short";
    errno = -result;
    return errno_name();
}

static const char *ring_write(void) {
    fill_remote(7);
    if (ring_open() < 0) return errno_name();
    int result = ring_submit(IORING_OP_WRITE, local_buf());
    return result == BYTES ? check_written(result) : ring_result(result);
}

static const char *ring_read(void) {
    fill_remote(1);
    unsigned char bytes[BYTES];
    memset(bytes, 14, BYTES);
    if (ring_open() < 0) return errno_name();
    if (pwrite(plain_file, bytes, BYTES, 0) != BYTES) return "setup";
    int result = ring_submit(IORING_OP_READ, local_buf());
    return result == BYTES ? verdict(all_equal(remote_buf(), 14, BYTES)) : ring_result(result);
}

/* Reads into a registered buffer. If `revoked` is set, the remote node takes the pages after registration. */
static const char *ring_registered(int revoked) {
    fill_remote(1);
    unsigned char bytes[BYTES];
    memset(bytes, 15, BYTES);
    struct iovec buffer = {local_buf(), BYTES};
    if (ring_open() < 0) return errno_name();
    if (pwrite(plain_file, bytes, BYTES, 0) != BYTES) return "setup";
    if (syscall(SYS_io_uring_register, ring, IORING_REGISTER_BUFFERS, &buffer, 1) < 0) return errno_name();
    if (revoked) memset(remote_buf(), 2, BYTES);
    int result = ring_submit(IORING_OP_READ_FIXED, local_buf());
    const char *outcome = result == BYTES ? verdict(all_equal(remote_buf(), 15, BYTES)) : ring_result(result);
    syscall(SYS_io_uring_register, ring, IORING_UNREGISTER_BUFFERS, NULL, 0);
    return outcome;
}

static const char *ring_registered_kept(void) { return ring_registered(0); }
static const char *ring_registered_revoked(void) { return ring_registered(1); }

/* -- Calls that manage the mapping -- */

static const char *test_mlock(void) {
    fill_remote(16);
    if (mlock(local_buf(), BYTES) < 0) return errno_name();
    memset(remote_buf(), 17, BYTES);
    const char *outcome = verdict(all_equal(local_buf(), 17, BYTES));
    munlock(local_buf(), BYTES);
    return outcome;
}

static const char *test_madvise(int advice) {
    fill_remote(18);
    if (!all_equal(local_buf(), 18, BYTES)) return "wrong bytes before";
    local_buf()[0] = 19;
    if (madvise(local_buf(), BYTES, advice) < 0) return errno_name();
    return verdict(local_buf()[0] == 19 && all_equal(local_buf() + 1, 18, BYTES - 1) && remote_buf()[0] == 19);
}

static const char *dont_need(void) { return test_madvise(MADV_DONTNEED); }
static const char *will_need(void) { return test_madvise(MADV_WILLNEED); }
static const char *populate_read(void) { return test_madvise(MADV_POPULATE_READ); }
static const char *populate_write(void) { return test_madvise(MADV_POPULATE_WRITE); }
static const char *cold(void) { return test_madvise(MADV_COLD); }
static const char *page_out(void) { return test_madvise(MADV_PAGEOUT); }

static const char *madv_remove(void) {
    fill_remote(20);
    if (madvise(local_buf(), BYTES, MADV_REMOVE) < 0) return errno_name();
    return verdict(all_equal(local_buf(), 0, BYTES) && all_equal(remote_buf(), 0, BYTES));
}

static const char *remap_pages(void) {
    fill_remote(40);
    unsigned char *view = mmap(NULL, BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (view == MAP_FAILED) return "setup";
    int result = remap_file_pages(view, BYTES, 0, case_offset / PAGE, 0);
    const char *outcome = result < 0 ? errno_name() : verdict(all_equal(view, 40, BYTES));
    munmap(view, BYTES);
    return outcome;
}

static _Atomic int is_replacing;

static void *increment_while_replacing(void *word) {
    uintptr_t count = 0;
    for (; is_replacing; count++) ++*(volatile uintptr_t *)word;
    return (void *)count;
}

static const char *replace_in_use(void) {
    const int protection = PROT_READ | PROT_WRITE;
    fill_remote(0);
    void *view = mmap(NULL, BYTES, protection, MAP_SHARED, file, case_offset), *count;
    /* The first replacement finds only a gap. */
    if (view == MAP_FAILED || munmap(view, BYTES) < 0) return "setup";
    if (mmap(view, BYTES, protection, MAP_SHARED | MAP_FIXED, file, case_offset) != view) return errno_name();
    pthread_t thread;
    is_replacing = 1;
    if (pthread_create(&thread, NULL, increment_while_replacing, view)) return "setup";
    int failures = 0;
    for (int round = 0; round < 20; round++) {
        failures += mmap(view, BYTES, protection, MAP_SHARED | MAP_FIXED, file, case_offset) != view;
        (void)*(volatile unsigned char *)remote_buf();
    }
    is_replacing = 0;
    pthread_join(thread, &count);
    munmap(view, BYTES);
    return failures ? "mmap failed" : verdict(*(uintptr_t *)remote_buf() == (uintptr_t)count);
}

static const char *test_msync(void) {
    fill_remote(21);
    local_buf()[5] = 22;
    if (msync(local_buf(), BYTES, MS_SYNC) < 0) return errno_name();
    return verdict(remote_buf()[5] == 22);
}

static const char *test_mincore(void) {
    fill_remote(23);
    unsigned char vector[PAGES];
    return mincore(local_buf(), BYTES, vector) < 0 ? errno_name() : "ok";
}

static const char *test_mprotect(void) {
    fill_remote(24);
    if (mprotect(local_buf(), BYTES, PROT_NONE) < 0 || mprotect(local_buf(), BYTES, PROT_READ) < 0) return errno_name();
    if (!all_equal(local_buf(), 24, BYTES)) return "wrong bytes";
    if (mprotect(local_buf(), BYTES, PROT_READ | PROT_WRITE) < 0) return errno_name();
    memset(local_buf(), 25, BYTES);
    memset(remote_buf(), 26, 10);
    return verdict(all_equal(local_buf(), 26, 10) && all_equal(remote_buf() + 10, 25, BYTES - 10));
}

static const char *test_mremap(void) {
    fill_remote(27);
    unsigned char *target = mmap(NULL, BYTES, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    unsigned char *at = mremap(local_buf(), BYTES, BYTES, MREMAP_MAYMOVE | MREMAP_FIXED, target);
    if (at == MAP_FAILED) return errno_name();
    int correct = all_equal(at, 27, BYTES);
    memset(at, 28, BYTES);
    correct = correct && all_equal(remote_buf(), 28, BYTES);
    memset(remote_buf(), 29, BYTES);
    return verdict(correct && all_equal(at, 29, BYTES) && munmap(at, BYTES) == 0);
}

static int is_locked(void *page) { return msync(page, PAGE, MS_INVALIDATE) < 0 && errno == EBUSY; }

/* Remaps the first `old_size` bytes of a locked mapping of two pages to all of the case's pages. */
static const char *remap_locked(size_t old_size, unsigned lock_flags) {
    fill_remote(32);
    unsigned char *source = mmap(NULL, 2 * PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, file, case_offset);
    if (source == MAP_FAILED || mlock2(source, 2 * PAGE, lock_flags) < 0) return "setup";
    unsigned char *at = mremap(source, old_size, BYTES, MREMAP_MAYMOVE);
    if (at == MAP_FAILED) return errno_name();
    if (!is_locked(at) || !is_locked(at + BYTES - PAGE)) return "not locked";
    if (old_size == 0) {
        if (!is_locked(source)) return "source not locked";
        /* This fails if the source has been split into parts with different locks. */
        source = mremap(source, 2 * PAGE, BYTES, MREMAP_MAYMOVE);
        if (source == MAP_FAILED || munmap(source, BYTES) < 0) return errno_name();
    }
    int correct = all_equal(at, 32, BYTES);
    memset(at, 33, BYTES);
    return verdict(correct && all_equal(remote_buf(), 33, BYTES) && munmap(at, BYTES) == 0);
}

static const char *duplicate_locked(void) { return remap_locked(0, 0); }
static const char *duplicate_locked_on_fault(void) { return remap_locked(0, MLOCK_ONFAULT); }
static const char *grow_locked(void) { return remap_locked(2 * PAGE, 0); }

static const char *test_fork(void) {
    fill_remote(30);
    pid_t child = fork();
    if (child == 0) {
        int correct = all_equal(local_buf(), 30, BYTES);
        memset(local_buf(), 31, BYTES);
        _exit(correct ? 0 : 1);
    }
    int status = -1;
    waitpid(child, &status, 0);
    return verdict(status == 0 && all_equal(remote_buf(), 31, BYTES) && all_equal(local_buf(), 31, BYTES));
}

static const char *test_vfork(void) {
    fill_remote(32);
    pid_t child = vfork();
    if (child == 0) {
        local_buf()[0] = 33;
        execlp("true", "true", NULL);
        _exit(1);
    }
    int status = -1;
    waitpid(child, &status, 0);
    return verdict(status == 0 && local_buf()[0] == 33 && remote_buf()[0] == 33 && all_equal(remote_buf() + 1, 32, BYTES - 1));
}

static const struct {
    const char *name;
    const char *(*call)(void);
} calls[] = {
    {"read", read_into},
    {"read with O_DIRECT", direct_into},
    {"read of the same mount", read_of_a_mount_into},
    {"recv", receive_into},
    {"fstat", stat_into},
    {"clock_gettime across two pages", clock_into},
    {"process_vm_readv", process_read_into},
    {"write", write_from},
    {"write with O_DIRECT", direct_from},
    {"write to the same mount", write_to_a_mount_from},
    {"write to the same pages", write_to_itself_from},
    {"send", send_from},
    {"vmsplice", vmsplice_from},
    {"stat of a path there", path_from},
    {"process_vm_readv of a child", process_read_from_child},
    {"futex value", futex_value},
    {"futex of a thread", futex_thread},
    {"futex of a child", futex_child},
    {"futex across nodes", futex_other_node},
    {"io_uring write", ring_write},
    {"io_uring read", ring_read},
    {"io_uring registered", ring_registered_kept},
    {"io_uring registered, page revoked", ring_registered_revoked},
    {"mlock", test_mlock},
    {"MADV_DONTNEED", dont_need},
    {"MADV_WILLNEED", will_need},
    {"MADV_POPULATE_READ", populate_read},
    {"MADV_POPULATE_WRITE", populate_write},
    {"MADV_COLD", cold},
    {"MADV_PAGEOUT", page_out},
    {"MADV_REMOVE", madv_remove},
    {"remap_file_pages", remap_pages},
    {"MAP_FIXED over a mapping in use", replace_in_use},
    {"msync", test_msync},
    {"mincore", test_mincore},
    {"mprotect", test_mprotect},
    {"mremap", test_mremap},
    {"mremap of size 0 after mlock", duplicate_locked},
    {"mremap of size 0 after MLOCK_ONFAULT", duplicate_locked_on_fault},
    {"mremap to a larger size after mlock", grow_locked},
    {"fork", test_fork},
    {"vfork", test_vfork},
};

int main(int argc, char **argv) {
    if (argc < 4) return 1;
    setvbuf(stdout, NULL, _IOLBF, 0);
    local_base = map(argv[1]), remote_base = map(argv[2]);
    file = open(argv[1], O_RDWR);
    plain_file = open(argv[3], O_RDWR | O_CREAT, 0600);
    if (file < 0 || plain_file < 0 || ftruncate(plain_file, BYTES) < 0) { perror("open"); return 1; }
    for (size_t at = 0; at < sizeof calls / sizeof *calls; at++) {
        if (argc > 4 && strcmp(argv[4], calls[at].name)) continue;
        printf("%s: ", calls[at].name);
        fflush(stdout);
        alarm(HANG_SECONDS);
        printf("%s\n", calls[at].call());
        fflush(stdout);
    }
    return 0;
}

/* mmap(2) and its relatives, called by a remote thread. Without OpenMP, the main thread calls them, and with
 * AWAY it does so once its process has left rank 0. */
#include "scenario.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/wait.h>

#define FAILS(call, error) CHECK((long)(call) == -1 && errno == (error))

enum { WRITABLE = PROT_READ | PROT_WRITE, ANONYMOUS = MAP_PRIVATE | MAP_ANONYMOUS };

static char *map_pages(size_t pages) {
    char *memory = mmap(NULL, pages * PAGE, WRITABLE, ANONYMOUS, -1, 0);
    CHECK(memory != MAP_FAILED);
    return memory;
}

/* Page N of the file starts with the Nth letter. */
static int open_letters(size_t pages) {
    int file = fileno(tmpfile());
    for (size_t i = 0; i < pages; i++) CHECK(pwrite(file, &(char){'a' + i}, 1, i * PAGE) == 1);
    return file;
}

static bool is_mapped(void *page) { return msync(page, PAGE, MS_ASYNC) == 0; }

static void exit_with_1(int) { _exit(1); }

/* Returns what a child reads at an address, or 1 if it cannot. */
static int read_in_child(volatile char *address) {
    int status;
    pid_t child = fork();
    if (child == 0) {
        signal(SIGSEGV, exit_with_1);
        _exit(*address);
    }
    CHECK(waitpid(child, &status, 0) == child && WIFEXITED(status));
    return WEXITSTATUS(status);
}

static void advice_for_fork(void) {
    char *memory = memset(map_pages(3), 42, 3 * PAGE);
    CHECK(madvise(memory, 2 * PAGE, MADV_DONTFORK) == 0 && madvise(memory + PAGE, PAGE, MADV_DOFORK) == 0);
    CHECK(madvise(memory + 2 * PAGE, PAGE, MADV_WIPEONFORK) == 0);
    CHECK(read_in_child(memory) == 1 && read_in_child(memory + PAGE) == 42);
    CHECK(read_in_child(memory + 2 * PAGE) == 0 && memory[0] == 42 && memory[2 * PAGE] == 42);
}

static void discarding_restores_the_file(void) {
    int file = open_letters(2);
    char *memory = mmap(NULL, 2 * PAGE, WRITABLE, MAP_PRIVATE, file, 0);
    CHECK(close(file) == 0);
    memory[0] = memory[PAGE] = memory[PAGE + 1] = 'x';
    CHECK(mprotect(memory, 2 * PAGE, PROT_READ) == 0 && madvise(memory + PAGE, PAGE, MADV_DONTNEED) == 0);
    CHECK(memory[0] == 'x' && memory[PAGE] == 'b' && memory[PAGE + 1] == 0);
    FAILS(madvise(memory, PAGE, MADV_WIPEONFORK), EINVAL);
    CHECK(mmap(memory, 2 * PAGE, PROT_READ, ANONYMOUS | MAP_FIXED, -1, 0) == memory);
    CHECK(memory[0] == 0 && memory[PAGE] == 0);
}

static void file_mapping_grows_and_moves(void) {
    char *memory = mmap(NULL, PAGE, WRITABLE, MAP_PRIVATE, open_letters(4), PAGE), *target = map_pages(3);
    memory[0] = target[1] = 'x';
    memory = mremap(memory, PAGE, 2 * PAGE, MREMAP_MAYMOVE);
    CHECK(memory[0] == 'x' && memory[PAGE] == 'c');
    CHECK(mremap(memory, 2 * PAGE, 3 * PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, target) == target);
    CHECK(!is_mapped(memory) && target[0] == 'x' && target[1] == 0 && target[2 * PAGE] == 'd');
    CHECK(madvise(target, PAGE, MADV_DONTNEED) == 0 && target[0] == 'b');
}

static void anonymous_memory_moves(void) {
    char *memory = map_pages(1);
    *memory = 7;
    char *moved = mremap(memory, PAGE, PAGE, MREMAP_MAYMOVE | MREMAP_DONTUNMAP, NULL);
    CHECK(moved != MAP_FAILED && *moved == 7 && *memory == 0);
    char *shared = mmap(NULL, PAGE, WRITABLE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    char *alias = mremap(shared, 0, PAGE, MREMAP_MAYMOVE);
    CHECK(alias != MAP_FAILED && alias != shared && is_mapped(shared) && is_mapped(alias));
}

static void reservations_and_hints(void) {
    size_t huge = (size_t)1 << 40;
    char *reserved = mmap(NULL, huge, PROT_NONE, ANONYMOUS | MAP_NORESERVE, -1, 0);
    CHECK(reserved != MAP_FAILED && munmap(reserved, huge) == 0);
    char *memory = map_pages(8);
    memory[5 * PAGE] = 1;
    CHECK(munmap(memory, 8 * PAGE) == 0);
    CHECK(mmap(memory + 5 * PAGE, PAGE, WRITABLE, ANONYMOUS, -1, 0) == memory + 5 * PAGE);
    CHECK(memory[5 * PAGE] == 0);
}

static void break_is_a_mapping(void) {
    char *start = sbrk(0), *page = start + -(size_t)start % PAGE;
    CHECK(brk(page + 2 * PAGE) == 0 && is_mapped(page + PAGE));
    page[PAGE] = 1;
    CHECK(brk(page + PAGE) == 0 && !is_mapped(page + PAGE));
    CHECK(brk(page + 2 * PAGE) == 0 && page[PAGE] == 0 && brk(start) == 0);
}

static void invalid_arguments(void) {
    char *memory = map_pages(3);
    int write_only = open("/dev/null", O_WRONLY), file = open_letters(1);
    FAILS(mmap(NULL, 0, PROT_READ, ANONYMOUS, -1, 0), EINVAL);
    FAILS(mmap(NULL, PAGE, PROT_READ, MAP_ANONYMOUS, -1, 0), EINVAL);
    FAILS(mmap(NULL, -1, PROT_READ, ANONYMOUS, -1, 0), ENOMEM);
    FAILS(mmap(NULL, PAGE, PROT_READ, MAP_PRIVATE, -1, 0), EBADF);
    FAILS(mmap(NULL, PAGE, PROT_READ, MAP_PRIVATE, write_only, 0), EACCES);
    FAILS(syscall(SYS_mmap, NULL, PAGE, PROT_READ, MAP_PRIVATE, file, 1L), EINVAL);
    FAILS(mmap(memory, PAGE, PROT_READ, ANONYMOUS | MAP_FIXED_NOREPLACE, -1, 0), EEXIST);
    FAILS(munmap(memory + 1, PAGE), EINVAL);
    FAILS(munmap(memory, 0), EINVAL);
    FAILS(munmap((void *)-PAGE, PAGE), EINVAL);
    FAILS(mprotect(memory, PAGE, 0x100), EINVAL);
    FAILS(madvise(memory, 0, 1234), EINVAL);
    FAILS(msync(memory, PAGE, MS_SYNC | MS_ASYNC), EINVAL);
    FAILS(mremap(memory, PAGE, 0, 0), EINVAL);
    FAILS(mremap(memory, PAGE, 2 * PAGE, 0), ENOMEM);
    FAILS(mremap(memory, PAGE, PAGE, MREMAP_FIXED, memory + PAGE), EINVAL);
    FAILS(mremap(memory, 2 * PAGE, 2 * PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, memory + PAGE), EINVAL);

    memory[2 * PAGE] = 1;
    CHECK(munmap(memory + PAGE, PAGE) == 0);
    FAILS(mremap(memory + PAGE, PAGE, 2 * PAGE, MREMAP_MAYMOVE), EFAULT);
    FAILS(mprotect(memory, 3 * PAGE, PROT_READ), ENOMEM);
    FAILS(madvise(memory, 3 * PAGE, MADV_DONTNEED), ENOMEM);
    CHECK(memory[2 * PAGE]++ == 0);
}

/* The cluster must have less than 1 GiB. */
static void sparse_memory_stays_sparse_when_it_moves(void) {
    const size_t bytes = 1024 * MIB;
    char *memory = map_pages(bytes / PAGE), *target = map_pages(bytes / PAGE);
    memory[bytes / 2] = 1;
    CHECK(mremap(memory, bytes, bytes, MREMAP_MAYMOVE | MREMAP_FIXED, target) == target);
    CHECK(target[0] == 0 && target[bytes / 2] == 1 && munmap(target, bytes) == 0);
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(advice_for_fork), SCENARIO(discarding_restores_the_file),
        SCENARIO(file_mapping_grows_and_moves), SCENARIO(anonymous_memory_moves),
        SCENARIO(reservations_and_hints), SCENARIO(break_is_a_mapping), SCENARIO(invalid_arguments),
        SCENARIO(sparse_memory_stays_sparse_when_it_moves),
    };
#ifdef _OPENMP
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_remote_thread);
#elif defined(AWAY)
    return run_scenarios(argv, scenarios, COUNT(scenarios), after_departure);
#else
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread);
#endif
}

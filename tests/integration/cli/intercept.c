/* Scenarios for the runtime of scifs exec that a delegate cannot express. Each exits with 0 if all is well.
 * Usage: intercept SCENARIO FILE OTHER, where OTHER is the same file on another node. */
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <sys/xattr.h>
#include <time.h>
#include <unistd.h>

#define PAGE 4096

static char **arguments;

static char *map(void *address, int protection, int file) {
    char *at = mmap(address, PAGE, protection, MAP_SHARED, file, 0);
    assert(at != MAP_FAILED);
    return at;
}

static char read_elsewhere(void) {
    char byte;
    int file = open(arguments[3], O_RDONLY);
    assert(pread(file, &byte, 1, 0) == 1);
    close(file);
    return byte;
}

/* A mapping at the file's own address keeps the flock, and munmap releases both it and the lazy stores. */
static void own_address(void) {
    char text[32] = "";
    assert(getxattr(arguments[2], "user.scifs.address", text, sizeof text - 1) > 0);
    char *address = (char *)strtoull(text, NULL, 0);
    for (char round = 1; round < 10; round++) {
        int file = open(arguments[2], O_RDWR), rival = open(arguments[3], O_RDONLY);
        assert(flock(file, LOCK_EX) == 0);
        assert(map(address, PROT_READ | PROT_WRITE, file) == address);
        close(file);
        read_elsewhere();
        *address = round;
        assert(flock(rival, LOCK_EX | LOCK_NB) < 0);
        assert(munmap(address, PAGE) == 0);
        assert(read_elsewhere() == round);
        assert(flock(rival, LOCK_EX) == 0);
        close(rival);
    }
}

static void not_dumpable(void) {
    char *at = map(NULL, PROT_READ | PROT_WRITE, open(arguments[2], O_RDWR));
    assert(prctl(PR_SET_DUMPABLE, 0) == 0);
    for (char round = 11; round < 20; round++) {
        *at = round;
        assert(msync(at, PAGE, MS_SYNC) == 0);
        assert(read_elsewhere() == round);
    }
    assert(madvise(at, PAGE, MADV_REMOVE) < 0 && errno == EOPNOTSUPP);
}

static void *execute_soon(void *unused) {
    usleep(20000 + (unsigned)getpid() % 50 * 300);
    execl(arguments[0], arguments[0], "map-once", arguments[2], NULL);
    abort();
    return unused;
}

static void exec_while_mapping(void) {
    int file = open(arguments[2], O_RDWR | O_CLOEXEC);
    pthread_t thread;
    pthread_create(&thread, NULL, execute_soon, NULL);
    for (;;) munmap(map(NULL, PROT_READ, file), PAGE);
}

/* Maps the file, and checks which path the mapping has. */
static void check_path(int is_fast) {
    char *at = map(NULL, PROT_READ | PROT_WRITE, open(arguments[2], O_RDWR));
    char line[512], start[32];
    snprintf(start, sizeof start, "%lx-", (unsigned long)at);
    FILE *maps = fopen("/proc/self/maps", "r");
    do assert(fgets(line, sizeof line, maps)); while (strncmp(line, start, strlen(start)));
    assert(!!strstr(line, "/memfd:scifs-") == is_fast);
    fclose(maps);
}

static void expect_status(pid_t child, int expected) {
    int status;
    assert(child > 0 && waitpid(child, &status, 0) == child && (status & ~WCOREFLAG) == expected);
}

static void own_executable(void) {
    char path[PATH_MAX] = "", name[16];
    assert(readlink("/proc/self/exe", path, sizeof path - 1) > 0 && !strcmp(path, realpath(arguments[0], NULL)));
    assert(prctl(PR_GET_NAME, name) == 0 && !strcmp(name, basename(path)));
    char *again[] = {arguments[0], "fast", arguments[2], NULL};
    for (int way = 0; way < 3; way++) {
        pid_t child = fork();
        if (child == 0) {
            assert(close_range(3, ~0U, 0) == 0);
            if (way == 0) execv("/proc/self/exe", again);
            if (way == 1) fexecve(open("/proc/self/exe", O_RDONLY | O_CLOEXEC), again, environ);
            if (way == 2) execveat(open(dirname(path), O_PATH | O_CLOEXEC), name, again, environ, 0);
            abort();
        }
        expect_status(child, 0);
    }
    assert(execv("/nowhere", again) < 0 && errno == ENOENT);
    assert(syscall(SYS_execve, path, 8, environ) < 0 && errno == EFAULT);
}

static int descend(long pages) {
    volatile char page[PAGE] = {1};
    return pages == 0 ? 0 : descend(pages - 1) + page[0];
}

static void stack_and_heap(void) {
    struct rlimit limit = {32 << 20, 32 << 20};
    assert(setrlimit(RLIMIT_STACK, &limit) == 0 && descend(6000) == 6000);
    pid_t child = fork();
    if (child == 0) _exit(prctl(PR_SET_DUMPABLE, 0) + descend(9000));
    expect_status(child, SIGSEGV);

    char *heap = sbrk(1 << 20);
    heap[(1 << 20) - 1] = 1;
    assert(brk(heap) == 0 && sbrk(1 << 20) == heap && heap[(1 << 20) - 1] == 0);
}

static volatile sig_atomic_t handled;

static void count_signal(int number) { handled += number == SIGALRM; }

static void signals(void) {
    struct sigaction action = {.sa_handler = count_signal};
    struct itimerval often = {{0, 200}, {0, 200}};
    int ends[2];
    char byte;
    assert(pipe(ends) == 0 && sigaction(SIGALRM, &action, NULL) == 0 && setitimer(ITIMER_REAL, &often, NULL) == 0);
    assert(read(ends[0], &byte, 1) < 0 && errno == EINTR);

    /* Signals reach code at any address, including that of the vDSO, and do not disturb mmap. */
    const unsigned char spin[] = {0x39, 0x37, 0x7c, 0xfc, 0xc3}; /* while (*rdi < esi); return */
    void *code = mmap(NULL, PAGE, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    ((void (*)(volatile sig_atomic_t *, int))memcpy(code, spin, sizeof spin))(&handled, handled + 100);
    struct timespec now;
    for (int goal = handled + 500; handled < goal;) clock_gettime(CLOCK_MONOTONIC, &now);
    for (int round = 0; round < 50; round++) check_path(1);
}

static void *lock_and_exit(void *mutex) { return (void *)(long)pthread_mutex_lock(mutex); }

static void robust_mutex(void) {
    pthread_mutexattr_t attributes;
    pthread_mutex_t mutex;
    pthread_t thread;
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
    pthread_mutex_init(&mutex, &attributes);
    assert(pthread_create(&thread, NULL, lock_and_exit, &mutex) == 0 && pthread_join(thread, NULL) == 0);
    assert(pthread_mutex_trylock(&mutex) == EOWNERDEAD);
}

static void sandbox(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_chdir, 0, 1),
        BPF_STMT(BPF_RET, SECCOMP_RET_ERRNO | EXDEV),
        BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    assert(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 && prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter) == 0);
    assert(chdir("/") < 0 && errno == EXDEV);
    check_path(1);
}

static void without_proc(void) {
    assert(mount("none", "/proc", "tmpfs", 0, NULL) == 0);
    execl(arguments[0], arguments[0], "map-once", arguments[2], NULL);
    abort();
}

static void small_stack(void) {
    struct rlimit limit = {200 << 10, 200 << 10};
    assert(setrlimit(RLIMIT_STACK, &limit) == 0);
    execl(arguments[0], arguments[0], "slow", arguments[2], NULL);
    abort();
}

/* Go starts a program for a debugger in this way. The first stop must be that of execve. */
static void traced_child(void) {
    pid_t child = vfork();
    if (child == 0) {
        ptrace(PTRACE_TRACEME, 0, NULL, NULL);
        execl(arguments[0], arguments[0], "slow", arguments[2], NULL);
        _exit(1);
    }
    int status;
    assert(waitpid(child, &status, 0) == child && WIFSTOPPED(status) && WSTOPSIG(status) == SIGTRAP);
    assert(ptrace(PTRACE_DETACH, child, NULL, NULL) == 0);
    expect_status(child, 0);
}

/* The child has the program's signal handlers, although the runtime has left it. */
static void new_namespace(void) {
    signal(SIGALRM, count_signal);
    pid_t child = (pid_t)syscall(SYS_clone, CLONE_NEWPID | SIGCHLD, 0, 0, 0, 0);
    if (child == 0) {
        assert(getpid() == 1 && kill(1, SIGALRM) == 0 && handled == 1);
        check_path(0);
        _exit(0);
    }
    expect_status(child, 0);
}

int main(int count, char **words) {
    assert(count >= 3);
    arguments = words;
    if (!strcmp(words[1], "own-address")) own_address();
    else if (!strcmp(words[1], "not-dumpable")) not_dumpable();
    else if (!strcmp(words[1], "exec-while-mapping")) exec_while_mapping();
    else if (!strcmp(words[1], "own-executable")) own_executable();
    else if (!strcmp(words[1], "stack-and-heap")) stack_and_heap();
    else if (!strcmp(words[1], "signals")) signals();
    else if (!strcmp(words[1], "robust-mutex")) robust_mutex();
    else if (!strcmp(words[1], "sandbox")) sandbox();
    else if (!strcmp(words[1], "without-proc")) without_proc();
    else if (!strcmp(words[1], "new-namespace")) new_namespace();
    else if (!strcmp(words[1], "small-stack")) small_stack();
    else if (!strcmp(words[1], "traced-child")) traced_child();
    else if (!strcmp(words[1], "fast")) check_path(1);
    else if (!strcmp(words[1], "slow")) check_path(0);
    else if (!strcmp(words[1], "map-once")) map(NULL, PROT_READ, open(words[2], O_RDWR));
    else if (!strcmp(words[1], "wait-for-all")) assert(wait(NULL) < 0 && errno == ECHILD);
    else if (!strcmp(words[1], "lease")) {
        int file = open(words[2], O_RDONLY);
        assert(fcntl(file, F_SETLEASE, F_RDLCK) == 0);
        map(NULL, PROT_READ, file);
    } else abort();
    return 0;
}

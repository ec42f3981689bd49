/* Checks that the ranks behave as one process. Each scenario runs on the main thread, and then on a remote
 * one. Without OpenMP, it runs in a process that is away. The output must be that of a native run. */
#include "scenario.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <locale.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <time.h>

static char *map_pages(size_t pages) {
    char *memory = mmap(NULL, pages * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(memory != MAP_FAILED);
    return memory;
}

/* The second call continues with the state that the first has left in libc. */
static void hidden_state(void) {
    static char words[] = "one two";
    bool is_first = getenv("VISITED") == NULL;
    printf("%d %s %zu\n", rand(), strtok(is_first ? words : NULL, " "), MB_CUR_MAX);
    CHECK(setenv("VISITED", "yes", 1) == 0 && setlocale(LC_ALL, "C.UTF-8"));
    /* The first conversion makes glibc map a file, which must not send the thread to rank 0. */
    if (!is_first) CHECK(mbstowcs(NULL, "\xc3\xa4", 0) == 1 && (is_native() || is_remote()));
}

/* The kernel gets buffers that are untouched or on another node. It cannot fault those in for an ordinary
 * user. */
static void files(void) {
    char *written = malloc(MIB), *found = map_pages(MIB / PAGE);
    for (int i = 0; i < MIB; i++) written[i] = i % 251;
    int file = open("data", O_RDWR | O_CREAT | O_TRUNC, 0600);
    CHECK(write(file, written, MIB) == MIB);
    struct iovec parts[] = {{found, 5000}, {found + 5000, MIB - 5000}};
    CHECK(preadv(file, parts, 2, 0) == MIB && memcmp(written, found, MIB) == 0);
    struct stat *status = (struct stat *)map_pages(1);
    CHECK(stat("data", status) == 0 && status->st_size == MIB);
    CHECK(syscall(SYS_write, file, 8L, 1L) == -1 && errno == EFAULT);
    CHECK(close(file) == 0 && unlink("data") == 0);
    CHECK(open("data", O_RDONLY) == -1 && errno == ENOENT);
    free(written);
}

static void streams(void) {
    static FILE *stream;
    if (!stream) stream = tmpfile();
    fprintf(stream, "line at %ld\n", ftell(stream));
    rewind(stream);
    for (char line[32]; fgets(line, sizeof line, stream);) fputs(line, stdout);
}

static void allocation(void) {
    static char *block;
    free(block);
    block = calloc(1, 100);
    CHECK(block[99] == 0);
    block[99] = 7;
    block = realloc(block, MIB);
    CHECK(block[99] == 7);
    void *aligned;
    CHECK(posix_memalign(&aligned, MIB, 10) == 0 && (size_t)aligned % MIB == 0);
    free(aligned);
}

static void anonymous_mappings(void) {
    char *memory = map_pages(2);
    memory[0] = memory[PAGE] = 7;
    memory = mremap(memory, 2 * PAGE, MIB, MREMAP_MAYMOVE);
    CHECK(memory != MAP_FAILED && memory[PAGE] == 7 && memory[MIB - 1] == 0);
    CHECK(madvise(memory, PAGE, MADV_DONTNEED) == 0 && memory[0] == 0 && memory[PAGE] == 7);
    CHECK(mmap(memory, MIB, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == memory);
    CHECK(memory[PAGE] == 0 && munmap(memory, MIB) == 0);
}

static void private_file_mappings(void) {
    int file = fileno(tmpfile());
    CHECK(pwrite(file, "text", 4, PAGE) == 4);
    char *memory = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE, file, PAGE);
    CHECK(memory != MAP_FAILED && strcmp(memory, "text") == 0);
    memory[0] = 'n';
    char first;
    CHECK(pread(file, &first, 1, PAGE) == 1 && first == 't');
}

static sigjmp_buf recovery;
static char signal_stack[16 * PAGE];
static void *volatile fault_address;

static void recover(int, siginfo_t *information, void *) {
    char local;
    CHECK((size_t)&local - (size_t)signal_stack < sizeof signal_stack);
    fault_address = information->si_addr;
    siglongjmp(recovery, 1);
}

static void protection_faults(void) {
    struct sigaction action = {.sa_sigaction = recover, .sa_flags = SA_SIGINFO | SA_ONSTACK | SA_RESETHAND};
    CHECK(sigaltstack(&(stack_t){.ss_sp = signal_stack, .ss_size = sizeof signal_stack}, NULL) == 0);
    CHECK(sigaction(SIGSEGV, &action, NULL) == 0);
    char *volatile memory = map_pages(1);
    memory[0] = 1;
    CHECK(mprotect(memory, PAGE, PROT_READ) == 0);
    if (sigsetjmp(recovery, true) == 0) memory[0] = 2;
    CHECK(fault_address == memory && memory[0] == 1);
    CHECK(mprotect(memory, PAGE, PROT_READ | PROT_WRITE) == 0);
    memory[0] = 3;
    CHECK(sigaltstack(&(stack_t){.ss_flags = SS_DISABLE}, NULL) == 0);
}

static volatile sig_atomic_t last_signal;

static void note_signal(int number) { last_signal = number; }

static void signals(void) {
    signal(SIGUSR1, note_signal);
    signal(SIGALRM, note_signal);
    sigset_t blocked;
    sigemptyset(&blocked);
    sigaddset(&blocked, SIGUSR1);
    pthread_sigmask(SIG_BLOCK, &blocked, NULL);
    CHECK(raise(SIGUSR1) == 0 && last_signal != SIGUSR1);
    pthread_sigmask(SIG_UNBLOCK, &blocked, NULL);
    CHECK(last_signal == SIGUSR1);
    ualarm(1000, 0);
    while (last_signal != SIGALRM) usleep(1000);
}

static void signals_do_not_shorten_file_transfers(void) {
    enum { BYTES = 10 * MIB };
    char *buffer = calloc(1, BYTES);
    int file = memfd_create("data", 0);
    signal(SIGUSR2, note_signal);
    struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGUSR2};
    event._sigev_un._tid = gettid();
    timer_t timer;
    CHECK(timer_create(CLOCK_MONOTONIC, &event, &timer) == 0);
    timer_settime(timer, 0, &(struct itimerspec){.it_value.tv_nsec = 3000000}, NULL);
    CHECK(write(file, buffer, BYTES) == BYTES);
    timer_settime(timer, 0, &(struct itimerspec){.it_value.tv_nsec = 3000000}, NULL);
    CHECK(pread(file, buffer, BYTES, 0) == BYTES);
    timer_delete(timer);
    close(file);
    free(buffer);
}

/* The kernel of rank 0 knows nothing of the time that a thread has spent elsewhere. */
static void cpu_time(void) {
    const clockid_t clocks[] = {CLOCK_THREAD_CPUTIME_ID, CLOCK_PROCESS_CPUTIME_ID};
    for (size_t i = 0; i < COUNT(clocks); i++) {
        struct timespec start, end;
        clock_gettime(clocks[i], &start);
        for (volatile int step = 0; step < 100000000; step++) {}
        usleep(50000);
        clock_gettime(clocks[i], &end);
        /* No processor takes ten dependent steps in a nanosecond. */
        CHECK((end.tv_sec - start.tv_sec) * 1000000000 + end.tv_nsec - start.tv_nsec > 10000000);
    }
}

#ifdef _OPENMP
#define LIBRARY "/libgomp.so"
#else
#define LIBRARY "/libc.so"
#endif

static void own_files_in_proc(void) {
    static char text[64 << 10];
    CHECK(realpath("/proc/self/exe", text) && strcmp(strrchr(text, '/'), "/process") == 0);
    FILE *maps = fopen("/proc/self/maps", "r");
    CHECK(fread(text, 1, sizeof text - 1, maps) > 0 && strstr(text, LIBRARY));
    CHECK(write(fileno(maps), "", 1) == -1 && errno == EBADF);
    fclose(maps);
    /* The vDSO of rank 0 must stay hidden, because other ranks lack it. */
    enum { GET_AUXV = 0x41555856 };
    unsigned long entries[128] = {0};
    if (prctl(GET_AUXV, entries, sizeof entries, 0, 0) < 0) {
        int file = open("/proc/self/auxv", O_RDONLY);
        CHECK(read(file, entries, sizeof entries) > 0 && close(file) == 0);
    }
    for (unsigned long *entry = entries; *entry; entry += 2) {
        if (*entry == AT_SYSINFO_EHDR) CHECK(entry[1] == getauxval(AT_SYSINFO_EHDR));
    }
}

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;

static void *set_flag(void *flag) {
    pthread_mutex_lock(&mutex);
    *(bool *)flag = true;
    pthread_cond_signal(&changed);
    pthread_mutex_unlock(&mutex);
    return flag;
}

static void pthreads(void) {
    bool flag = false;
    pthread_t thread;
    pthread_mutex_lock(&mutex);
    CHECK(pthread_create(&thread, NULL, set_flag, &flag) == 0);
    while (!flag) pthread_cond_wait(&changed, &mutex);
    pthread_mutex_unlock(&mutex);
    void *result;
    CHECK(pthread_join(thread, &result) == 0 && result == &flag);
}

static void loaded_libraries(void) {
    void *library = dlopen("libm.so.6", RTLD_NOW);
    CHECK(library);
    double (*power)(double, double) = dlsym(library, "pow");
    CHECK(power(2, 10) == 1024 && dlclose(library) == 0);
}

static void commands(void) {
    CHECK(system("exit 3") == W_EXITCODE(3, 0));
    FILE *output = popen("echo $PPID", "r");
    int parent;
    CHECK(output && fscanf(output, "%d", &parent) == 1 && parent == getpid() && pclose(output) == 0);
}

static void fork_copies_memory(void) {
    static volatile int global;
    volatile int local, *heap = malloc(sizeof *heap);
    int ends[2], status;
    CHECK(pipe(ends) == 0);
    global = local = *heap = 1;
    pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
        CHECK(read(ends[0], &status, 1) == 1 && global == 1 && local == 1 && *heap == 1);
        global = local = *heap = 3;
        _exit(0);
    }
    global = local = *heap = 2;
    CHECK(write(ends[1], "", 1) == 1 && waitpid(child, &status, 0) == child && status == 0);
    CHECK(global == 2 && local == 2 && *heap == 2);
}

static void *await_cpu_timer(void *) {
    last_signal = 0;
    CHECK(setitimer(ITIMER_VIRTUAL, &(struct itimerval){.it_value.tv_usec = 50000}, NULL) == 0);
    while (last_signal != SIGVTALRM) {}
    return NULL;
}

/* The timer keeps its thread on rank 0 for good, so the scenario has a thread of its own. */
static void cpu_timers_expire(void) {
    signal(SIGVTALRM, note_signal);
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, await_cpu_timer, NULL) == 0 && pthread_join(thread, NULL) == 0);
}

static void unwritable_signal_frame(void) {
    char *stack = map_pages(16);
    CHECK(mprotect(stack, 16 * PAGE, PROT_READ) == 0);
    CHECK(sigaltstack(&(stack_t){.ss_sp = stack, .ss_size = 16 * PAGE}, NULL) == 0);
    struct sigaction action = {.sa_handler = note_signal, .sa_flags = SA_ONSTACK};
    CHECK(sigaction(SIGUSR1, &action, NULL) == 0);
    signal(SIGSEGV, note_signal);
    last_signal = 0;
    CHECK(raise(SIGUSR1) == 0 && last_signal == SIGSEGV);
    signal(SIGSEGV, SIG_DFL);
    CHECK(sigaltstack(&(stack_t){.ss_flags = SS_DISABLE}, NULL) == 0);
}

static stack_t stack_in_handler;

static void note_stack(int) { sigaltstack(NULL, &stack_in_handler); }

static void signal_stack_disarms_itself(void) {
    enum { AUTODISARM = (int)(1u << 31) };
    stack_t stack = {.ss_sp = map_pages(16), .ss_size = 16 * PAGE, .ss_flags = AUTODISARM}, after;
    CHECK(sigaltstack(&stack, NULL) == 0);
    CHECK(sigaction(SIGUSR1, &(struct sigaction){.sa_handler = note_stack, .sa_flags = SA_ONSTACK}, NULL) == 0);
    CHECK(raise(SIGUSR1) == 0 && stack_in_handler.ss_flags == SS_DISABLE);
    CHECK(sigaltstack(&(stack_t){.ss_flags = SS_DISABLE}, &after) == 0);
    CHECK(after.ss_sp == stack.ss_sp && after.ss_flags == AUTODISARM);
}

static char *stack_floor;

/* This leaves room for its own calls, but not for another frame. */
static void signal_again_near_the_floor(int) {
    char *volatile filler = alloca((char *)__builtin_frame_address(0) - stack_floor - 512);
    (void)filler;
    syscall(SYS_tkill, gettid(), SIGUSR2);
}

static void signal_frame_stays_within_its_stack(void) {
    pid_t child = fork();
    if (child == 0) {
        setrlimit(RLIMIT_CORE, &(struct rlimit){0});
        stack_floor = map_pages(32) + 16 * PAGE;
        sigaltstack(&(stack_t){.ss_sp = stack_floor, .ss_size = 16 * PAGE}, NULL);
        struct sigaction action = {.sa_handler = signal_again_near_the_floor, .sa_flags = SA_ONSTACK};
        sigaction(SIGUSR1, &action, NULL);
        signal(SIGUSR2, note_signal);
        signal(SIGSEGV, SIG_DFL);
        syscall(SYS_tkill, gettid(), SIGUSR1);
        _exit(0);
    }
    CHECK(WTERMSIG(wait_for_child(child)) == SIGSEGV);
}

/* SciFS warns of mlock. */
static void warnings_stay_out_of_data(void) {
    int file = fileno(tmpfile());
    pid_t child = fork();
    if (child == 0) {
        dup2(file, STDERR_FILENO);
        mlock(&file, sizeof file);
        _exit(0);
    }
    CHECK(wait_for_child(child) == 0 && lseek(file, 0, SEEK_END) == 0);
}

static void thread_pointer_changes_without_a_call(void) {
    long result = SYS_getpid, own, found = 12345;
    __asm__ volatile("rdfsbase %1; wrfsbase %2; syscall; rdfsbase %2; wrfsbase %1"
                     : "+a"(result), "=&r"(own), "+r"(found)
                     :
                     : "rcx", "r11");
    CHECK(found == 12345);
}

static void coarse_clocks_never_run_backwards(void) {
    const clockid_t clocks[] = {CLOCK_REALTIME_COARSE, CLOCK_MONOTONIC_COARSE};
    for (size_t i = 0; i < 10 * COUNT(clocks); i++) {
        struct timespec start, end;
        CHECK(clock_gettime(clocks[i % COUNT(clocks)], &start) == 0);
        CHECK(syscall(SYS_clock_gettime, clocks[i % COUNT(clocks)], &end) == 0);
        CHECK((end.tv_sec - start.tv_sec) * 1000000000 + end.tv_nsec - start.tv_nsec >= 0);
    }
}

#ifdef _OPENMP
static void on_both_threads(void (*function)(void)) {
    function();
    on_remote_thread(function);
}
#endif

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(hidden_state), SCENARIO(files), SCENARIO(streams), SCENARIO(allocation),
        SCENARIO(anonymous_mappings), SCENARIO(private_file_mappings), SCENARIO(protection_faults),
        SCENARIO(signals), SCENARIO(pthreads), SCENARIO(loaded_libraries), SCENARIO(commands),
        SCENARIO(fork_copies_memory), SCENARIO(signals_do_not_shorten_file_transfers), SCENARIO(cpu_time),
        SCENARIO(own_files_in_proc), SCENARIO(cpu_timers_expire), SCENARIO(unwritable_signal_frame),
        SCENARIO(coarse_clocks_never_run_backwards), SCENARIO(signal_stack_disarms_itself),
        SCENARIO(signal_frame_stays_within_its_stack), SCENARIO(warnings_stay_out_of_data),
        SCENARIO(thread_pointer_changes_without_a_call),
    };
#ifdef _OPENMP
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_both_threads);
#else
    return run_scenarios(argv, scenarios, COUNT(scenarios), in_remote_child);
#endif
}

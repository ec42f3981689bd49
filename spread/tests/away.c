/* Where whole processes run, and what they use there. The scenarios need `--distribute remote` unless they
 * say otherwise, so name those that should run. Both ranks must be in one PID namespace. */
#include "scenario.h"

#include <signal.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/times.h>
#include <time.h>

enum { MILLISECOND = 1000000, SECOND = 1000 * MILLISECOND };

/* Children send the PIDs of their workers through this pipe. */
static int reports[2];

static void report_worker(void) {
    long worker = local_pid();
    CHECK((is_native() || is_remote()) && write(reports[1], &worker, sizeof worker) == sizeof worker);
}

static long receive_worker(void) {
    long worker;
    CHECK(read(reports[0], &worker, sizeof worker) == sizeof worker);
    return worker;
}

static void child_is_born_away_in_a_worker_of_its_own(void) {
    await_departure();
    CHECK(wait_for_child(start_child(report_worker)) == 0);
    CHECK(receive_worker() != local_pid() && (is_native() || is_remote()));
}

static long nanos(struct timespec time) { return time.tv_sec * SECOND + time.tv_nsec; }

static long local_cpu_time(void) {
    struct timespec time = {};
    CHECK(call_locally(SYS_clock_gettime, CLOCK_PROCESS_CPUTIME_ID, (long)&time) == 0);
    return nanos(time);
}

/* The clocks that count in ticks may show less than was used. */
enum { USED_TIME = 300 * MILLISECOND, SHOWN_TIME = 250 * MILLISECOND };

static long cpu_time_in(const struct rusage *usage) {
    struct timeval sum;
    timeradd(&usage->ru_utime, &usage->ru_stime, &sum);
    return sum.tv_sec * SECOND + sum.tv_usec * 1000;
}

static long nanos_of_ticks(clock_t ticks) { return ticks * (SECOND / sysconf(_SC_CLK_TCK)); }

/* The loop makes no system call on rank 0, so the kernel there sees none of this time. */
static void use_time_elsewhere(void) {
    struct timespec time;
    struct rusage usage;
    struct tms ticks;
    await_departure();
    for (long end = local_cpu_time() + USED_TIME; local_cpu_time() < end;) compute_briefly();
    CHECK(clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &time) == 0 && nanos(time) >= SHOWN_TIME);
    CHECK(getrusage(RUSAGE_SELF, &usage) == 0 && cpu_time_in(&usage) >= SHOWN_TIME);
    CHECK(times(&ticks) != -1 && nanos_of_ticks(ticks.tms_utime + ticks.tms_stime) >= SHOWN_TIME);
}

static void use_time_in_a_child(void) { CHECK(wait_for_child(start_child(use_time_elsewhere)) == 0); }

static void use_time_before_exec(void) {
    use_time_elsewhere();
    CHECK(execlp("true", "true", NULL) == 0);
}

static void cpu_time_of_other_ranks_reaches_the_parent(void) {
    int status;
    siginfo_t information;
    struct rusage usage;
    struct tms ticks;
    pid_t child = start_child(use_time_in_a_child);
    CHECK(wait4(child, &status, 0, &usage) == child && status == 0 && cpu_time_in(&usage) >= SHOWN_TIME);
    child = start_child(use_time_before_exec);
    CHECK(syscall(SYS_waitid, P_PID, child, &information, WEXITED, &usage) == 0);
    CHECK(information.si_status == 0 && cpu_time_in(&usage) >= SHOWN_TIME);
    CHECK(getrusage(RUSAGE_CHILDREN, &usage) == 0 && cpu_time_in(&usage) >= 2 * SHOWN_TIME);
    CHECK(times(&ticks) != -1 && nanos_of_ticks(ticks.tms_cutime + ticks.tms_cstime) >= 2 * SHOWN_TIME);
}

/* Returns the user time of a process in ticks, or -1 if it has ended. */
static long ticks_of(long pid) {
    char line[1024], state = 'Z';
    long ticks = -1;
    sprintf(line, "/proc/%ld/stat", pid);
    FILE *file = fopen(line, "r");
    if (!file) return -1;
    if (fgets(line, sizeof line, file)) {
        CHECK(sscanf(strrchr(line, ')'), ") %c %*s%*s%*s%*s%*s%*s%*s%*s%*s%*s %ld", &state, &ticks) == 2);
    }
    fclose(file);
    return state == 'Z' ? -1 : ticks;
}

static void compute_for_good(void) {
    await_departure();
    report_worker();
    for (;;) compute_briefly();
}

/* Each of the loops ends only if the signal before it has had its effect on the other rank. */
static void worker_stops_continues_and_ends_with_its_process(void) {
    int status;
    pid_t child = start_child(compute_for_good);
    long worker = receive_worker(), ticks;
    CHECK(kill(child, SIGSTOP) == 0 && waitpid(child, &status, WUNTRACED) == child && WIFSTOPPED(status));
    do {
        ticks = ticks_of(worker);
        usleep(300000);
    } while (ticks_of(worker) != ticks);
    CHECK(ticks >= 0 && kill(child, SIGCONT) == 0);
    while (ticks_of(worker) < ticks + 3) usleep(10000);
    CHECK(kill(child, SIGKILL) == 0 && wait_for_child(child) == SIGKILL);
    while (ticks_of(worker) >= 0) usleep(10000);
}

/* The test kills the worker whose PID this prints. */
static void wait_for_a_killed_child(void) {
    pid_t child = start_child(compute_for_good);
    printf("%ld waiting\n", receive_worker());
    fflush(stdout);
    CHECK(wait_for_child(child) == SIGKILL);
}

static long *words;
static size_t word_count;

/* No two pages are equal, so that only inheritance lets processes share them. */
static void fill_words(size_t bytes) {
    words = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(words != MAP_FAILED);
    word_count = bytes / sizeof *words;
    for (size_t i = 0; i < word_count; i += PAGE / sizeof *words) words[i] = i + 1;
}

static void check_words(void) {
    for (size_t i = 0; i < word_count; i += PAGE / sizeof *words) CHECK(words[i] == (long)i + 1);
}

/* The files in /proc describe rank 0. */
static long anonymous_mib_on_rank_0(void) {
    long kibibytes = -1;
    FILE *status = fopen("/proc/self/status", "r");
    for (char line[4096]; fgets(line, sizeof line, status);) sscanf(line, "RssAnon: %ld", &kibibytes);
    CHECK(kibibytes >= 0 && fclose(status) == 0);
    return kibibytes >> 10;
}

enum { LARGE_MIB = 200 };

static void check_that_rank_0_lacks_the_memory(void) {
    check_words();
    CHECK(is_native() || (is_remote() && anonymous_mib_on_rank_0() < LARGE_MIB / 4));
}

static void rank_0_does_not_keep_the_memory(void) {
    await_departure();
    fill_words(LARGE_MIB * MIB);
    check_that_rank_0_lacks_the_memory();
    CHECK(munmap(words, LARGE_MIB * MIB) == 0);
    struct rusage usage;
    CHECK(getrusage(RUSAGE_SELF, &usage) == 0 && usage.ru_maxrss >> 10 >= LARGE_MIB * 9 / 10);
}

/* The instruction needs the shared mapping on rank 0, and the process then leaves again. */
static void rank_0_frees_the_memory_after_a_visit(void) {
    char *shared = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    size_t count = PAGE;
    await_departure();
    fill_words(LARGE_MIB * MIB);
    long *source = words;
    __asm__ volatile("rep movsb" : "+D"(shared), "+S"(source), "+c"(count) : : "memory");
    await_departure();
    check_that_rank_0_lacks_the_memory();
    CHECK(munmap(words, LARGE_MIB * MIB) == 0);
}

enum { READERS = 8, TABLE_BYTES = 256 * MIB };

static void read_table_and_wait(void) {
    await_departure();
    check_words();
    report_worker();
    CHECK(getchar() == EOF);
}

/* Prints the PIDs of the workers, which the test measures before it closes the standard input. */
static void let_children_read_a_table(void) {
    pid_t children[READERS];
    fill_words(TABLE_BYTES);
    for (int i = 0; i < READERS; i++) children[i] = start_child(read_table_and_wait);
    for (int i = 0; i < READERS; i++) printf("%ld ", receive_worker());
    puts("waiting");
    fflush(stdout);
    for (int i = 0; i < READERS; i++) CHECK(wait_for_child(children[i]) == 0);
}

static void table_of_a_parent_on_rank_0(void) {
    stay_on_rank_0();
    let_children_read_a_table();
}

static void table_of_a_parent_that_is_away(void) { after_departure(let_children_read_a_table); }

/* This is for `--threads 1` without `--distribute`, and must be the first scenario of its run. It has no child,
 * because the load that a parent has claimed lasts a little longer than its work. A child that other programs on
 * the machine slow down in that time cannot tell them from its parent, and leaves. */
static void only_computing_process_stays(void) {
    pid_t home = getpid();
    for (long end = local_cpu_time() + USED_TIME; local_cpu_time() < end;) {
        compute_briefly();
        CHECK(local_pid() == home);
    }
}

/* This is for the same options, and never ends unless a process leaves rank 0. */
static void one_of_two_computing_processes_leaves(void) {
    int status;
    pid_t children[] = {start_child(await_departure), start_child(await_departure)};
    pid_t first = wait(&status), other = first == children[0] ? children[1] : children[0];
    CHECK(first > 0 && status == 0 && kill(other, SIGKILL) == 0);
    wait_for_child(other);
}

/* Each hole in inherited memory is a mapping of its own in the worker, and Linux allows 65,530 by default. */
static void discard_every_other_page(void) {
    await_departure();
    for (size_t i = 0; i < word_count; i += 2 * PAGE / sizeof *words) {
        CHECK(madvise(&words[i], PAGE, MADV_DONTNEED) == 0);
    }
    for (size_t i = 0; i < word_count; i += PAGE / sizeof *words) {
        CHECK(words[i] == (i % (2 * PAGE / sizeof *words) == 0 ? 0 : (long)i + 1));
    }
}

static void fill_and_let_a_child_discard(void) {
    stay_on_rank_0();
    fill_words(280 * MIB);
    CHECK(wait_for_child(start_child(discard_every_other_page)) == 0);
}

static void worker_does_not_run_out_of_mappings(void) {
    CHECK(wait_for_child(start_child(fill_and_let_a_child_discard)) == 0);
}

static void prepare_to_outlive_the_job(void) {
    await_departure();
    fill_words(4 * MIB);
    report_worker();
}

static void say_that_it_has_survived(void) {
    check_words();
    CHECK(!is_remote() && puts("survived") >= 0);
}

static void sleep_beyond_the_job(void) {
    prepare_to_outlive_the_job();
    CHECK(getchar() == EOF);
    say_that_it_has_survived();
}

static void compute_beyond_the_job(void) {
    prepare_to_outlive_the_job();
    while (is_remote()) compute_briefly();
    CHECK(getchar() == EOF);
    say_that_it_has_survived();
}

/* The test closes the standard input when the job has ended. */
static void leave_children_behind(void) {
    start_child(sleep_beyond_the_job);
    start_child(compute_beyond_the_job);
    receive_worker();
    receive_worker();
}

int main(int, char **argv) {
    const struct scenario scenarios[] = {
        SCENARIO(child_is_born_away_in_a_worker_of_its_own),
        SCENARIO(cpu_time_of_other_ranks_reaches_the_parent),
        SCENARIO(worker_stops_continues_and_ends_with_its_process),
        SCENARIO(wait_for_a_killed_child),
        SCENARIO(rank_0_does_not_keep_the_memory),
        SCENARIO(rank_0_frees_the_memory_after_a_visit),
        SCENARIO(table_of_a_parent_on_rank_0),
        SCENARIO(table_of_a_parent_that_is_away),
        SCENARIO(worker_does_not_run_out_of_mappings),
        SCENARIO(leave_children_behind),
        SCENARIO(only_computing_process_stays),
        SCENARIO(one_of_two_computing_processes_leaves),
    };
    CHECK(pipe(reports) == 0);
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread);
}

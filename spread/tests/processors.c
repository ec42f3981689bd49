/* Checks that a program sees one processor, and keeps its registers, while it moves between different ones.
 *
 * Without -DUNCHECKED, it must keep moving, as with `--distribute random` or `random-threads`. With that, it has
 * the scenarios that end on rank 0, of which each needs a run of its own that starts elsewhere.
 * HIDES_RDRAND=1 says that only rank 0 has that instruction. */
#include "scenario.h"

#include <cpuid.h>
#include <pthread.h>
#include <signal.h>
#include <sys/mman.h>

enum { MOVES = 4 };

/* The first function is called and has no description in .eh_frame, like those of x264. The second lies among
 * bytes that are no instructions, as the tables of OpenSSL do, on a page of its own. Both return ECX of leaf 1. */
unsigned features_without_description(void);
unsigned features_beside_table(void);
extern const unsigned char table_in_code[];
__asm__(".pushsection .text\n"
        ".macro features\n"
        "push %rbx; mov $1, %eax; cpuid; mov %ecx, %eax; pop %rbx; ret\n"
        ".endm\n"
        "features_without_description: features\n"
        ".balign 4096; .fill 4096, 1, 0x90\n"
        "table_in_code: .byte 0x06, 0x0f, 0xa2, 0x06\n"
        "features_beside_table: features\n"
        ".balign 4096; .fill 4096, 1, 0x90\n"
        ".popsection");

static inline void await_move(void) { compute_until_gone_from(local_pid()); }

#ifndef UNCHECKED

struct answers {
    unsigned registers[6][4];
};

static struct answers ask(void) {
    const unsigned leaves[][2] = {{0, 0}, {1, 0}, {7, 0}, {0xd, 0}, {0xd, 1}, {0x80000001, 0}};
    struct answers answers;
    for (size_t i = 0; i < COUNT(leaves); i++) {
        unsigned *answer = answers.registers[i];
        __cpuid_count(leaves[i][0], leaves[i][1], answer[0], answer[1], answer[2], answer[3]);
    }
    /* This has the number of the core. */
    answers.registers[1][1] = 0;
    return answers;
}

static void cpuid_gives_the_same_answers_everywhere(void) {
    /* The runtime must not need a signal that the program can block. */
    sigset_t all, before;
    sigfillset(&all);
    CHECK(sigprocmask(SIG_SETMASK, &all, &before) == 0);
    const struct answers first = ask();
    CHECK(!getenv("HIDES_RDRAND") || !(first.registers[1][2] & bit_RDRND));
    CHECK(__builtin_cpu_supports("avx2"));
    for (int move = 0; move < MOVES; move++) {
        await_move();
        const struct answers later = ask();
        CHECK(memcmp(&first, &later, sizeof first) == 0);
        CHECK(features_without_description() == first.registers[1][2]);
    }
    CHECK(sigprocmask(SIG_SETMASK, &before, NULL) == 0);
}

static void discarded_code_gives_the_same_answers(void) {
    const unsigned before = features_without_description();
    CHECK(madvise((void *)((size_t)features_without_description / PAGE * PAGE), PAGE, MADV_DONTNEED) == 0);
    for (int move = 0; move < MOVES; move++) {
        CHECK(features_without_description() == before);
        await_move();
    }
}

static void table_in_code_is_unchanged(void) { CHECK(memcmp(table_in_code, "\x06\x0f\xa2\x06", 4) == 0); }

#define ALL_VECTORS                                                                                           \
    "xmm0", "xmm1", "xmm2", "xmm3", "xmm4", "xmm5", "xmm6", "xmm7", "xmm8", "xmm9", "xmm10", "xmm11", "xmm12", \
        "xmm13", "xmm14", "xmm15"
#define EACH_VECTOR(instruction) ".irp n, 0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15\n" instruction "\n.endr\n"

static void vector_registers_keep_their_values(void) {
    unsigned char before[16 * 32], after[sizeof before];
    for (size_t i = 0; i < sizeof before; i++) before[i] = i % 251 + 1;
    for (int move = 0; move < MOVES; move++) {
        /* This calls getpid through the gate, as local_pid does, until the answer changes. */
        __asm__ volatile(EACH_VECTOR("vmovdqu 32 * \\n(%0), %%ymm\\n")
                         "1: mov $10000, %%eax; 2: dec %%eax; jnz 2b\n"
                         "mov $39, %%eax; sub $128, %%rsp; call *%2; add $128, %%rsp; cmp %%rax, %3; je 1b\n"
                         EACH_VECTOR("vmovdqu %%ymm\\n, 32 * \\n(%1)")
                         :
                         : "r"(before), "r"(after), "r"(0x500000000010), "r"(local_pid())
                         : "rax", "rcx", "r11", "cc", "memory", ALL_VECTORS);
        CHECK(memcmp(before, after, sizeof before) == 0);
    }
}

enum { HEADER = 512, HEADER_BYTES = 64 };
static _Alignas(64) unsigned char area[16 << 10];
static const unsigned char SAVED[32] = "its upper half is a component";

/* With SAVES_ALL=1, this includes components that CPUID does not show. Otherwise they are those of glibc. */
static unsigned components(void) { return getenv("SAVES_ALL") ? ~0U : 0xee; }

/* glibc's lazy binding does this, with the size that it has found when the process started. */
static void save(void) {
    enum { UNTOUCHED = 0x5a };
    memset(area, UNTOUCHED, sizeof area);
    memset(area + HEADER, 0, HEADER_BYTES);
    __asm__ volatile("vmovdqu (%1), %%ymm7; xsave (%0)"
                     :
                     : "r"(area), "r"(SAVED), "a"(components()), "d"(0)
                     : "xmm7", "memory");
    for (size_t i = ask().registers[3][1]; i < sizeof area; i++) CHECK(area[i] == UNTOUCHED);
}

static void restore(void) {
    unsigned char header[HEADER_BYTES], restored[sizeof SAVED];
    memcpy(header, area + HEADER, sizeof header);
    __asm__ volatile("vzeroall; xrstor (%0); vmovdqu %%ymm7, (%1)"
                     :
                     : "r"(area), "r"(restored), "a"(components()), "d"(0)
                     : "memory", ALL_VECTORS);
    CHECK(memcmp(SAVED, restored, sizeof SAVED) == 0);
    if (memcmp(header, area + HEADER, sizeof header) != 0) fprintf(stderr, "a component was dropped\n");
}

static void *call_after_departure(void *function) {
    after_departure(function);
    return NULL;
}

static void in_remote_thread(void (*function)(void)) {
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, call_after_departure, function) == 0);
    CHECK(pthread_join(thread, NULL) == 0);
}

/* With `--distribute always`, each half is certain to run on another rank than the other. */
static void saved_registers_fit_and_can_be_restored_elsewhere(void) {
    in_remote_thread(save);
    restore();
    save();
    in_remote_thread(restore);
}

static unsigned long add_with_adx(unsigned long sum, unsigned long term) {
    __asm__ volatile("clc; adcx %1, %0" : "+r"(sum) : "r"(term) : "cc");
    return sum;
}

/* With USES_ADX=1, this acts like a program that has been compiled for rank 0. */
static void instructions_that_cpuid_shows_work_everywhere(void) {
    const bool has_adx = getenv("USES_ADX") || (ask().registers[2][1] & bit_ADX);
    for (int move = 0; has_adx && move < MOVES; move++) {
        await_departure();
        CHECK(add_with_adx(move, 7) == move + 7UL);
    }
}

static const struct scenario scenarios[] = {
    SCENARIO(cpuid_gives_the_same_answers_everywhere),
    SCENARIO(discarded_code_gives_the_same_answers),
    SCENARIO(table_in_code_is_unchanged),
    SCENARIO(vector_registers_keep_their_values),
    SCENARIO(instructions_that_cpuid_shows_work_everywhere),
    SCENARIO(saved_registers_fit_and_can_be_restored_elsewhere),
};

#else

/* push rbx; mov eax, 1; cpuid; mov eax, ecx; pop rbx; ret. It is volatile, so that it becomes no operand. */
static const volatile unsigned char FEATURES[] = {0x53, 0xb8, 1, 0, 0, 0, 0x0f, 0xa2, 0x89, 0xc8, 0x5b, 0xc3};

static void *generate(int protection) {
    unsigned char *code = mmap(NULL, PAGE, protection, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(code != MAP_FAILED);
    for (size_t i = 0; i < sizeof FEATURES; i++) code[i] = FEATURES[i];
    return code;
}

static void stay(void) {
    for (int step = 0; step < 500; step++) {
        compute_briefly();
        CHECK(!is_remote());
    }
}

static void *stay_in_thread(void *) {
    stay();
    return NULL;
}

static void check_that_call_ends_all_moves(unsigned (*features)(void)) {
    await_departure();
    CHECK(!(features_without_description() & bit_RDRND));
    CHECK(features() & bit_RDRND);
    stay();
    CHECK(wait_for_child(start_child(stay)) == 0);
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, stay_in_thread, NULL) == 0 && pthread_join(thread, NULL) == 0);
}

static void writable_code(void) { check_that_call_ends_all_moves(generate(PROT_READ | PROT_WRITE | PROT_EXEC)); }

static void code_that_is_protected_and_moved(void) {
    void *code = generate(PROT_READ | PROT_WRITE);
    CHECK(mprotect(code, PAGE, PROT_READ | PROT_EXEC) == 0);
    void *target = generate(PROT_READ | PROT_WRITE);
    CHECK(mremap(code, PAGE, PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, target) == target);
    check_that_call_ends_all_moves(target);
}

static void code_beside_a_table(void) { check_that_call_ends_all_moves(features_beside_table); }

static void illegal_instruction(void) {
    await_departure();
    __asm__ volatile(".byte 0x06");
}

static const struct scenario scenarios[] = {
    SCENARIO(writable_code),
    SCENARIO(code_that_is_protected_and_moved),
    SCENARIO(code_beside_a_table),
    SCENARIO(illegal_instruction),
};

#endif

int main(int, char **argv) { return run_scenarios(argv, scenarios, COUNT(scenarios), on_main_thread); }

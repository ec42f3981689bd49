// Checks the C++ runtime on a remote thread. The output must be that of a native run.
#include "scenario.h"

#include <atomic>
#include <iostream>
#include <pthread.h>
#include <stdexcept>
#include <vector>

// Its memory is allocated before main, reallocated by a remote thread, and printed after main.
static struct Journal {
    std::vector<std::string> lines{"constructed before main"};
    ~Journal() {
        for (const auto &line : lines) std::cout << line << '\n';
    }
} journal;

static void streams() { std::cout << std::hex << 255 << ' ' << 1.5 << std::endl; }

static void exceptions() {
    try {
        Journal unwound{{"destroyed during unwinding"}};
        unwound.lines.at(1).clear();
        CHECK(false);
    } catch (const std::out_of_range &error) {
        journal.lines.push_back(error.what());
    }
}

static void lazy_initialization() {
    static std::string shared(40, 's');
    thread_local std::string own(40, 't');
    journal.lines.push_back(shared + own);
}

static std::atomic<bool> is_cancellable, is_unwound;

static void keep_reading_the_clock() {
    pthread_setcanceltype(PTHREAD_CANCEL_ASYNCHRONOUS, nullptr);
    is_cancellable = true;
    for (timespec now;;) clock_gettime(CLOCK_MONOTONIC, &now);
}

static void *read_until_cancelled(void *) {
    struct Guard {
        ~Guard() { is_unwound = true; }
    } guard;
    // The compiler must not know that the call cannot throw.
    void (*volatile body)() = keep_reading_the_clock;
    body();
    return nullptr;
}

static void cancellation_unwinds_the_vdso() {
    for (int round = 0; round < 5; round++) {
        is_cancellable = is_unwound = false;
        pthread_t thread;
        CHECK(pthread_create(&thread, nullptr, read_until_cancelled, nullptr) == 0);
        while (!is_cancellable) sched_yield();
        CHECK(pthread_cancel(thread) == 0 && pthread_join(thread, nullptr) == 0 && is_unwound);
    }
}

struct CopiedByTask {
    int value = 1;
    CopiedByTask() = default;
    CopiedByTask(const CopiedByTask &other) {
        int *copy = &value, original = other.value;
#pragma omp task
        *copy = original + 1;
#pragma omp taskwait
    }
};

static void constructor_of_a_task_may_wait_for_tasks() {
    CopiedByTask object;
#pragma omp task firstprivate(object)
    CHECK(object.value == 2);
#pragma omp taskwait
}

int main(int, char **argv) {
    const scenario scenarios[] = {
        SCENARIO(streams), SCENARIO(exceptions), SCENARIO(lazy_initialization),
        SCENARIO(cancellation_unwinds_the_vdso), SCENARIO(constructor_of_a_task_may_wait_for_tasks),
    };
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_remote_thread);
}

// Checks the C++ runtime on a remote thread. The output must be that of a native run.
#include "scenario.h"

#include <iostream>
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

int main(int, char **argv) {
    const scenario scenarios[] = {SCENARIO(streams), SCENARIO(exceptions), SCENARIO(lazy_initialization)};
    return run_scenarios(argv, scenarios, COUNT(scenarios), on_remote_thread);
}

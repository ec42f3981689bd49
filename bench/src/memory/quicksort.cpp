/* Usage: quicksort MIB THREADS. Sorts random keys, and prints a checksum that depends on their order. */
#include <algorithm>
#include <cinttypes>
#include <cstdio>
#include <cstdlib>
#include <memory>
#include <span>
#include <thread>

static void sort(std::span<uint64_t> keys, int threads) {
    if (threads == 1) {
        std::ranges::sort(keys);
        return;
    }
    const size_t half = keys.size() / 2;
    std::ranges::nth_element(keys, keys.begin() + half);
    std::jthread helper(sort, keys.first(half), threads / 2);
    sort(keys.subspan(half), threads - threads / 2);
}

static uint64_t xorshift(uint64_t &state) {
    state ^= state << 13;
    state ^= state >> 7;
    state ^= state << 17;
    return state;
}

int main(int, char **argv) {
    const size_t count = (std::strtoull(argv[1], nullptr, 10) << 20) / sizeof(uint64_t);
    const auto memory = std::make_unique_for_overwrite<uint64_t[]>(count);
    const std::span keys(memory.get(), count);
    uint64_t state = 1;
    for (uint64_t &key : keys) key = xorshift(state);
    sort(keys, std::atoi(argv[2]));
    uint64_t checksum = 0;
    for (uint64_t key : keys) checksum = checksum * 31 + key;
    std::printf("%" PRIx64 "\n", checksum);
}

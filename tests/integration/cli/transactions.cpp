// Shows that restarts and failures run the destructors of a body, and that exceptions abort it.
#include <scifs.hpp>
#include <stdexcept>
#include <thread>

struct Pair {
    int left, right;
};

static int alive;

struct Counted {
    Counted() { alive++; }
    ~Counted() { alive--; }
};

int main(int, char **argv) {
    scifs_heap_t *heap = scifs_heap_open(argv[1], 1 << 20);
    Pair *pair = scifs::create<Pair>(heap);
    int attempts = 0;
    int sum = scifs::atomically(heap, [&](scifs_tx_t *tx) {
        Counted outer;
        int left = scifs::load(tx, pair->left);
        if (++attempts == 1) {
            auto change = [&](scifs_tx_t *other) { scifs::store(other, *pair, Pair{1, 2}); };
            std::thread([&] { scifs::atomically(heap, change); }).join();
        }
        return scifs::atomically(heap, [&](scifs_tx_t *nested) {
            Counted inner;
            return left + scifs::load(nested, pair->right);
        });
    });
    std::printf("sum %d, attempts %d, alive %d\n", sum, attempts, alive);
    try {
        scifs::atomically(heap, [&](scifs_tx_t *tx) {
            scifs::store(tx, pair->left, 7);
            throw std::range_error("thrown");
        });
    } catch (const std::range_error &error) {
        std::printf("%s, left %d\n", error.what(), pair->left);
    }
    try {
        scifs::atomically(heap, [&](scifs_tx_t *tx) {
            Counted counted;
            scifs::load(tx, attempts);
        });
    } catch (const std::system_error &error) {
        std::printf("errno %d, alive %d\n", error.code().value(), alive);
    }
}

// scifs.hpp: C++17 containers in a SciFS heap. See scifs.h for the heap itself.
//
//     using Index = scifs::map<scifs::string, scifs::vector<int>>;
//     scifs_heap_t *heap = scifs_heap_open("/dsm/heap", 1 << 30);
//     Index *index = scifs::find_or_create<Index>(heap, "index", heap);
//     (*index)[scifs::string("key", heap)].push_back(1);    // hold a scifs::mutex if others use it too
//
// Objects in the heap must not point outside it: no virtual functions, function pointers or std::string. All
// processes must use the same standard library, since they share its layouts.
#ifndef SCIFS_HPP
#define SCIFS_HPP

#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <exception>
#include <functional>
#include <limits>
#include <map>
#include <new>
#include <optional>
#include <scoped_allocator>
#include <string>
#include <system_error>
#include <type_traits>
#include <utility>
#include <vector>

#include "scifs.h"

namespace scifs {

// A standard allocator that can itself be stored in the heap and used by any process that has opened it.
template <class T> class allocator {
public:
    using value_type = T;

    allocator(scifs_heap_t *heap) noexcept : heap_(heap) {}
    template <class U> allocator(const allocator<U> &other) noexcept : heap_(other.heap()) {}

    // Throws std::bad_alloc on failure; scifs_strerror(errno) has the reason.
    T *allocate(std::size_t count) {
        static_assert(alignof(T) <= 4096, "the heap aligns objects to at most a page");
        if (count > std::numeric_limits<std::size_t>::max() / sizeof(T)) throw std::bad_array_new_length();
        std::size_t size = count * sizeof(T), aligned = alignof(T);
        if (aligned > 16) {
            while (aligned < size && aligned < 4096) aligned *= 2;
            if (size < aligned) size = aligned;
        }
        void *memory = scifs_heap_alloc(heap_, size);
        if (!memory) throw std::bad_alloc();
        return static_cast<T *>(memory);
    }

    // Like free(3), aborts after a double free.
    void deallocate(T *memory, std::size_t) noexcept {
        if (scifs_heap_free(heap_, memory) == 0) return;
        std::fprintf(stderr, "scifs: %s\n", scifs_strerror(errno));
        std::abort();
    }

    scifs_heap_t *heap() const noexcept { return heap_; }
    template <class U> bool operator==(const allocator<U> &to) const noexcept { return heap_ == to.heap(); }
    template <class U> bool operator!=(const allocator<U> &to) const noexcept { return heap_ != to.heap(); }

private:
    scifs_heap_t *heap_;
};

// An allocator that containers pass on to their elements.
template <class T> struct scoped_allocator : std::scoped_allocator_adaptor<allocator<T>> {
    using std::scoped_allocator_adaptor<allocator<T>>::scoped_allocator_adaptor;
    scoped_allocator(const std::scoped_allocator_adaptor<allocator<T>> &other) noexcept
        : std::scoped_allocator_adaptor<allocator<T>>(other) {}
    template <class U> struct rebind { using other = scoped_allocator<U>; };
};

using string = std::basic_string<char, std::char_traits<char>, allocator<char>>;
template <class T> using vector = std::vector<T, scoped_allocator<T>>;
template <class Key, class T, class Compare = std::less<>>
using map = std::map<Key, T, Compare, scoped_allocator<std::pair<const Key, T>>>;

// Constructs an object in the heap.
template <class T, class... Arguments> T *create(scifs_heap_t *heap, Arguments &&...arguments) {
    T *object = allocator<T>(heap).allocate(1);
    try {
        return ::new (static_cast<void *>(object)) T(std::forward<Arguments>(arguments)...);
    } catch (...) {
        allocator<T>(heap).deallocate(object, 1);
        throw;
    }
}

template <class T> void destroy(scifs_heap_t *heap, T *object) {
    object->~T();
    allocator<T>(heap).deallocate(object, 1);
}

// Returns the object with this name, creating it if there is none. Processes that race all get the same one.
template <class T, class... Arguments>
T *find_or_create(scifs_heap_t *heap, const char *name, const Arguments &...arguments) {
    for (;;) {
        if (void *found = scifs_heap_lookup(heap, name)) return static_cast<T *>(found);
        if (errno != ENOENT) throw std::system_error(errno, std::generic_category(), scifs_strerror(errno));
        T *object = create<T>(heap, arguments...);
        if (scifs_heap_bind_new(heap, name, object) == 0) return object;
        int error = errno;
        destroy(heap, object);
        if (error != EEXIST) throw std::system_error(error, std::generic_category(), scifs_strerror(error));
    }
}

// Runs `body(tx)` as a transaction and returns its result; see scifs_tx_run. A std::exception aborts the
// transaction and is rethrown. The body must throw nothing else. Errors are thrown as std::system_error.
template <class Body> auto atomically(scifs_heap_t *heap, Body body, int flags = 0) {
    using Result = std::decay_t<std::invoke_result_t<Body &, scifs_tx_t *>>;
    struct Call {
        Body &body;
        std::optional<std::conditional_t<std::is_void_v<Result>, bool, Result>> result;
        std::exception_ptr exception;
    } call{body, {}, {}};
    auto run = [](scifs_tx_t *tx, void *argument) {
        Call &state = *static_cast<Call *>(argument);
        try {
            if constexpr (std::is_void_v<Result>) state.body(tx);
            else state.result.emplace(state.body(tx));
            return 0;
        } catch (const std::exception &) {
            state.exception = std::current_exception();
            return 1;
        }
    };
    int status = scifs_tx_run(heap, run, &call, flags), error = errno;
    if (status == 1) std::rethrow_exception(call.exception);
    if (status != 0) throw std::system_error(error, std::generic_category(), scifs_strerror(error));
    if constexpr (!std::is_void_v<Result>) return std::move(*call.result);
}

// Reads an object of the heap in a transaction.
template <class T> T load(scifs_tx_t *tx, const T &object) {
    static_assert(std::is_trivially_copyable_v<T>, "a transaction copies bytes");
    T value;
    scifs_tx_read(tx, &value, &object, sizeof(T));
    return value;
}

// Writes an object of the heap in a transaction.
template <class T> void store(scifs_tx_t *tx, T &object, const std::remove_cv_t<T> &value) {
    static_assert(std::is_trivially_copyable_v<T>, "a transaction copies bytes");
    scifs_tx_write(tx, &object, &value, sizeof(T));
}

// Fetches ranges concurrently and waits for them, even across signals; see scifs_prefetchv.
inline void prefetch(const std::vector<scifs_range> &ranges) {
    while (scifs_prefetchv(ranges.data(), ranges.size()) != 0) {
        int error = errno;
        if (error != EINTR) throw std::system_error(error, std::generic_category(), scifs_strerror(error));
    }
}

// A scifs_mutex_t for std::lock_guard and std::unique_lock.
class mutex {
public:
    mutex() = default;
    mutex(const mutex &) = delete;
    mutex &operator=(const mutex &) = delete;

    void lock() { acquired(scifs_mutex_lock(&mutex_)); }
    bool try_lock() { return acquired(scifs_mutex_trylock(&mutex_)); }
    void unlock() noexcept { scifs_mutex_unlock(&mutex_); }

    // Returns whether an owner has died since the last call, which may have left the data inconsistent. Call
    // it with the mutex held.
    bool owner_died() noexcept { return std::exchange(owner_died_, false); }

    scifs_mutex_t *native_handle() noexcept { return &mutex_; }

private:
    bool acquired(int error) {
        if (error == EOWNERDEAD) owner_died_ = true;
        else if (error == EBUSY) return false;
        else if (error) throw std::system_error(error, std::generic_category(), scifs_strerror(error));
        return true;
    }

    scifs_mutex_t mutex_ = SCIFS_MUTEX_INITIALIZER;
    bool owner_died_ = false;
};

} // namespace scifs

#endif

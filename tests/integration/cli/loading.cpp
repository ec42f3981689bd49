// loading HOW INPUT ARRAY OFFSET BYTES: reads a range of INPUT into the same range of a mapping of ARRAY.
//
// It prints "ready" before it reads, waits for a line, and then prints the number of bytes that it has got.

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <fstream>
#include <functional>
#include <map>
#include <string>

// The compiler calls these for _FORTIFY_SOURCE, but only if it knows the size of the buffer.
extern "C" {
ssize_t __read_chk(int, void *, size_t, size_t);
ssize_t __pread_chk(int, void *, size_t, off_t, size_t);
ssize_t __pread64_chk(int, void *, size_t, off64_t, size_t);
size_t __fread_chk(void *, size_t, size_t, size_t, FILE *);
size_t __fread_unlocked_chk(void *, size_t, size_t, size_t, FILE *);
}

int main(int argc, char **argv) {
    if (argc != 6) return 2;
    const off_t offset = std::stol(argv[4]);
    const size_t bytes = std::stoul(argv[5]);
    const int input = open(argv[2], O_RDONLY);
    FILE *stream = fopen(argv[2], "r");
    std::ifstream cpp_stream(argv[2]);
    void *array = mmap(nullptr, offset + bytes, PROT_READ | PROT_WRITE, MAP_SHARED, open(argv[3], O_RDWR), 0);
    if (input < 0 || !stream || array == MAP_FAILED) return perror("open"), 1;
    lseek(input, offset, SEEK_SET);
    fseek(stream, offset, SEEK_SET);
    cpp_stream.seekg(offset);

    char *to = static_cast<char *>(array) + offset;
    const iovec parts[] = {{to, 5000}, {nullptr, 0}, {to + 5000, bytes - 5000}};
    const auto read_small_items = [&] {
        size_t done = 0;
        while (size_t got = fread(to + done, 1, std::min<size_t>(1000, bytes - done), stream)) done += got;
        return done;
    };
    const std::map<std::string, std::function<ssize_t()>> ways = {
        {"read", [&] { return read(input, to, bytes); }},
        {"__read_chk", [&] { return __read_chk(input, to, bytes, bytes); }},
        {"pread", [&] { return pread(input, to, bytes, offset); }},
        {"pread64", [&] { return pread64(input, to, bytes, offset); }},
        {"__pread_chk", [&] { return __pread_chk(input, to, bytes, offset, bytes); }},
        {"__pread64_chk", [&] { return __pread64_chk(input, to, bytes, offset, bytes); }},
        {"readv", [&] { return readv(input, parts, 3); }},
        {"preadv", [&] { return preadv(input, parts, 3, offset); }},
        {"preadv64", [&] { return preadv64(input, parts, 3, offset); }},
        {"preadv2", [&] { return preadv2(input, parts, 3, -1, 0); }},
        {"preadv64v2", [&] { return preadv64v2(input, parts, 3, offset, 0); }},
        {"fread", [&] { return 8 * fread(to, 8, bytes / 8, stream); }},
        {"fread_unlocked", [&] { return 8 * fread_unlocked(to, 8, bytes / 8, stream); }},
        {"__fread_chk", [&] { return 8 * __fread_chk(to, bytes, 8, bytes / 8, stream); }},
        {"__fread_unlocked_chk", [&] { return 8 * __fread_unlocked_chk(to, bytes, 8, bytes / 8, stream); }},
        {"small freads", read_small_items},
        {"ifstream", [&] { return cpp_stream.read(to, bytes).gcount(); }},
    };
    puts("ready");
    fflush(stdout);
    getchar();
    printf("%zd\n", ways.at(argv[1])());
}

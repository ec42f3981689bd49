// An inverted index in a shared heap: a std::map of std::vectors that processes on any node extend and query.
//
//     g++ -o index index.cpp $(pkg-config --cflags --libs scifs)
//     ./index /dsm/heap add README.md       # on one node
//     ./index /dsm/heap find coherent       # on another
#include <fstream>
#include <iostream>
#include <mutex>
#include <scifs.hpp>
#include <sstream>

struct Occurrence {
    std::size_t file, line;
};

struct Index {
    explicit Index(scifs_heap_t *heap) : files(heap), words(heap) {}

    scifs::mutex mutex;
    scifs::vector<scifs::string> files;
    scifs::map<scifs::string, scifs::vector<Occurrence>> words;
};

static std::unique_lock<scifs::mutex> lock(Index &index) {
    std::unique_lock guard(index.mutex);
    if (index.mutex.owner_died()) std::cerr << "warning: a process died while it used the index\n";
    return guard;
}

static void add(scifs_heap_t *heap, Index &index, const char *path) {
    std::ifstream input(path);
    if (!input) throw std::system_error(errno, std::generic_category(), path);
    auto guard = lock(index);
    index.files.emplace_back(path);
    Occurrence at{index.files.size() - 1, 1};
    for (std::string line, word; std::getline(input, line); at.line++)
        for (std::istringstream words(line); words >> word;)
            index.words[scifs::string(word, heap)].push_back(at);
}

static void find(Index &index, const char *word) {
    auto guard = lock(index);
    if (auto found = index.words.find(word); found != index.words.end())
        for (Occurrence at : found->second) std::cout << index.files[at.file] << ':' << at.line << '\n';
}

int main(int count, char **arguments) try {
    std::string command = count == 4 ? arguments[2] : "";
    if (command != "add" && command != "find")
        throw std::runtime_error("usage: index HEAP add FILE | find WORD");
    scifs_heap_t *heap = scifs_heap_open(arguments[1], 1 << 30);
    if (!heap) throw std::runtime_error(scifs_strerror(errno));
    Index &index = *scifs::find_or_create<Index>(heap, "index", heap);
    if (command == "add") add(heap, index, arguments[3]);
    else find(index, arguments[3]);
    return scifs_heap_close(heap) != 0;
} catch (const std::exception &error) {
    std::cerr << error.what() << '\n';
    return 1;
}

/* The MPI counterpart of shared.h. Every rank has a private array of the full size and uses its own block. */
#include <mpi.h>

/* Sends the result to rank 0. Like reading it from shared memory, this is not timed. */
static void collect(void *data);

static void barrier(void) { MPI_Barrier(MPI_COMM_WORLD); }

static void *attach(const char *path) {
    (void)path;
    MPI_Init(NULL, NULL);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &ranks);
    void *data = calloc(1, configure());
    require(data != NULL, "calloc");
    return data;
}

static void detach(const char *path) {
    (void)path;
    MPI_Finalize();
}

/* Moves each rank's block of `count` items of `width` bytes from rank 0 to that rank, or back. */
static void move_blocks(void *items, long count, size_t width, int to_root) {
    for (int owner = 1; owner < ranks; owner++) {
        char *block = (char *)items + block_start(count, owner) * width;
        int bytes = (block_start(count, owner + 1) - block_start(count, owner)) * width;
        int from = to_root ? owner : 0, to = to_root ? 0 : owner;
        if (rank == from) MPI_Send(block, bytes, MPI_BYTE, to, 0, MPI_COMM_WORLD);
        if (rank == to) MPI_Recv(block, bytes, MPI_BYTE, from, 0, MPI_COMM_WORLD, MPI_STATUS_IGNORE);
    }
}

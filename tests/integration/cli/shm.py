"""Uses multiprocessing as on one machine. Usage: shm.py create|attach|fork|spawn"""

import multiprocessing
import sys
from multiprocessing import resource_tracker
from multiprocessing.queues import Queue
from multiprocessing.shared_memory import SharedMemory
from multiprocessing.synchronize import Lock

NAME = "board"
ROUNDS = 50


def create() -> None:
    memory = SharedMemory(NAME, create=True, size=1 << 20)
    memory.buf[:4] = b"ping"
    print("created", flush=True)
    input()
    reply = bytes(memory.buf[-4:])
    memory.close()
    memory.unlink()
    print(reply.decode())


def attach() -> None:
    memory = SharedMemory(NAME)
    # Otherwise this process's tracker would unlink the object, as it does in /dev/shm.
    resource_tracker.unregister(f"/{NAME}", "shared_memory")
    memory.buf[-4:] = b"pong"
    print(bytes(memory.buf[:4]).decode(), memory.size)
    memory.close()


def increment(name: str, lock: Lock, done: Queue) -> None:
    memory = SharedMemory(name)
    for _ in range(ROUNDS):
        with lock:
            memory.buf[0] += 1
    memory.close()
    done.put(ROUNDS)


def use_workers(method: str) -> None:
    context = multiprocessing.get_context(method)
    memory, lock, done = SharedMemory(create=True, size=1), context.Lock(), context.Queue()
    workers = [context.Process(target=increment, args=(memory.name, lock, done)) for _ in range(2)]
    for worker in workers:
        worker.start()
    total = sum(done.get() for _ in workers)
    for worker in workers:
        worker.join()
    with context.Pool(2) as pool:
        print(total, memory.buf[0], sum(pool.map(abs, range(-10, 0))))
    memory.close()
    memory.unlink()


if __name__ == "__main__":
    role = sys.argv[1]
    {"create": create, "attach": attach}.get(role, lambda: use_workers(role))()

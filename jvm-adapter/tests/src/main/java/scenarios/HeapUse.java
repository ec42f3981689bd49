package scenarios;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.thrown;

import java.awt.image.BufferedImage;
import java.lang.ref.Reference;
import java.lang.ref.SoftReference;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Consumer;
import java.util.function.IntConsumer;
import java.util.function.Supplier;
import programs.Suite;
import scifs.Cluster;

/** Workloads for the collector of the shared heap. */
public final class HeapUse {
  public static void main(String[] args) throws Exception {
    Suite.run(HeapUse.class, args);
  }

  record Link(int value, byte[] payload, Link next) {}

  private static final int MIB = 1 << 20;
  private static final Link[] ROOTS = new Link[3];
  private static final List<Link> LIST = new ArrayList<>();
  private static final Map<Integer, Link> MAP = new HashMap<>();

  private static Link link(int value, int bytes, Link next) {
    byte[] payload = new byte[bytes];
    Arrays.fill(payload, (byte) value);
    return new Link(value, payload, next);
  }

  /** Counts the links whose payload is intact. */
  private static int countIntact(Link list) {
    int count = 0;
    for (Link link = list; link != null; link = link.next) {
      boolean intact = true;
      for (int i = 0; i < link.payload.length; i += 61) {
        intact &= link.payload[i] == (byte) link.value;
      }
      count += intact ? 1 : 0;
    }
    return count;
  }

  /** Publishes 400 MiB of garbage while each thread keeps a list that only its stack refers to. */
  public static void garbage() {
    int[] intact = new int[2];
    Link[][] slots = new Link[2][2048];
    parallel(
        2,
        id -> {
          Link kept = null;
          Link[] slot = slots[id];
          for (int round = 0; round < 200; round++) {
            slot[1024] = link(round, 100, kept);
            kept = slot[1024];
            slot[1024] = link(round, MIB / 2, null);
            for (int i = 0; i < 1024; i++) {
              slot[1024] = link(i, 512, null);
            }
          }
          intact[id] = countIntact(kept);
        });
    print(intact);
  }

  /** Other JVMs read only the payload, so what the state refers to need not be shared. */
  private static final class Request {
    final byte[] payload = new byte[32 << 10];
    volatile Object state;
    Object reply;
  }

  /** Only the shared heap has the value of a volatile field. */
  private static final class Holder {
    volatile Object key;
  }

  private record Name(String text) {}

  private record State(Object owner, Object data) {}

  /** Lets the last JVM see 32 MiB of requests, and drops each at once. */
  private static void serve(Consumer<Request> prepare, Consumer<Request> answer) throws Exception {
    long bytes = 0;
    for (int i = 0; i < 1000; i++) {
      Request request = new Request();
      prepare.accept(request);
      bytes +=
          Cluster.callAt(
              Cluster.size() - 1,
              () -> {
                answer.accept(request);
                return request.payload.length;
              });
    }
    print(bytes);
  }

  /** Each worker has buffers that are larger than the shared heap, and hands out only a number. */
  public static void largeBuffersOfWorkers() {
    long[] sums = new long[2];
    parallel(
        2,
        id -> {
          int[] buffer = new int[8 * MIB];
          Arrays.setAll(buffer, i -> i + id);
          sums[id] = Arrays.stream(buffer).asLongStream().sum();
        });
    print(sums);
  }

  /** Each cycle reaches the same 64 MiB, which refer to a shared object too. */
  public static void cyclesWithPrivateData() throws Exception {
    Request settings = new Request();
    Cluster.callAt(Cluster.size() - 1, () -> settings.payload.length);
    List<State> data = new ArrayList<>();
    for (int i = 0; i < 2000; i++) {
      data.add(new State(settings, new byte[32 << 10]));
    }
    serve(request -> request.state = new State(request, data), request -> {});
  }

  /** What has piled up by the time that the cycles are noticed does not fit the shared heap. */
  public static void cyclesWithBuffers() throws Exception {
    serve(request -> request.state = new State(request, new byte[128 << 10]), request -> {});
  }

  /** Each live state refers to a shared name, which is no reason to share its buffer. */
  public static void growthWithoutCycles() throws Exception {
    List<State> sessions = new ArrayList<>();
    serve(
        request -> {
          Name name = new Name("session " + sessions.size());
          State session = new State(name, new State(name, new byte[32 << 10]));
          sessions.add(session);
          request.reply = session;
        },
        request -> ((State) request.reply).owner.hashCode());
    print(sessions.size());
  }

  public static void cyclesThroughBothJvms() throws Exception {
    serve(
        request -> request.state = new State(new ArrayList<>(List.of(request)), null),
        request -> request.reply = new State(new HashMap<>(Map.of(1, request)), null));
  }

  /** Threads and thread-local variables refer to 200 MiB that they must not keep alive. */
  public static void endedThreads() {
    int intact = 0;
    for (int i = 0; i < 200; i++) {
      Link link = link(i, MIB, null);
      ThreadLocal<Link> local = ThreadLocal.withInitial(() -> link);
      intact += compute(() -> countIntact(local.get()));
    }
    print(intact);
  }

  /**
   * Takes objects out of the heap while collections run, so that only a stack refers to them, and
   * puts them back. Garbage of the same size overwrites any that has been freed.
   */
  public static void movingReferences() {
    int batch = 256;
    Link[][] tables = new Link[2][64 * batch];
    parallel(
        2,
        id -> {
          Link[] table = tables[id];
          Arrays.setAll(table, i -> link(i, 100, null));
          Deque<Link> taken = new ArrayDeque<>();
          for (int i = 0; i < 8 * table.length; i++) {
            taken.add(table[i % table.length]);
            table[i % table.length] = link(-1, i % batch == 0 ? MIB / 4 : 100, null);
            if (taken.size() > 8 * batch) {
              Link link = taken.remove();
              table[link.value] = link;
            }
          }
          taken.forEach(link -> table[link.value] = link);
        });
    print(Arrays.stream(tables).flatMap(Arrays::stream).mapToInt(HeapUse::countIntact).sum());
  }

  /** Another thread fills a shared map with more than the heap holds, and only its size is read. */
  public static void largeMapOfOneThread() {
    Map<Integer, Integer> map = new HashMap<>();
    // After this, the other JVM expects the entries of maps to be read.
    Suite.remotely(() -> map.put(-1, -1));
    print(map);
    Suite.remotely(() -> {
      for (int i = 0; i < 500_000; i++) {
        map.put(i, i);
      }
    });
    print(map.size());
  }

  /** Each table of a shared list is published, and the last ones are larger than the heap. */
  public static void growingListOfOneThread() {
    ArrayList<String> list = new ArrayList<>();
    for (int capacity = 4096; capacity <= 4 * MIB; capacity *= 2) {
      int wanted = capacity;
      Suite.remotely(() -> {
        list.ensureCapacity(wanted);
        list.add("entry");
      });
    }
    print(list.size());
  }

  /**
   * Both threads overwrite 32 MiB of arrays, some under their monitors, and drop them. The arrays
   * that reuse the memory must be zero for both.
   */
  public static void reusedArrays() {
    int[][][] current = new int[1][][];
    int[] wrong = new int[2];
    CyclicBarrier barrier =
        new CyclicBarrier(
            2, () -> current[0] = new int[][] {new int[100], new int[3000], new int[MIB / 16]});
    parallel(
        2,
        id -> {
          for (int round = 0; round < 128; round++) {
            barrier.await();
            for (int[] array : current[0]) {
              synchronized (round % 8 == 0 ? array : new Object()) {
                for (int i = id; i < array.length; i += 2) {
                  wrong[id] += array[i] == 0 ? 0 : 1;
                  array[i] = -1;
                }
              }
            }
          }
        });
    print(wrong);
  }

  /** During the collections, only the shared heap refers to the keys. */
  public static void weakKeysThatAreSharedLater() throws Exception {
    List<Supplier<Object>> kinds =
        List.of(() -> "key".repeat(2), Object::new, () -> new int[1], () -> new Name("key"));
    List<Map<Object, Object>> notes = new ArrayList<>();
    List<Holder> holders = new ArrayList<>();
    for (Supplier<Object> kind : kinds) {
      Holder holder = new Holder();
      holder.key = kind.get();
      holders.add(holder);
      notes.add(new WeakHashMap<>(Map.of(holder.key, "note")));
      Cluster.callAt(Cluster.size() - 1, () -> holder.key.hashCode());
    }
    serve(request -> {}, request -> {});
    System.gc();
    for (int i = 0; i < kinds.size(); i++) {
      Object key = holders.get(i).key;
      print(key.getClass().getSimpleName(), notes.get(i).get(key));
    }
  }

  public static void weaklyReferencedRequests() throws Exception {
    Map<Request, String> notes = new WeakHashMap<>();
    serve(request -> notes.put(request, "note"), request -> {});
  }

  /** The cache is shared, and has the only references to the requests. */
  public static void softlyReferencedRequests() throws Exception {
    Map<Integer, Reference<Request>> cache = new ConcurrentHashMap<>();
    serve(
        request -> cache.put(cache.size(), new SoftReference<>(request)),
        request -> cache.get(cache.size() - 1).get().payload[0]++);
  }

  /** A local object stands between each soft reference and its request. */
  public static void softlyReferencedWrappers() throws Exception {
    List<Reference<State>> cache = new ArrayList<>();
    serve(request -> cache.add(new SoftReference<>(new State(request, null))), request -> {});
  }

  /** The thread never synchronizes, and the requests take up twice the heap meanwhile. */
  public static void requestsBesideABusyThread() throws Exception {
    long[] state = {1};
    Thread busy =
        new Thread(() -> {
          for (long x = state[0]; x != 0; x = x * 31 | 1) {
            state[0] = x;
          }
        });
    busy.setDaemon(true);
    Cluster.startAt(busy, Cluster.node());
    serve(request -> {}, request -> {});
  }

  /** A custom loader defines its own copy of this class. */
  public static final class Rule {
    static final int[] TABLE = new int[MIB / 32];
  }

  /** The static fields of the classes take up 50 MiB, many of them between two publications. */
  public static void abandonedLoaders() throws Exception {
    Suite.remotely(() -> {});
    URL[] path = {Rule.class.getProtectionDomain().getCodeSource().getLocation()};
    for (int i = 0; i < 400; i++) {
      try (URLClassLoader loader = new URLClassLoader(path, null)) {
        Class.forName(Rule.class.getName(), true, loader);
      }
    }
    Suite.remotely(() -> {});
  }

  /** The values of the variables take up 256 MiB in the worker's JVM, and nothing in the heap. */
  public static void abandonedThreadLocals() throws Exception {
    ExecutorService pool = Executors.newSingleThreadExecutor();
    for (int i = 0; i < 1024; i++) {
      ThreadLocal<byte[]> buffer = new ThreadLocal<>();
      pool.submit(() -> buffer.set(new byte[MIB / 4])).get();
    }
    pool.submit(() -> Suite.reportPid("threads")).get();
    pool.shutdown();
  }

  /** Both JVMs draw on 50 MiB of images, and on one that outlives them all. */
  public static void images() throws Exception {
    BufferedImage kept = new BufferedImage(256, 256, BufferedImage.TYPE_BYTE_INDEXED);
    for (int i = 0; i < 200; i++) {
      int row = i;
      BufferedImage image = new BufferedImage(256, 256, BufferedImage.TYPE_INT_RGB);
      image.createGraphics().drawLine(0, row, row, row);
      Cluster.callAt(
          Cluster.size() - 1,
          () ->
              kept.createGraphics()
                  .drawImage(image, 0, row, 256, 1 + row, 0, row, 256, 1 + row, null));
    }
    print(Arrays.hashCode(kept.getRGB(0, 0, 256, 256, null, 0, 256)));
  }

  /** Needs a heap of at most 64 MiB. */
  public static void exhaustion() {
    Suite.Action fill =
        () -> {
          int mebibytes = 0;
          try {
            for (; mebibytes < 128; mebibytes++) {
              for (int i = 0; i < 16; i++) {
                ROOTS[0] = link(i, MIB / 16, ROOTS[0]);
              }
              // Only what another JVM needs takes room in the shared heap.
              Cluster.callAt((Cluster.node() + 1) % Cluster.size(), () -> countIntact(ROOTS[0]));
            }
            ROOTS[0] = null;
            print("no error");
          } catch (OutOfMemoryError e) {
            ROOTS[0] = null;
            print("caught", mebibytes >= 16 && mebibytes <= 64);
          }
        };
    print(thrown(fill), compute(() -> thrown(fill)));
    ROOTS[0] = link(1, 8 * MIB, null);
    print(compute(() -> countIntact(ROOTS[0])));
  }

  /** Leaves locks that two JVMs take in turn, while a shared array briefly refers to 32 MiB. */
  public static void unlockingWithoutRoom() throws Exception {
    Object[] slots = new Object[512];
    int[] count = new int[1];
    Lock lock = new ReentrantLock();
    IntConsumer update =
        bytes -> {
          count[0]++;
          Arrays.setAll(slots, i -> new byte[bytes]);
        };
    IntConsumer underMonitor =
        bytes -> {
          synchronized (count) {
            update.accept(bytes);
          }
        };
    IntConsumer underLock =
        bytes -> {
          lock.lock();
          update.accept(bytes);
          lock.unlock();
        };
    for (IntConsumer step : List.of(underMonitor, underLock)) {
      for (int round = 0; round < 3; round++) {
        Cluster.callAt(Cluster.size() - 1, Executors.callable(() -> step.accept(1)));
        step.accept(MIB / 16);
        Arrays.fill(slots, null);
      }
      print(Cluster.callAt(Cluster.size() - 1, () -> count[0]));
    }
  }

  /** A flag of the kind from which programs build their own locks. */
  private static final class Flag {
    volatile boolean isSet;
  }

  /** Makes every further publication of this JVM need 32 MiB. */
  private static void overfill(Object[] shared) {
    Arrays.setAll(shared, i -> new byte[32 * MIB / shared.length]);
  }

  private static Object[] sharedSlots() throws Exception {
    Object[] slots = new Object[512];
    Cluster.callAt(Cluster.size() - 1, () -> slots.length);
    return slots;
  }

  /** The pool's worker cannot take the second task. */
  public static void poolWithoutRoom() throws Exception {
    overfillBetweenTasks(Cluster.executorAt(Cluster.size() - 1));
  }

  /** The second task cannot leave its worker. */
  public static void taskWithoutRoom() throws Exception {
    overfillBetweenTasks(Executors.newSingleThreadExecutor());
  }

  private static void overfillBetweenTasks(ExecutorService pool) throws Exception {
    Object[] slots = sharedSlots();
    pool.submit(() -> slots.length).get();
    overfill(slots);
    print(pool.submit(() -> slots.length).get());
    pool.shutdown();
  }

  /** The other thread's store has to stand for the main thread's release too. */
  public static void volatileStoreWithoutRoom() throws Exception {
    Object[] slots = sharedSlots();
    Flag flag = new Flag();
    Suite.spawn(() -> {
      try {
        while (true) {
          flag.isSet = true;
        }
      } catch (OutOfMemoryError e) {
        Runtime.getRuntime().halt(1);
      }
    });
    Suite.until(() -> flag.isSet);
    overfill(slots);
    while (true) {
      flag.isSet = false;
      Reference.reachabilityFence(slots);
    }
  }

  public static void haltWithoutRoom() throws Exception {
    overfill(sharedSlots());
    Runtime.getRuntime().halt(7);
  }

  public static void signalWithoutRoom() throws Exception {
    overfill(sharedSlots());
    System.out.println("full");
    new CountDownLatch(1).await();
  }

  /** Keeps 192 MiB alive, and reads all of it on one thread. */
  public static void liveData() {
    parallel(
        ROOTS.length,
        id -> {
          for (int i = 0; i < 256; i++) {
            ROOTS[id] = link(id + i, MIB / 4, ROOTS[id]);
          }
        });
    print(Arrays.stream(ROOTS).mapToInt(HeapUse::countIntact).toArray());
  }

  /** Keeps 120 MiB of small objects in collections that no other JVM uses. */
  public static void manyObjects() {
    int count = 60_000;
    for (int i = 0; i < count; i++) {
      LIST.add(link(i, 1000, null));
      MAP.put(i, link(i, 1000, null));
    }
    int intact = 0;
    for (int i = 0; i < count; i++) {
      intact += countIntact(LIST.get(i)) + countIntact(MAP.get(i));
    }
    print(intact);
  }
}

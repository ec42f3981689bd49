package programs;

import static programs.Suite.compute;
import static programs.Suite.print;
import static programs.Suite.remotely;

import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.lang.management.ManagementFactory;
import java.lang.ref.Cleaner;
import java.lang.ref.PhantomReference;
import java.lang.ref.Reference;
import java.lang.ref.ReferenceQueue;
import java.lang.ref.SoftReference;
import java.lang.ref.WeakReference;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import java.util.stream.Stream;
import scifs.Cluster;

/** Weak, soft and phantom references to objects that several JVMs use. */
public final class ReferenceCases {
  public static void main(String[] args) throws Exception {
    Suite.run(ReferenceCases.class, args);
  }

  private static final int COLLECTIONS_MAX = 10;
  private static final long PATIENCE_MILLIS = 20_000;

  private static final class Item {
    int value = 7;
  }

  /** Only the shared heap has the value of a volatile field, so that needs no mirror. */
  private static final class Cell<T> {
    volatile T value;

    Cell(T value) {
      this.value = value;
    }
  }

  private static final List<Supplier<Object>> KINDS =
      List.of(Item::new, () -> "text".repeat(2), Object::new, () -> new int[3]);

  /** Has another JVM use the value of a cell. */
  private static <T> Cell<T> shared(Cell<T> cell) {
    remotely(() -> System.identityHashCode(cell.value));
    return cell;
  }

  private static boolean collectUntil(BooleanSupplier condition) {
    for (int i = 0; i < COLLECTIONS_MAX && !condition.getAsBoolean(); i++) {
      System.gc();
    }
    return condition.getAsBoolean();
  }

  private static void collectTwice() {
    System.gc();
    System.gc();
  }

  public static void referencesLiveAsLongAsTheirSharedReferents() throws Exception {
    for (Supplier<Object> kind : KINDS) {
      ReferenceQueue<Object> queue = new ReferenceQueue<>();
      Cell<Object> cell = new Cell<>(kind.get());
      Reference<Object> early = new WeakReference<>(cell.value, queue);
      shared(cell);
      Reference<Object> late = new WeakReference<>(cell.value, queue);
      Reference<Object> phantom = new PhantomReference<>(cell.value, queue);
      collectTwice();
      print(early.refersTo(null), phantom.refersTo(null), queue.poll());
      print(early.get() == cell.value, late.get() == cell.value, phantom.refersTo(cell.value));
      cell.value = null;
      print(collectUntil(() -> early.refersTo(null)), late.get(), phantom.refersTo(null));
      List<Reference<?>> expected = new ArrayList<>(List.of(early, late, phantom));
      while (!expected.isEmpty() && expected.remove(queue.remove(PATIENCE_MILLIS))) {
        print(expected.size());
      }
    }
  }

  public static void stackOfAnotherJvmKeepsAReferent() throws Exception {
    Cell<Item> cell = new Cell<>(new Item());
    Reference<Item> reference = new WeakReference<>(cell.value);
    CyclicBarrier barrier = new CyclicBarrier(2);
    Thread holder =
        Suite.spawn(() -> {
          Item item = cell.value;
          cell.value = null;
          item.value++;
          barrier.await();
          barrier.await();
          Reference.reachabilityFence(item);
        });
    barrier.await();
    collectTwice();
    print(reference.get().value);
    barrier.await();
    holder.join();
    print(collectUntil(() -> reference.refersTo(null)));
  }

  /** No JVM has a mirror of the reference when its referent dies. */
  public static void sharedReferenceIsClearedAndEnqueuedOnce() throws Exception {
    ReferenceQueue<Item> queue = new ReferenceQueue<>();
    Cell<Item> item = shared(new Cell<>(new Item()));
    Cell<Reference<Item>> cell = shared(new Cell<>(new WeakReference<>(item.value, queue)));
    collectTwice();
    print(compute(() -> cell.value.get().value), queue.poll());
    item.value = null;
    collectTwice();
    print(queue.remove(PATIENCE_MILLIS) == cell.value, compute(() -> cell.value.get()));
    collectTwice();
    print(cell.value.get(), queue.poll());
  }

  public static void referenceIsSharedAfterItsReferentHasLostItsMirror() {
    Cell<Item> cell = shared(new Cell<>(new Item()));
    Reference<Item> reference = new WeakReference<>(cell.value);
    collectTwice();
    print(compute(() -> reference.get() == cell.value));
  }

  public static void referenceThatTheProgramHasClearedIsNotEnqueued() throws Exception {
    ReferenceQueue<Item> queue = new ReferenceQueue<>();
    Cell<Item> cell = shared(new Cell<>(new Item()));
    Reference<Item> cleared = new WeakReference<>(cell.value, queue);
    Reference<Item> kept = new WeakReference<>(cell.value, queue);
    collectTwice();
    cleared.clear();
    print(cleared.get(), cleared.refersTo(null), kept.refersTo(null));
    cell.value = null;
    collectTwice();
    print(queue.remove(PATIENCE_MILLIS) == kept, queue.remove(100), cleared.get());
  }

  public static void softReferencesSurviveWhileThereIsRoom() {
    Cell<Item> cell = shared(new Cell<>(new Item()));
    Reference<Item> local = new SoftReference<>(cell.value);
    Reference<Item> weak = new WeakReference<>(cell.value);
    Cell<Reference<Item>> other = shared(new Cell<>(new SoftReference<>(new Item())));
    cell.value = null;
    collectTwice();
    print(local.get().value, weak.get().value, compute(() -> other.value.get().value));
  }

  public static void cleanerRunsOnceNoJvmUsesTheObject() throws Exception {
    CountDownLatch cleaned = new CountDownLatch(1);
    Cell<Item> cell = new Cell<>(new Item());
    Cleaner.create().register(cell.value, cleaned::countDown);
    shared(cell);
    collectTwice();
    print(cleaned.await(100, TimeUnit.MILLISECONDS));
    cell.value = null;
    collectTwice();
    print(cleaned.await(PATIENCE_MILLIS, TimeUnit.MILLISECONDS));
  }

  public static void sharedWeakMapLosesOnlyItsDeadKeys() {
    Map<Item, Integer> map = Collections.synchronizedMap(new WeakHashMap<>());
    Cell<List<Item>> keys = new Cell<>(new ArrayList<>());
    remotely(() -> {
      for (int i = 0; i < 100; i++) {
        keys.value.add(new Item());
        map.put(keys.value.get(i), i);
      }
    });
    print(keys.value.stream().mapToInt(map::get).sum());
    keys.value.subList(10, 100).clear();
    collectTwice();
    // The entries are enqueued in the background.
    long deadline = System.currentTimeMillis() + PATIENCE_MILLIS;
    Suite.until(() -> map.size() <= 10 || System.currentTimeMillis() > deadline);
    print(map.size(), compute(() -> keys.value.stream().mapToInt(map::get).sum()));
  }

  /** The thread never releases. It counts in a shared object all the while. */
  public static void busyThreadKeepsOnlyWhatItUses() throws Exception {
    Cell<Item> counter = new Cell<>(new Item());
    Cell<Boolean> isDone = new Cell<>(false);
    Cell<Integer> result = new Cell<>(null);
    Thread busy =
        Suite.thread(() -> {
          Item own = counter.value;
          int count = own.value;
          while (!isDone.value) {
            own.value++;
            count++;
          }
          result.value = count;
        });
    Cluster.startAt(busy, Cluster.node());
    shared(counter);
    Cell<Item> cell = shared(new Cell<>(new Item()));
    Reference<Item> reference = new WeakReference<>(cell.value);
    cell.value = null;
    print(collectUntil(() -> reference.refersTo(null)));
    isDone.value = true;
    busy.join();
    print(compute(() -> counter.value.value == result.value));
  }

  /** An object that no other JVM sees, and that passes on what it holds when it is finalized. */
  private static final class Testament {
    private final Object legacy;
    private final BlockingQueue<Object> heir;

    Testament(Object legacy, BlockingQueue<Object> heir) {
      this.legacy = legacy;
      this.heir = heir;
    }

    @Override
    @SuppressWarnings({"deprecation", "removal"})
    protected void finalize() {
      heir.add(legacy);
    }
  }

  public static void finalizerGetsTheOneMirrorOfAnObject() throws Exception {
    BlockingQueue<Object> heir = new LinkedBlockingQueue<>();
    for (Supplier<Object> kind : KINDS) {
      Cell<Object> cell = shared(new Cell<>(kind.get()));
      new Testament(cell.value, heir);
      collectTwice();
      Object legacy = heir.take();
      print(legacy == cell.value, compute(() -> legacy == cell.value));
    }
  }

  /** The later items would take the place of one that had been freed. */
  public static void finalizerRevivesASharedObject() throws Exception {
    BlockingQueue<Object> heir = new LinkedBlockingQueue<>();
    Cell<Item> cell = shared(new Cell<>(new Item()));
    new Testament(cell.value, heir);
    cell.value = null;
    collectTwice();
    Item legacy = (Item) heir.take();
    collectTwice();
    List<Item> later = Stream.generate(Item::new).limit(3000).toList();
    remotely(() -> later.forEach(item -> item.value = -1));
    print(legacy.value, compute(() -> legacy.value));
    Reference.reachabilityFence(later);
  }

  public static void anotherJvmRunsACleaningActionOnce() throws Exception {
    Semaphore cleaned = new Semaphore(0);
    Cell<Item> cell = new Cell<>(new Item());
    Cleaner.Cleanable cleanable = Cleaner.create().register(cell.value, cleaned::release);
    remotely(cleanable::clean);
    print(cleaned.drainPermits());
    cleanable.clean();
    cell.value = null;
    collectTwice();
    print(cleaned.tryAcquire(100, TimeUnit.MILLISECONDS));
  }

  public static void referencesLiveAsLongAsTheirSharedMembers() throws Exception {
    List<Callable<Object>> members =
        List.of(() -> Item.class.getDeclaredField("value"), () -> String.class.getMethod("length"));
    for (Callable<Object> member : members) {
      Cell<Object> cell = new Cell<>(member.call());
      Reference<Object> early = new WeakReference<>(cell.value);
      shared(cell);
      Reference<Object> late = new WeakReference<>(cell.value);
      collectTwice();
      print(early.get(), early.get() == cell.value, late.get() == cell.value);
      cell.value = null;
      print(collectUntil(() -> early.refersTo(null)), late.get());
    }
  }

  public static void referencesToSharedHandlesAreNotClearedEarly() throws Exception {
    List<Callable<Object>> handles =
        List.of(
            () -> MethodHandles.constant(int.class, 7),
            () -> MethodHandles.byteArrayViewVarHandle(long[].class, ByteOrder.BIG_ENDIAN),
            () -> MethodType.methodType(Item.class, Cell.class, short.class, Item.class));
    for (Callable<Object> handle : handles) {
      Cell<Object> cell = new Cell<>(handle.call());
      Reference<Object> early = new WeakReference<>(cell.value);
      shared(cell);
      remotely(() -> cell.value.hashCode());
      Reference<Object> late = new WeakReference<>(cell.value);
      collectTwice();
      print(early.get() == cell.value, late.get() == cell.value);
    }
  }

  public static void oneCollectionFreesAnUnsharedObjectOfAnotherJvm() throws Exception {
    record Unshared() {}
    Semaphore cleaned = new Semaphore(0);
    Cell<Object> cell = new Cell<>(null);
    Cleaner cleaner = Cleaner.create();
    remotely(() -> {
      cell.value = new Unshared();
      cleaner.register(cell.value, cleaned::release);
    });
    cell.value = null;
    System.gc();
    print(cleaned.tryAcquire(PATIENCE_MILLIS, TimeUnit.MILLISECONDS));
  }

  public static void oneCollectionFreesASharedObjectBehindAnUnsharedOne() {
    record Unshared(Item item) {}
    Cell<Item> inner = shared(new Cell<>(new Item()));
    Reference<Item> reference = new WeakReference<>(inner.value);
    Cell<Object> outer = shared(new Cell<>(null));
    outer.value = new Unshared(inner.value);
    inner.value = null;
    outer.value = null;
    System.gc();
    print(reference.refersTo(null));
  }

  public static void memoryBeanCollectsTheSharedHeap() {
    Cell<Item> cell = shared(new Cell<>(new Item()));
    Reference<Item> reference = new WeakReference<>(cell.value);
    cell.value = null;
    ManagementFactory.getMemoryMXBean().gc();
    print(reference.refersTo(null));
  }

  /** The threads race to create the first reference to each item, while the items are shared. */
  public static void threadsOfOneJvmReferToTheSameObjects() throws Exception {
    Cell<List<Item>> items = new Cell<>(Stream.generate(Item::new).limit(3000).toList());
    int[] lost = new int[4];
    CyclicBarrier barrier = new CyclicBarrier(lost.length + 1);
    for (int i = 0; i < lost.length; i++) {
      int id = i;
      Suite.Action refer =
          () -> {
            barrier.await();
            List<Reference<Item>> references = new ArrayList<>();
            items.value.forEach(item -> references.add(new WeakReference<>(item)));
            barrier.await();
            barrier.await();
            for (int k = 0; k < references.size(); k++) {
              lost[id] += references.get(k).get() == items.value.get(k) ? 0 : 1;
            }
            barrier.await();
          };
      Cluster.startAt(Suite.thread(refer), Cluster.node());
    }
    barrier.await();
    remotely(() -> items.value.forEach(Item::hashCode));
    barrier.await();
    collectTwice();
    barrier.await();
    barrier.await();
    print(lost);
  }

  /** A custom loader defines its own copy of this class. */
  public static final class Plugin {
    static final long[] TABLE = new long[1000];
    static final List<String> NAMES = new ArrayList<>(List.of("name"));
  }

  private static Reference<Object> loadPlugin() throws Exception {
    URL[] path = {Plugin.class.getProtectionDomain().getCodeSource().getLocation()};
    try (URLClassLoader loader = new URLClassLoader(path, null)) {
      Class.forName(Plugin.class.getName(), true, loader);
      return new WeakReference<>(loader);
    }
  }

  public static void staticFieldsDoNotKeepTheirLoader() throws Exception {
    Reference<Object> loader = loadPlugin();
    // This publishes the static fields.
    remotely(() -> {});
    print(collectUntil(() -> loader.refersTo(null)));
  }

  public static void threadInheritsAVariableWithoutAMirror() {
    Cell<ThreadLocal<String>> cell = shared(new Cell<>(new InheritableThreadLocal<>()));
    cell.value.set("inherited");
    collectTwice();
    print(compute(() -> cell.value.get()), cell.value.get());
  }

  /**
   * Two threads have their own references to the same objects, and one of them keeps reviving some
   * while collections run. What it has revived must not be cleared for the other.
   */
  public static void jvmsAgreeAboutRevivedReferents() throws Exception {
    int count = 2000;
    Cell<List<Item>> items = new Cell<>(new ArrayList<>());
    List<Reference<Item>> references = new ArrayList<>();
    for (int i = 0; i < count; i++) {
      items.value.add(new Item());
      references.add(new WeakReference<>(items.value.get(i)));
    }
    Item[] revived = new Item[count];
    AtomicInteger collections = new AtomicInteger();
    CountDownLatch isReady = new CountDownLatch(1);
    Thread reviver =
        Suite.spawn(() -> {
          List<Reference<Item>> own = new ArrayList<>();
          items.value.forEach(item -> own.add(new WeakReference<>(item)));
          items.value = null;
          isReady.countDown();
          for (int i = 0; i < count && collections.get() < 3; i++) {
            revived[i] = own.get(i).get();
            TimeUnit.MICROSECONDS.sleep(500);
          }
        });
    isReady.await();
    while (collections.get() < 3) {
      System.gc();
      collections.incrementAndGet();
    }
    reviver.join();
    int disagreements = 0;
    for (int i = 0; i < count; i++) {
      disagreements += revived[i] == null || references.get(i).get() == revived[i] ? 0 : 1;
    }
    print(disagreements);
  }
}

package scenarios;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.thrown;

import java.util.Arrays;
import programs.Suite;

/** Workloads for the collector of the shared heap. */
public final class HeapUse {
  public static void main(String[] args) throws Exception {
    Suite.run(HeapUse.class, args);
  }

  record Link(int value, byte[] payload, Link next) {}

  private static final int MIB = 1 << 20;
  private static final Link[] ROOTS = new Link[3];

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

  /** Moves references between objects while collections run, so that any missed root shows. */
  public static void movingReferences() {
    Link[][] tables = new Link[2][4096];
    int[] intact = new int[2];
    parallel(
        2,
        id -> {
          Link[] table = tables[id];
          Arrays.setAll(table, i -> link(i, 40, link(i + 1, 40, null)));
          for (int round = 0; round < 3000; round++) {
            // For a while, only this thread's stack refers to the first link.
            Link first = table[0];
            table[0] = link(round, MIB / 16, null);
            System.arraycopy(table, 1, table, 0, table.length - 1);
            table[table.length - 1] = first;
          }
          intact[id] = Arrays.stream(table).mapToInt(HeapUse::countIntact).sum();
        });
    print(
        intact, Arrays.stream(tables).flatMap(Arrays::stream).mapToInt(HeapUse::countIntact).sum());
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
}

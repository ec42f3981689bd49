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

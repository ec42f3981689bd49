package scifs.jvm.runtime.mirror;

import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.monitor.Progress;
import scifs.jvm.runtime.monitor.ThreadContext;

/**
 * Stops publishing the arrays that only this JVM uses.
 *
 * <p>A worker's buffers are shared because its task refers to them. BBMap, for one, rewrites
 * megabytes of matrices between any two releases, and no other JVM ever reads them. If an array of
 * primitive values keeps being published, this JVM therefore <em>claims</em> it. Each other JVM
 * grants that if it has no mirror, and then asks before it creates one. Once all have done so, the
 * array is <em>withheld</em>: its blocks stay dirty, and publications skip them.
 *
 * <p>The heap's lock guards all state. A lasting heap withholds nothing.
 */
final class Workspaces {
  /** The answer to a request has a bit for each address. */
  private static final int CLAIMS_PER_REQUEST = Integer.SIZE;

  /** Claims are repeated whenever the publications have grown by this factor. */
  private static final int BACKOFF = 2;

  /**
   * The first claim follows this many publications. It grows whenever a claim has been a mistake.
   */
  private static int publicationsMin = 4;

  /** What this JVM knows about an array that it has published. */
  private static final class Record {
    int publications;
    int nextClaim = publicationsMin;
    long lastEpoch;

    /** Is set while the array is claimed or withheld, when its contents may be nowhere else. */
    Object array;

    boolean isWithheld;
  }

  private static final Map<Long, Record> OWN = new HashMap<>();

  /** The addresses of the arrays that are claimed, but not yet from the other JVMs. */
  private static Longs unasked = new Longs();

  /** The rank whose claim this JVM has granted, by address. The claim may have ended since. */
  private static final Map<Long, Integer> GRANTED = new HashMap<>();

  private Workspaces() {}

  /** Smaller arrays are not worth a record. */
  private static boolean isEligible(Block block) {
    boolean isLarge = block.number > 0 || block.bytes == Block.BYTES;
    return isLarge && !block.isPaged && block.layout == null && !(block.mirror instanceof Object[]);
  }

  static void afterPublishing(Block block) {
    if (!isEligible(block) || Peers.isLasting()) {
      return;
    }
    Record record = OWN.get(block.address);
    if (record == null) {
      record = new Record();
      OWN.put(block.address, record);
    }
    if (record.lastEpoch != Epochs.current()) {
      record.lastEpoch = Epochs.current();
      record.publications++;
    }
    if (record.publications >= record.nextClaim && record.array == null) {
      record.nextClaim = BACKOFF * record.publications;
      record.array = block.mirror;
      unasked.add(block.address);
    }
  }

  static boolean isWithheld(Block block) {
    Record record = isEligible(block) ? OWN.get(block.address) : null;
    return record != null && record.isWithheld;
  }

  /** Asks the other JVMs for the new claims. Only one thread may call this, without the lock. */
  static void askForClaims() {
    long[] addresses;
    Record[] records;
    synchronized (Heap.LOCK) {
      if (unasked.size() == 0) {
        return;
      }
      addresses = unasked.toArray();
      unasked = new Longs();
      records = new Record[addresses.length];
      for (int i = 0; i < addresses.length; i++) {
        records[i] = OWN.get(addresses[i]);
      }
    }
    for (int first = 0; first < addresses.length; first += CLAIMS_PER_REQUEST) {
      int end = Math.min(addresses.length, first + CLAIMS_PER_REQUEST);
      int granted = askAll(Arrays.copyOfRange(addresses, first, end));
      synchronized (Heap.LOCK) {
        for (int i = first; i < end; i++) {
          // A record that has been dropped meanwhile has no effect any more.
          records[i].isWithheld = (granted >>> (i - first) & 1) != 0;
          records[i].array = records[i].isWithheld ? records[i].array : null;
        }
      }
    }
  }

  private static int askAll(long[] addresses) {
    int granted = -1;
    for (int rank = 0; rank < Peers.answering() && granted != 0; rank++) {
      if (rank != Peers.rank()) {
        granted &= Requests.claim(rank, addresses);
      }
    }
    return granted;
  }

  /** Ends all claims, and has the next publication write the arrays that were withheld. */
  static void giveUpAll() {
    for (Map.Entry<Long, Record> entry : OWN.entrySet()) {
      if (entry.getValue().isWithheld) {
        Changes.markAllDirty(entry.getValue().array, entry.getKey());
      }
    }
    OWN.clear();
    unasked = new Longs();
  }

  /** Serves a JVM that needs an array. It probably needs the neighbouring ones next. */
  static void giveUp(long address) {
    Record record = OWN.get(address);
    if (record != null && record.array != null) {
      publicationsMin *= BACKOFF;
      giveUpAll();
    }
  }

  // The remaining methods concern the claims of other JVMs.

  /** Returns a bit for each address of which this JVM neither has nor is creating a mirror. */
  static int grant(int rank, long[] addresses) {
    int granted = 0;
    for (int i = 0; i < addresses.length; i++) {
      long address = addresses[i];
      boolean isUnused = Mirrors.peek(address) == null && !Roots.isPinned(address);
      // This JVM can ask only one other for an array.
      if (isUnused && GRANTED.getOrDefault(address, rank) == rank) {
        GRANTED.put(address, rank);
        granted |= 1 << i;
      }
    }
    return granted;
  }

  static boolean mayBeWithheld(long address) {
    return !GRANTED.isEmpty() && GRANTED.containsKey(address);
  }

  /** Brings the heap's copy of a pinned array up to date. The caller must not hold the lock. */
  static void retrieve(long address) {
    Integer rank;
    synchronized (Heap.LOCK) {
      rank = GRANTED.get(address);
    }
    if (rank != null) {
      Progress progress = ThreadContext.beginStall();
      try {
        Requests.askForWorkspace(rank, address);
      } finally {
        progress.endStall();
      }
      synchronized (Heap.LOCK) {
        GRANTED.remove(address);
      }
    }
  }
}

package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.ArrayList;
import java.util.List;
import java.util.function.LongSupplier;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Stamps;
import scifs.jvm.runtime.heap.Twins;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.type.Allocator;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.StaticFields;

/**
 * Publishes a store of a long array to a plain field without giving the array an address.
 *
 * <p>Even a handle reserves the whole size of its array, and the previous one stays alive until the
 * field has been overwritten. A growing collection would thus leave a trail of ever larger tables
 * that no other JVM reads, and the moments of the publications would decide whether the next fits.
 *
 * <p>The field gets this JVM's <em>voucher</em> instead. That is one small object, which stands for
 * whichever long array the field has here, so replacing one table by the next changes nothing in
 * the heap. A voucher has no mirror, so the field is unresolved in all other JVMs. One that loads
 * it asks this JVM to <em>name</em> the array, and loads it again.
 *
 * <p>All methods require the heap's lock unless they say otherwise.
 */
final class Deferrals {
  /** Each deferral keeps its holder and its array until the next collection. */
  private static final int DEFERRALS_MAX = 64;

  /** A field to which this JVM has written its voucher. It may have been overwritten since. */
  private static final class Deferral implements LongSupplier {
    /** Only this mirror has the array, so it must not be evicted. */
    private final Object holder;

    private final Field field;
    private final long slot;

    Deferral(Block block, Field field) {
      holder = block.mirror;
      this.field = field;
      slot = block.address + field.sharedOffset;
    }

    boolean hasVoucher() {
      return isOwnVoucher(U.getLong(Twins.of(slot)));
    }

    /** Replaces the voucher by the address of the field's value. Returns that, or else zero. */
    @Override
    public long getAsLong() {
      if (!hasVoucher()) {
        return 0;
      }
      Object value = U.getReference(StaticFields.baseOf(holder), field.localOffset);
      long address = Naming.name(value, holder, field, null);
      // If another JVM has stored to the field, its value wins, and a refresh is going to load it.
      // The log needs no further entry, because the voucher has made the field unresolved.
      boolean isReplaced = U.compareAndSetLong(null, slot, voucher, address);
      if (isReplaced) {
        U.putLongVolatile(null, Twins.of(slot), address);
      }
      PENDING.remove(this);
      return isReplaced ? address : 0;
    }
  }

  private static final List<Deferral> PENDING = new ArrayList<>();

  /** Zero until the first deferral. */
  private static long voucher;

  private Deferrals() {}

  /** Returns whether a twin is this JVM's voucher. */
  @ForceInline
  static boolean isOwnVoucher(long twin) {
    return twin == voucher && twin != 0;
  }

  /** Returns what the heap gets for a new value of a field: the voucher, or the value's address. */
  static long refer(Object value, Block block, Field field) {
    if (Demand.isLong(value) && defer(value, block, field)) {
      return voucher;
    }
    return Naming.name(value, block.mirror, field, null);
  }

  @DontInline
  private static boolean defer(Object array, Block block, Field field) {
    boolean isWorthwhile =
        Peers.answering() > 0
            && Addresses.find(array) == 0
            && !Demand.edgeTo(array, block.mirror, field).isWanted();
    if (!isWorthwhile) {
      return false;
    }
    dropOverwritten();
    if (PENDING.size() == DEFERRALS_MAX) {
      return false;
    }
    if (voucher == 0) {
      long address = Allocator.voucher();
      Stamps.set(address, Stamps.voucher(Peers.rank()));
      Roots.pin(address);
      voucher = address;
    }
    PENDING.add(new Deferral(block, field));
    return true;
  }

  private static void dropOverwritten() {
    for (int i = PENDING.size() - 1; i >= 0; i--) {
      if (!PENDING.get(i).hasVoucher()) {
        PENDING.remove(i);
      }
    }
  }

  /**
   * Serves a JVM that has found the voucher in a field. Returns the address that replaces it, or
   * zero if the field has changed meanwhile. The caller must not hold the lock.
   */
  static long nameRequested(long slot) {
    Deferral requested = null;
    synchronized (Heap.LOCK) {
      for (Deferral deferral : PENDING) {
        if (deferral.slot == slot) {
          requested = deferral;
        }
      }
    }
    return requested == null ? 0 : Heap.retrying(requested);
  }

  /** Ends each deferral for whose array the heap has room, so that its holder can be collected. */
  static void giveUpAll() {
    dropOverwritten();
    for (int i = PENDING.size() - 1; i >= 0; i--) {
      Heap.attempt(PENDING.get(i));
    }
  }
}

package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.function.LongPredicate;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Bits;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Twins;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Phase;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;
import scifs.jvm.runtime.type.StaticFields;

/**
 * Moves state between a mirror, its {@link Twins} and the heap. All methods require the heap's
 * lock. Other threads may be using the mirror, so they store only what has changed, and never to
 * its neighbours.
 */
final class Replicas {
  /** For each size of elements, a word with the lowest bit of each. */
  private static final long[] LOWEST_BITS = {
    0x0101_0101_0101_0101L, 0x0001_0001_0001_0001L, 0x0000_0001_0000_0001L, 1
  };

  private Replicas() {}

  private static long wholeWords(long bytes) {
    return (bytes + Long.BYTES - 1) & -Long.BYTES;
  }

  private static void retainTwins(Object mirror, long address) {
    long bytes = Block.sizeOf(mirror);
    if (bytes > 0) {
      Twins.retain(address, bytes);
    }
  }

  /** Fills a new mirror from the heap. References are resolved only if they have a mirror. */
  @DontInline
  static void load(Object mirror, long address) {
    retainTwins(mirror, address);
    Changes.watch(mirror, address);
    long data = address + Header.BYTES;
    if (mirror instanceof Object[] elements) {
      for (int i = 0; i < elements.length; i++) {
        loadReference(elements, Jdk.elementOffset(i), data + (long) i * Long.BYTES);
      }
    } else if (Jdk.isArray(mirror)) {
      long bytes = wholeWords(Block.elementBytes(mirror));
      U.copyMemory(data, Twins.of(data), bytes);
      U.copyMemory(null, Twins.of(data), mirror, Jdk.ARRAY_BASE, bytes);
    } else {
      loadFields((SharedObject) mirror, address);
    }
  }

  private static void loadFields(SharedObject mirror, long address) {
    Object base = StaticFields.baseOf(mirror);
    int gaps = 0;
    for (Field field : Shape.layoutOf(mirror).fields) {
      long slot = address + field.sharedOffset;
      if (!field.isReplicated()) {
        continue;
      }
      if (!field.isReference) {
        long bits = Bits.get(null, slot, field.sizeShift);
        Bits.put(null, Twins.of(slot), field.sizeShift, bits);
        Bits.put(base, field.localOffset, field.sizeShift, bits);
      } else if (!loadReference(base, field.localOffset, slot)) {
        gaps |= Names.gapBit(field.sharedOffset);
      }
    }
    if (gaps != 0) {
      mirror.$scifs$gaps = gaps;
    }
  }

  /** Returns whether the reference is resolved. */
  private static boolean loadReference(Object base, long localOffset, long slot) {
    long target = U.getLong(slot);
    Object value = target == 0 ? null : Mirrors.find(target);
    boolean isResolved = target == 0 || value != null;
    U.putLong(Twins.of(slot), isResolved ? target : Twins.UNRESOLVED);
    U.putReference(base, localOffset, value);
    return isResolved;
  }

  /**
   * Copies a frozen object to the heap, and gives what it refers to an address. Returns false if
   * that has to be repeated once further objects are frozen.
   */
  @DontInline
  static boolean store(Object object, long address, Origin origin) {
    long data = address + Header.BYTES;
    boolean isComplete = true;
    if (object instanceof Object[] elements) {
      for (int i = 0; i < elements.length; i++) {
        storeReference(data + (long) i * Long.BYTES, elements[i], object, null, origin);
      }
    } else if (Jdk.isArray(object)) {
      long bytes = wholeWords(Block.elementBytes(object));
      U.copyMemory(object, Jdk.ARRAY_BASE, null, Twins.of(data), bytes);
      storeUnlessZero(data, bytes);
    } else {
      for (Field field : Shape.layoutOf(object).fields) {
        long slot = address + field.sharedOffset;
        if (field.isReference) {
          Object value = U.getReference(object, field.localOffset);
          isComplete &= storeReference(slot, value, object, field, origin) || field.isReplicated();
        } else {
          long bits = Bits.get(object, field.localOffset, field.sizeShift);
          Bits.put(null, Twins.of(slot), field.sizeShift, bits);
          Bits.put(null, slot, field.sizeShift, bits);
        }
      }
    }
    return isComplete;
  }

  /**
   * A lasting heap must never lead to a handle, so this stores null and returns false for one. The
   * holder starts out dirty, so a later round publishes the real value of a replicated slot.
   */
  private static boolean storeReference(
      long slot, Object value, Object holder, Field field, Origin origin) {
    long target = Naming.name(value, holder, field, origin);
    boolean mustWait = Peers.isLasting() && target != 0 && Addresses.phaseOf(value) == Phase.NAMED;
    U.putLong(Twins.of(slot), mustWait ? 0 : target);
    U.putLong(slot, mustWait ? 0 : target);
    return !mustWait;
  }

  /**
   * Fills a new array from its twins. Skipping zeros leaves a page to the node that first uses it.
   */
  private static void storeUnlessZero(long data, long bytes) {
    long end = data + bytes;
    long start = data;
    while (start < end) {
      long pageEnd = Math.min(end, (start | (Heap.PAGE_BYTES - 1)) + 1);
      while (start < pageEnd && U.getLong(Twins.of(start)) == 0) {
        start += Long.BYTES;
      }
      U.copyMemory(Twins.of(start), start, pageEnd - start);
      start = pageEnd;
    }
  }

  /** Makes a stored object shared, with clean blocks. */
  @DontInline
  static void activate(Object object, long address) {
    retainTwins(object, address);
    Changes.watch(object, address);
    Addresses.setPhase(object, Phase.SHARED);
    if (!Jdk.isArray(object)) {
      // Only the heap has the volatile fields from now on, and the old values would retain garbage.
      for (Field field : Shape.layoutOf(object).fields) {
        if (field.isVolatile && field.isReference) {
          U.putReference(object, field.localOffset, null);
        }
      }
    }
  }

  /** Returns whether this JVM has changed a block. */
  @DontInline
  static boolean isChanged(Block block) {
    Object mirror = block.mirror;
    if (block.layout != null) {
      for (Field field : block.layout.fields) {
        if (field.isReplicated() && isChanged(block, field)) {
          return true;
        }
      }
      return false;
    }
    long twins = Twins.of(block.start());
    int words = (int) (wholeWords(block.bytes) / Long.BYTES);
    if (mirror instanceof Object[] elements) {
      int first = block.number * Block.REFERENCES;
      for (int i = 0; i < words; i++) {
        if (!isUnchanged(elements[first + i], U.getLong(twins + (long) i * Long.BYTES))) {
          return true;
        }
      }
      return false;
    }
    long local = block.localOffset();
    for (int i = 0; i < words; i++) {
      long offset = (long) i * Long.BYTES;
      if (U.getLong(mirror, local + offset) != U.getLong(twins + offset)) {
        return true;
      }
    }
    return false;
  }

  private static boolean isChanged(Block block, Field field) {
    Object base = StaticFields.baseOf(block.mirror);
    long twin = Twins.of(block.address + field.sharedOffset);
    if (field.isReference) {
      return !isUnchanged(U.getReference(base, field.localOffset), U.getLong(twin));
    }
    int shift = field.sizeShift;
    return Bits.get(base, field.localOffset, shift) != Bits.get(null, twin, shift);
  }

  /** Returns whether this JVM has changed a boolean field in a block. */
  static boolean hasChangedFlag(Block block) {
    if (block.hasFlag()) {
      for (Field field : block.layout.fields) {
        if (field.isReplicated() && field.isBoolean() && isChanged(block, field)) {
          return true;
        }
      }
    }
    return false;
  }

  /** Writes this JVM's changes of a block to the heap. */
  @DontInline
  static void publish(Block block) {
    Changes.log(block.address, block.number);
    Object mirror = block.mirror;
    if (mirror instanceof Object[] elements) {
      int first = block.number * Block.REFERENCES;
      int end = (int) Math.min(elements.length, (long) first + Block.REFERENCES);
      for (int i = first; i < end; i++) {
        long slot = block.address + Header.BYTES + (long) i * Long.BYTES;
        publishReference(block, elements[i], null, slot);
      }
    } else if (block.layout == null) {
      publishElements(block);
    } else {
      publishFields(block);
    }
  }

  private static void publishFields(Block block) {
    Object base = StaticFields.baseOf(block.mirror);
    for (Field field : block.layout.fields) {
      long slot = block.address + field.sharedOffset;
      if (!field.isReplicated()) {
        continue;
      }
      if (field.isReference) {
        publishReference(block, U.getReference(base, field.localOffset), field, slot);
      } else {
        publishPrimitive(base, field.localOffset, slot, field.sizeShift);
      }
    }
  }

  @ForceInline
  static void publishPrimitive(Object base, long localOffset, long slot, int shift) {
    long bits = Bits.get(base, localOffset, shift);
    if (bits != Bits.get(null, Twins.of(slot), shift)) {
      Bits.put(null, slot, shift, bits);
      Bits.put(null, Twins.of(slot), shift, bits);
    }
  }

  private static void publishElements(Block block) {
    Object array = block.mirror;
    int shift = block.elementShift;
    int bytes = block.bytes;
    long local = block.localOffset();
    long start = block.start();
    for (int word = 0; word < bytes; word += Long.BYTES) {
      long own = U.getLong(array, local + word);
      long difference = own ^ U.getLong(Twins.of(start + word));
      if (hasNoZeroElement(difference, shift)) {
        U.putLong(start + word, own);
        U.putLong(Twins.of(start + word), own);
      } else if (difference != 0) {
        for (int i = word; i < Math.min(bytes, word + Long.BYTES); i += 1 << shift) {
          publishPrimitive(array, local + i, start + i, shift);
        }
      }
    }
  }

  /** A word can be copied as a whole if all of its elements have changed. */
  @ForceInline
  private static boolean hasNoZeroElement(long word, int shift) {
    long lowest = LOWEST_BITS[shift];
    long highest = lowest << ((Byte.SIZE << shift) - 1);
    return ((word - lowest) & ~word & highest) == 0;
  }

  private static void publishReference(Block block, Object value, Field field, long slot) {
    if (isUnchanged(value, U.getLong(Twins.of(slot)))) {
      return;
    }
    long target =
        field == null
            ? Naming.name(value, block.mirror, null, null)
            : Deferrals.refer(value, block, field);
    if (Peers.isLasting() && value != null && Addresses.phaseOf(value) != Phase.SHARED) {
      // Such a heap must never lead to a handle, so the block waits until the object is shared.
      Changes.markDirty(block.mirror, block.address, block.number);
      return;
    }
    U.putLongRelease(null, slot, target);
    U.putLong(Twins.of(slot), target);
  }

  /** Returns whether the local value of a reference is the one that its twin stands for. */
  static boolean isUnchanged(Object value, long twin) {
    if (value == null) {
      return twin == 0 || twin == Twins.UNRESOLVED;
    }
    if (Deferrals.isOwnVoucher(twin)) {
      return Demand.isLong(value);
    }
    // The mirror of an address may have another address, if the two objects are equivalent.
    return twin > Twins.OVERWRITTEN
        && (Addresses.find(value) == twin || Mirrors.peek(twin) == value);
  }

  /** Loads the changes that other JVMs have made to a block. */
  @DontInline
  static void refresh(Block block) {
    Object mirror = block.mirror;
    long address = block.address;
    if (mirror instanceof Object[] elements) {
      int first = block.number * Block.REFERENCES;
      int end = (int) Math.min(elements.length, (long) first + Block.REFERENCES);
      for (int i = first; i < end; i++) {
        long slot = address + Header.BYTES + (long) i * Long.BYTES;
        refreshReference(elements, Jdk.elementOffset(i), slot);
      }
    } else if (block.layout == null) {
      refreshElements(block);
    } else {
      Object base = StaticFields.baseOf(mirror);
      for (Field field : block.layout.fields) {
        long slot = address + field.sharedOffset;
        if (field.isReplicated() && field.isReference) {
          refreshReference(mirror, field.localOffset, slot);
        } else if (field.isReplicated()) {
          refreshPrimitive(base, field.localOffset, slot, field.sizeShift);
        }
      }
    }
  }

  private static void refreshElements(Block block) {
    Object array = block.mirror;
    int shift = block.elementShift;
    int bytes = block.bytes;
    long local = block.localOffset();
    long start = block.start();
    for (int word = 0; word < bytes; word += Long.BYTES) {
      long master = U.getLong(start + word);
      long twin = U.getLong(Twins.of(start + word));
      if (hasNoZeroElement(master ^ twin, shift) && U.getLong(array, local + word) == twin) {
        U.putLong(array, local + word, master);
        U.putLongRelease(null, Twins.of(start + word), master);
      } else if (master != twin) {
        for (int i = word; i < Math.min(bytes, word + Long.BYTES); i += 1 << shift) {
          refreshPrimitive(array, local + i, start + i, shift);
        }
      }
    }
  }

  @ForceInline
  static void refreshPrimitive(Object base, long localOffset, long slot, int shift) {
    long bits = Bits.get(null, slot, shift);
    long twin = Bits.get(null, Twins.of(slot), shift);
    if (bits != twin) {
      // If both sides have changed, the stores have raced, and the local one counts as the later.
      if (Bits.get(base, localOffset, shift) == twin) {
        Bits.put(base, localOffset, shift, bits);
      }
      U.storeFence();
      Bits.put(null, Twins.of(slot), shift, bits);
    }
  }

  static void refreshReference(Object mirror, long localOffset, long slot) {
    long twin = U.getLong(Twins.of(slot));
    long target = U.getLong(slot);
    if (target == twin || twin == Twins.UNRESOLVED || twin == Twins.OVERWRITTEN) {
      return;
    }
    Object base = StaticFields.baseOf(mirror);
    Object old = U.getReference(base, localOffset);
    Object value = target == 0 ? null : Mirrors.find(target);
    if (!isUnchanged(old, twin)) {
      U.putLongVolatile(null, Twins.of(slot), Twins.OVERWRITTEN);
    } else if (target != 0 && value == null) {
      unresolve(mirror, localOffset, slot, old);
    } else {
      U.compareAndSetReference(base, localOffset, old, value);
      U.putLongVolatile(null, Twins.of(slot), target);
    }
  }

  /** A reader that finds the null must also find out that it is not a real one. */
  private static void unresolve(Object mirror, long localOffset, long slot, Object old) {
    if (mirror instanceof SharedObject object) {
      object.$scifs$gaps |= Names.gapBit((int) (slot - object.$scifs$address));
    }
    U.putLongVolatile(null, Twins.of(slot), Twins.UNRESOLVED);
    U.compareAndSetReference(StaticFields.baseOf(mirror), localOffset, old, null);
  }

  /** Drops a mirror's references to the chosen objects, so that the JVM can reclaim those. */
  static void forgetReferences(Object mirror, long address, LongPredicate isChosen) {
    if (mirror instanceof Object[] elements) {
      for (int i = 0; i < elements.length; i++) {
        long slot = address + Header.BYTES + (long) i * Long.BYTES;
        forgetReference(mirror, Jdk.elementOffset(i), slot, isChosen);
      }
    } else if (mirror instanceof SharedObject) {
      for (Field field : Shape.layoutOf(mirror).fields) {
        if (field.isReplicated() && field.isReference) {
          forgetReference(mirror, field.localOffset, address + field.sharedOffset, isChosen);
        }
      }
    }
  }

  private static void forgetReference(
      Object mirror, long localOffset, long slot, LongPredicate isChosen) {
    Object value = U.getReference(StaticFields.baseOf(mirror), localOffset);
    long twin = U.getLong(Twins.of(slot));
    boolean isInHeap = value != null && isUnchanged(value, twin) && !Deferrals.isOwnVoucher(twin);
    if (isInHeap && isChosen.test(twin)) {
      unresolve(mirror, localOffset, slot, value);
    }
  }
}

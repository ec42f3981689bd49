package scifs.jvm.runtime.barrier;

import java.util.Objects;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.mirror.Changes;
import scifs.jvm.runtime.mirror.Pressure;
import scifs.jvm.runtime.mirror.Slot;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Shape;

/** What the barriers of plain references call if their holder is shared. */
public final class References {
  private References() {}

  /** Loads a field that has null in the mirror. The offset is that in the heap. */
  @DontInline
  public static Object resolve(SharedObject mirror, int offset) {
    return slotAt(mirror, offset).getReference();
  }

  @DontInline
  public static Object resolve(Object[] array, int index) {
    return slotAt(array, index).getReference();
  }

  @CalledByC1
  public static void afterStore(SharedObject mirror, int offset, Object value) {
    Changes.afterStore(mirror);
    if (value == null ? (mirror.$scifs$gaps & Names.gapBit(offset)) != 0 : Pressure.isSpilling()) {
      afterRareStore(mirror, offset, value);
    }
  }

  @DontInline
  private static void afterRareStore(SharedObject mirror, int offset, Object value) {
    slotAt(mirror, offset).afterStoringPlainly(value);
  }

  @DontInline
  public static void afterStore(Object[] array, int index, Object value) {
    long data = Elements.data(array, Marks.ofArray(array));
    long offset = (long) index * Long.BYTES;
    Changes.afterStore(array, data, offset);
    if (value == null
        ? Slot.hasLostNull(array, Jdk.elementOffset(index), data + offset)
        : Pressure.isSpilling()) {
      afterRareStore(array, index, value);
    }
  }

  @DontInline
  private static void afterRareStore(Object[] array, int index, Object value) {
    slotAt(array, index).afterStoringPlainly(value);
  }

  @ForceInline
  static Slot slotAt(SharedObject mirror, int offset) {
    return Slot.ofField(mirror, Shape.layoutOf(mirror).referenceAt(offset));
  }

  @ForceInline
  static Slot slotAt(Object[] array, int index) {
    long data = Elements.data(array, Marks.ofArray(array));
    return Slot.ofElement(array, data, Jdk.elementOffset(index));
  }

  /** Replaces a plain load in a class that relies on more than the memory model promises. */
  @ForceInline
  public static Object getVolatile(Object[] array, int index) {
    Object value = array[index];
    return Marks.ofArray(array) >= 0 ? value : getShared(array, index);
  }

  @DontInline
  private static Object getShared(Object[] array, int index) {
    return slotAt(array, index).getReferenceVolatile();
  }

  @DontInline
  public static void putVolatile(Object[] array, int index, Object value) {
    Objects.checkIndex(index, array.length);
    if (Epochs.open(array)) {
      array[index] = value;
      Epochs.close();
    } else {
      slotAt(array, index).putReferenceVolatile(value);
    }
  }

  /** Does what the barrier of a load does, for code that is not rewritten. */
  @ForceInline
  static Object get(Object[] array, int index) {
    Object value = array[index];
    return value != null || Marks.ofArray(array) >= 0 ? value : resolve(array, index);
  }

  @ForceInline
  static void put(Object[] array, int index, Object value) {
    array[index] = value;
    if (Marks.ofArray(array) < 0) {
      afterStore(array, index, value);
    }
  }
}

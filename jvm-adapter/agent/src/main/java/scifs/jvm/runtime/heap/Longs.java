package scifs.jvm.runtime.heap;

import java.util.Arrays;
import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.runtime.Native;

/** A short-lived list of addresses. */
public final class Longs {
  private long[] values = new long[16];
  private int size;

  public Longs() {}

  public void add(long value) {
    if (size == values.length) {
      grow();
    }
    values[size++] = value;
  }

  @DontInline
  private void grow() {
    values = Arrays.copyOf(values, size * 2);
  }

  public void addAll(Longs others) {
    for (int i = 0; i < others.size; i++) {
      add(others.values[i]);
    }
  }

  /** Removes one occurrence of a value, which must be present. The order may change. */
  public void remove(long value) {
    int index = size - 1;
    while (values[index] != value) {
      index--;
    }
    size--;
    values[index] = values[size];
  }

  /** The list must not be empty. */
  public long removeLast() {
    size--;
    return values[size];
  }

  public long[] toArray() {
    return Arrays.copyOf(values, size);
  }

  public int size() {
    return size;
  }

  /** Returns the distinct values in ascending order. */
  public long[] toSortedSet() {
    // Compiling the JDK's sort would cost each JVM a second of processor time.
    return size < 2 ? toArray() : Native.sortDistinct(values, size);
  }

  public boolean contains(long value) {
    for (int i = 0; i < size; i++) {
      if (values[i] == value) {
        return true;
      }
    }
    return false;
  }
}

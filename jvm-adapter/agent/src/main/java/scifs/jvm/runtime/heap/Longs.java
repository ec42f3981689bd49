package scifs.jvm.runtime.heap;

import java.util.Arrays;

/** A short-lived list of addresses. */
public final class Longs {
  private long[] values = new long[16];
  private int size;

  public Longs() {}

  public void add(long value) {
    if (size == values.length) {
      values = Arrays.copyOf(values, size * 2);
    }
    values[size++] = value;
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

  public long[] toArray() {
    return Arrays.copyOf(values, size);
  }
}

package scifs.jvm.runtime;

import java.util.Arrays;

/** A short-lived list of addresses. */
final class Longs {
  private long[] values = new long[16];
  private int size;

  void add(long value) {
    if (size == values.length) {
      values = Arrays.copyOf(values, size * 2);
    }
    values[size++] = value;
  }

  /** Removes one occurrence of a value. */
  void remove(long value) {
    int index = size - 1;
    while (values[index] != value) {
      index--;
    }
    values[index] = values[--size];
  }

  long[] toArray() {
    return Arrays.copyOf(values, size);
  }
}

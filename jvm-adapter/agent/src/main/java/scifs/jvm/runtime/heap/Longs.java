package scifs.jvm.runtime.heap;

import java.util.Arrays;
import jdk.internal.vm.annotation.DontInline;

/** A short-lived list of addresses. */
public final class Longs {
  private long[] values = new long[16];
  private int size;

  public Longs() {}

  /** Returns an empty list for each {@link Lane}. */
  public static Longs[] perLane() {
    Longs[] lists = new Longs[Lane.COUNT];
    for (int i = 0; i < lists.length; i++) {
      lists[i] = new Longs();
    }
    return lists;
  }

  public static Longs concatenate(Longs[] lists) {
    Longs all = new Longs();
    for (Longs list : lists) {
      all.addAll(list);
    }
    return all;
  }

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

  public long[] toArray() {
    return Arrays.copyOf(values, size);
  }
}

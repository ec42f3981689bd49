package scifs.jvm.gateway;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;

/** The copies of this JVM's files that other JVMs read from, so that a write can update them. */
final class FileCopies {
  /** Data from a file that has been read ahead, or copied from a mapping. */
  interface Copy {
    void onFileChanged();
  }

  private static volatile boolean exist;

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Table {
    /** Refers weakly to the copies, so that a file that is never closed can still be collected. */
    static final Map<Copy, Object> KEYS = new WeakHashMap<>();
  }

  private FileCopies() {}

  static boolean exist() {
    return exist;
  }

  static void add(Object fileKey, Copy copy) {
    synchronized (Table.KEYS) {
      Table.KEYS.put(copy, fileKey);
      exist = true;
    }
    // A deferred write would reach the copy too late.
    Descriptor.stopDeferring(fileKey);
  }

  static void remove(Copy copy) {
    synchronized (Table.KEYS) {
      Table.KEYS.remove(copy);
      exist = !Table.KEYS.isEmpty();
    }
  }

  static List<Copy> of(Object fileKey) {
    List<Copy> copies = new ArrayList<>();
    synchronized (Table.KEYS) {
      for (Map.Entry<Copy, Object> entry : Table.KEYS.entrySet()) {
        if (entry.getValue().equals(fileKey)) {
          copies.add(entry.getKey());
        }
      }
    }
    return copies;
  }

  static void update(Object fileKey) {
    for (Copy copy : of(fileKey)) {
      copy.onFileChanged();
    }
  }
}

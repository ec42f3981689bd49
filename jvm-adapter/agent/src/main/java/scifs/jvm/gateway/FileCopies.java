package scifs.jvm.gateway;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.BasicFileAttributeView;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.locks.LockSupport;
import scifs.jvm.runtime.heap.ServiceThread;

/**
 * The copies of this JVM's files that other JVMs read from. A write through the JDK updates them.
 * The writes of other processes and of native code show only in a file's attributes.
 */
final class FileCopies {
  /** Data from a file that has been read ahead, or copied from a mapping. */
  interface Copy {
    void onFileChanged();
  }

  /** The file of a copy, and its attributes when the copy was last known to be current. */
  private static final class Source {
    /** Two writes within this time can leave the same timestamp. */
    private static final long TIMESTAMP_MILLIS = 20;

    final Object fileKey;
    private final BasicFileAttributeView view;

    /** Null if the attributes could not show a further change. */
    private List<Object> version;

    Source(Object fileKey, Path path) {
      this.fileKey = fileKey;
      view = Files.getFileAttributeView(path, BasicFileAttributeView.class);
    }

    /** Returns whether the file may have changed since the previous call. */
    synchronized boolean hasChanged() {
      BasicFileAttributes attributes;
      try {
        attributes = view.readAttributes();
      } catch (IOException deleted) {
        return false;
      }
      if (!fileKey.equals(attributes.fileKey())) {
        return false;
      }
      List<Object> previous = version;
      List<Object> current = List.of(attributes.size(), attributes.lastModifiedTime());
      long age = System.currentTimeMillis() - attributes.lastModifiedTime().toMillis();
      version = Math.abs(age) > TIMESTAMP_MILLIS ? current : null;
      return !current.equals(previous);
    }
  }

  private static final long CHECK_INTERVAL_NANOS = 500_000_000;

  private static volatile boolean exist;

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Table {
    /** Refers weakly to the copies, so that a file that is never closed can still be collected. */
    static final Map<Copy, Source> SOURCES = new WeakHashMap<>();

    /** A check must not return while another is still applying the change that it has found. */
    static final Object CHECK_LOCK = new Object();

    static boolean isChecking;
  }

  private FileCopies() {}

  static boolean exist() {
    return exist;
  }

  /** Must be called before the copy is filled. */
  static void add(Object fileKey, Path path, Copy copy) {
    Source source = new Source(fileKey, path);
    synchronized (Table.SOURCES) {
      Table.SOURCES.put(copy, source);
      exist = true;
      if (!Table.isChecking) {
        Table.isChecking = true;
        new ServiceThread("scifs-file-copies", FileCopies::checkPeriodically).start();
      }
    }
    // A deferred write would reach the copy too late.
    Descriptor.stopDeferring(fileKey);
    source.hasChanged();
  }

  static void remove(Copy copy) {
    synchronized (Table.SOURCES) {
      Table.SOURCES.remove(copy);
      exist = !Table.SOURCES.isEmpty();
    }
  }

  static List<Copy> of(Object fileKey) {
    List<Copy> copies = new ArrayList<>();
    synchronized (Table.SOURCES) {
      for (Map.Entry<Copy, Source> entry : Table.SOURCES.entrySet()) {
        if (entry.getValue().fileKey.equals(fileKey)) {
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

  /** Updates the copies whose files have changed without the JDK. */
  static void check() {
    if (!exist) {
      return;
    }
    synchronized (Table.CHECK_LOCK) {
      Map<Copy, Source> sources;
      synchronized (Table.SOURCES) {
        sources = new HashMap<>(Table.SOURCES);
      }
      for (Map.Entry<Copy, Source> entry : sources.entrySet()) {
        if (entry.getValue().hasChanged()) {
          entry.getKey().onFileChanged();
        }
      }
    }
  }

  private static void checkPeriodically() {
    while (true) {
      LockSupport.parkNanos(CHECK_INTERVAL_NANOS);
      check();
    }
  }
}

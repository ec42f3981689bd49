package scifs.jvm.job;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import scifs.jvm.patch.Redirect;

/**
 * Counts the processors of the whole job, so that a program and the JDK's pools start enough
 * threads for it.
 *
 * <p>Each JVM reports its own while it joins the job. Asking the others later could deadlock,
 * because the JDK needs the count in the initializer of {@code ForkJoinPool}, for which the threads
 * that answer may be waiting too.
 */
public final class Processors {
  /** The result in this JVM, or zero until it is known. */
  private static volatile int total;

  private static int own;

  /** The keys are equal for JVMs that run on the same processors. */
  private final Map<String, Integer> bySet = new HashMap<>();

  private int missingJvms;

  Processors(int jvms) {
    missingJvms = jvms;
  }

  @Redirect(
      value = "java/lang/Runtime.availableProcessors",
      applicationOnly = true,
      alsoIn = {"java/util/concurrent/Executors", "java/util/concurrent/ForkJoinPool"})
  public static int availableProcessors(Runtime runtime) {
    Objects.requireNonNull(runtime);
    if (!Job.isActive() || Job.size() == 1) {
      return runtime.availableProcessors();
    }
    if (total == 0) {
      total = Job.current().processors.awaitTotal();
    }
    return total;
  }

  /** Returns the number of processors that this JVM had when it joined the job. */
  static int own() {
    return own;
  }

  /** Adds the processors of this JVM, which must not have joined the job yet. */
  void addOwn() throws IOException {
    String set = read("/proc/sys/kernel/random/boot_id");
    for (String line : read("/proc/self/status").split("\n")) {
      if (line.startsWith("Cpus_allowed:")) {
        set = set.concat(line);
      }
    }
    own = Runtime.getRuntime().availableProcessors();
    synchronized (this) {
      bySet.put(set, own);
      missingJvms--;
      notifyAll();
    }
  }

  private static String read(String path) throws IOException {
    try (InputStream in = new FileInputStream(path)) {
      return new String(in.readAllBytes(), StandardCharsets.ISO_8859_1);
    }
  }

  private synchronized int awaitTotal() {
    boolean isInterrupted = false;
    while (missingJvms > 0) {
      isInterrupted |= Job.waitUninterruptibly(this);
    }
    Job.restoreInterrupt(isInterrupted);
    int sum = 0;
    for (int count : bySet.values()) {
      sum += count;
    }
    return sum;
  }
}

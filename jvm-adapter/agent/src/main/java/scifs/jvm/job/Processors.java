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

  /** The processors of one JVM. The set is equal for JVMs that run on the same ones. */
  private record Share(String set, int count) {}

  private final Share[] byRank;
  private int missingJvms;

  Processors(int jvms) {
    byRank = new Share[jvms];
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

  /** Adds the processors of this JVM, which must not have joined the job yet. */
  void addOwn(int rank) throws IOException {
    String set = read("/proc/sys/kernel/random/boot_id");
    for (String line : read("/proc/self/status").split("\n")) {
      if (line.startsWith("Cpus_allowed:")) {
        set = set.concat(line);
      }
    }
    synchronized (this) {
      byRank[rank] = new Share(set, Runtime.getRuntime().availableProcessors());
      missingJvms--;
      notifyAll();
    }
  }

  private static String read(String path) throws IOException {
    try (InputStream in = new FileInputStream(path)) {
      return new String(in.readAllBytes(), StandardCharsets.ISO_8859_1);
    }
  }

  private synchronized Share[] awaitAll() {
    boolean isInterrupted = false;
    while (missingJvms > 0) {
      isInterrupted |= Job.waitUninterruptibly(this);
    }
    Job.restoreInterrupt(isInterrupted);
    return byRank;
  }

  private int awaitTotal() {
    Map<String, Integer> bySet = new HashMap<>();
    int sum = 0;
    for (Share share : awaitAll()) {
      sum += bySet.putIfAbsent(share.set, share.count) == null ? share.count : 0;
    }
    return sum;
  }

  /** Returns the processors of each rank. JVMs that run on the same ones divide them. */
  int[] awaitEach() {
    Share[] shares = awaitAll();
    int[] counts = new int[shares.length];
    for (int rank = 0; rank < shares.length; rank++) {
      int jvms = 0;
      for (Share other : shares) {
        jvms += other.set.equals(shares[rank].set) ? 1 : 0;
      }
      counts[rank] = Math.max(1, shares[rank].count / jvms);
    }
    return counts;
  }
}

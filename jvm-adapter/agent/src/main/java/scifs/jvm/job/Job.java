package scifs.jvm.job;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.jdk.Updates;
import scifs.jvm.runtime.mirror.NamedObjects;
import scifs.jvm.runtime.mirror.Services;

/** The state that all JVMs of a job share. */
public final class Job {
  private static final long POLL_MILLIS = 2;

  private static Job current;
  private static int rank;
  private static int size;
  private static long salt;
  private static Node here;
  private static boolean hasLastingHeap;

  final Node[] nodes;
  final Balancer balancer;
  final PlacementRule[] rules;
  final Processors processors;
  final Console console = new Console();
  final ThreadTable threads = new ThreadTable();
  final Environment environment = new Environment();

  /** The job looks for chatty threads, and applies what earlier runs have found. */
  final boolean isLearning;

  /** Is null, or "spread" or "remote" to give the tasks of each worker a fixed rank. */
  final String taskMode;

  /** The sites whose threads start on rank 0, or null if the job does not learn. */
  volatile String[] keptSites;

  /** Orders the changes of the JDK's settings, which each JVM applies to its own copy. */
  final Object settingsLock = new Object();

  /** The same for system properties, which the JDK may change while it applies another setting. */
  final Object propertiesLock = new Object();

  private final String name;
  private final String jdk = Runtime.version().toString();
  private final long clockOrigin = Clock.origin();
  private final Map<String, Object> singletons = new HashMap<>();
  private int joined;

  private Job(String name, int size, String placement, String image) {
    this.name = name;
    balancer = new Balancer(size);
    processors = new Processors(size);
    rules = PlacementRule.parse(placement);
    isLearning = size > 1 && !"0".equals(System.getenv("SCIFS_JVM_LEARN"));
    taskMode = System.getenv("SCIFS_JVM_TASKS");
    keptSites = isLearning ? Verdicts.load(image) : null;
    nodes = new Node[size];
    for (int i = 0; i < size; i++) {
      nodes[i] = new Node();
    }
  }

  /** Creates the job on rank 0, or waits until that has happened. */
  static void join(String id, int ownRank, int ownSize, String image)
      throws InterruptedException, IOException {
    hasLastingHeap = Boolean.parseBoolean(Startup.take("scifs.lastingHeap", "false"));
    Services.start(ownRank, ownSize, hasLastingHeap);
    Checkpoints.initialize();
    // A restarted job takes over the monitors of its predecessor.
    if (ownRank == 0 && hasLastingHeap && !Native.isRestartable()) {
      AbandonedMonitors.report();
    }
    String name = "java job " + id;
    String placement = Startup.take("scifs.place", "");
    Job job = ownRank == 0 ? new Job(name, ownSize, placement, image) : null;
    if (job != null) {
      NamedObjects.bind(name, job, true);
    }
    while (job == null && (job = (Job) NamedObjects.lookup(name)) == null) {
      Thread.sleep(POLL_MILLIS);
    }
    if (Runtime.Version.parse(job.jdk).feature() != Runtime.version().feature()) {
      throw Heap.fail(
          "rank 0 runs Java "
              + job.jdk
              + ", but rank "
              + ownRank
              + " runs "
              + Runtime.version()
              + "; set JAVA_HOME to the same JDK everywhere");
    }
    Clock.synchronize(job.clockOrigin);
    job.processors.addOwn(ownRank);
    rank = ownRank;
    size = ownSize;
    salt = (long) id.hashCode() << 44;
    here = job.nodes[ownRank];
    current = job;
    new SharedClassPool().install();
    Updates.setBroadcast(address -> Settings.everywhere(() -> Updates.refresh(address)));
    synchronized (job) {
      if (++job.joined == ownSize) {
        job.unbind();
      }
    }
    if (ownRank == 0 && ownSize > 1) {
      new ServiceThread("scifs-requests", here::serve).start();
      new ServiceThread("scifs-output", job.console::pump).start();
    }
  }

  /** From here on, only the JVMs keep the job's objects alive. */
  void unbind() {
    NamedObjects.bind(name, null, true);
  }

  public static boolean isActive() {
    return current != null;
  }

  /** Returns whether other jobs may use the heap, at the same time or later. */
  public static boolean hasLastingHeap() {
    return hasLastingHeap;
  }

  static Job current() {
    return current;
  }

  public static int rank() {
    return rank;
  }

  /** Returns a number that differs between jobs, and whose lower 44 bits are zero. */
  static long salt() {
    return salt;
  }

  public static int size() {
    return size;
  }

  public static Node here() {
    return here;
  }

  public static Node first() {
    return current.nodes[0];
  }

  public static Node node(int rank) {
    return current.nodes[rank];
  }

  /** Returns the rank of a JVM, or -1 if it belongs to another job that uses the same heap. */
  public static int rankOf(Node node) {
    return Arrays.asList(current.nodes).indexOf(node);
  }

  /** Returns the first candidate that any JVM has offered under this name. */
  public static Object shared(String key, Object candidate) {
    return current.singleton(key, candidate);
  }

  /** Prints a warning, unless any JVM has printed one on this topic. */
  public static void warnOnce(String topic, String message) {
    Object first = new Object();
    if (current.singleton("warning about " + topic, first) == first) {
      System.err.println("scifs: " + message);
    }
  }

  /** Runs a task in every JVM, and returns the results in the order of the ranks. */
  public static <T> List<T> callEverywhere(Node.Task<T> task) {
    List<T> results = new ArrayList<>();
    for (Node node : current.nodes) {
      results.add(node.call(task));
    }
    return results;
  }

  synchronized Object singleton(String key, Object candidate) {
    Object existing = singletons.putIfAbsent(key, candidate);
    return existing != null ? existing : candidate;
  }

  /** Waits on a monitor that the caller holds, and returns whether it was interrupted. */
  public static boolean waitUninterruptibly(Object monitor) {
    try {
      monitor.wait();
      return false;
    } catch (InterruptedException e) {
      return true;
    }
  }

  /** Restores an interrupt that {@link #waitUninterruptibly} has consumed. */
  public static void restoreInterrupt(boolean wasInterrupted) {
    if (wasInterrupted) {
      Threads.interruptHere(Thread.currentThread());
    }
  }
}

package scifs.jvm.gateway;

import java.nio.channels.Selector;
import java.nio.channels.ServerSocketChannel;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import scifs.jvm.job.Job;
import scifs.jvm.job.ThreadInternals;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.mirror.Promotion;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * Starts a thread beside the selector or the listening channel that its task refers to, where using
 * it needs no forwarding. Only the first such thread is affected, so that workers still spread.
 */
public final class Affinity {
  private static final int OBJECTS_MAX = 128;
  private static final int DEPTH_MAX = 6;

  /** The job has opened a selector. Until then, no task is searched. */
  private static volatile AtomicBoolean isEnabled;

  private Affinity() {}

  private static AtomicBoolean isEnabled() {
    if (isEnabled == null) {
      isEnabled = (AtomicBoolean) Job.shared("has selectors", new AtomicBoolean());
    }
    return isEnabled;
  }

  static void enable() {
    if (Gateway.isActive()) {
      isEnabled().set(true);
    }
  }

  @OnEntry("java/lang/Thread.start(")
  public static void beforeStarting(Thread thread) {
    if (!Gateway.isActive() || thread instanceof ServiceThread || !isEnabled().get()) {
      return;
    }
    List<Object> level = new ArrayList<>(List.of(thread));
    if (ThreadInternals.task(thread) != null) {
      level.add(ThreadInternals.task(thread));
    }
    List<Object> seen = new ArrayList<>(level);
    for (int depth = 0; depth < DEPTH_MAX; depth++) {
      List<Object> next = new ArrayList<>();
      for (Object object : level) {
        if (claim(object)) {
          ThreadContext.of(thread).preferredNode = Job.rankOf(Links.of(object).owner);
          return;
        }
        addReferents(object, seen, next);
      }
      level = next;
    }
  }

  private static boolean claim(Object object) {
    boolean isResource = object instanceof Selector || object instanceof ServerSocketChannel;
    if (!isResource || !Jdk.contains(object.getClass().getModule())) {
      return false;
    }
    Promotion.share(object);
    Link link = Links.of(object);
    boolean isFirst = !link.hasThread;
    link.hasThread = true;
    return isFirst;
  }

  /** Does not enter the JDK's objects, so that a worker does not reach the tasks of its pool. */
  private static void addReferents(Object object, List<Object> seen, List<Object> next) {
    if (Jdk.contains(object.getClass().getModule()) || object.getClass().isArray()) {
      return;
    }
    for (Field field : Shape.of(object.getClass()).layout().fields) {
      if (!field.isReference
          || Jdk.contains(field.owner.getModule())
          || seen.size() >= OBJECTS_MAX) {
        continue;
      }
      Object value = Heap.U.getReference(object, field.localOffset);
      if (value != null && !(value instanceof String) && !containsSame(seen, value)) {
        seen.add(value);
        next.add(value);
      }
    }
  }

  /** An identity map would give each object a hash, which makes a shared array slower. */
  private static boolean containsSame(List<Object> objects, Object wanted) {
    for (Object object : objects) {
      if (object == wanted) {
        return true;
      }
    }
    return false;
  }
}

package scifs.jvm.job;

import java.util.ArrayDeque;
import java.util.IdentityHashMap;
import java.util.Map;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingDeque;
import java.util.concurrent.LinkedBlockingQueue;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.object.Addresses;

/**
 * The idle workers of one {@code ThreadPoolExecutor} in this JVM.
 *
 * <p>It takes milliseconds to pass the lock of the pool's queue to another JVM, which limits a pool
 * to a few hundred tasks per second. Only the crew's <em>leader</em> therefore uses the queue. Once
 * it has a task, the queue's pages are here, so it takes tasks for the other workers too. The pool
 * cannot tell that from each worker having taken its own.
 */
public final class Crew {
  /** A crew exists while it has members. The class's monitor guards this. */
  private static final Map<BlockingQueue<?>, Crew> BY_QUEUE = new IdentityHashMap<>();

  /** A worker that waits until it gets a task or becomes the leader. */
  private static final class Follower {
    private boolean isReleased;
    private Object task;

    /** The task is null if the worker is the next leader. */
    synchronized void release(Object given) {
      task = given;
      isReleased = true;
      notify();
    }

    synchronized Object await() throws InterruptedException {
      while (!isReleased) {
        wait();
      }
      return task;
    }
  }

  private final BlockingQueue<?> queue;

  // The crew's monitor guards these.
  private final ArrayDeque<Follower> followers = new ArrayDeque<>();
  private boolean hasLeader;

  /** The number of workers that use this crew. The class's monitor guards it. */
  private int members;

  private Crew(BlockingQueue<?> queue) {
    this.queue = queue;
  }

  @Redirect(
      value = "java/util/concurrent/BlockingQueue.take",
      onlyIn = "java/util/concurrent/ThreadPoolExecutor")
  public static Object take(BlockingQueue<?> queue) throws InterruptedException {
    if (!Addresses.isShared(queue) || !isPlain(queue)) {
      return queue.take();
    }
    Crew crew = join(queue);
    try {
      Object task = crew.follow();
      return task != null ? task : crew.lead();
    } finally {
      leave(crew);
    }
  }

  /** The application's own queues may care which thread calls which of their methods. */
  private static boolean isPlain(BlockingQueue<?> queue) {
    Class<?> type = queue.getClass();
    return type == LinkedBlockingQueue.class
        || type == ArrayBlockingQueue.class
        || type == LinkedBlockingDeque.class;
  }

  private static synchronized Crew join(BlockingQueue<?> queue) {
    Crew crew = BY_QUEUE.get(queue);
    if (crew == null) {
      crew = new Crew(queue);
      BY_QUEUE.put(queue, crew);
    }
    crew.members++;
    return crew;
  }

  private static synchronized void leave(Crew crew) {
    crew.members--;
    if (crew.members == 0) {
      BY_QUEUE.remove(crew.queue);
    }
  }

  /** Returns a task, or null once the current thread is the leader. */
  private Object follow() throws InterruptedException {
    Follower follower = new Follower();
    synchronized (this) {
      if (!hasLeader) {
        hasLeader = true;
        return null;
      }
      followers.add(follower);
    }
    try {
      return follower.await();
    } catch (InterruptedException e) {
      synchronized (this) {
        if (followers.remove(follower)) {
          throw e;
        }
      }
      // The worker has been released meanwhile, so the interrupt counts as later than that.
      Object task = follower.await();
      Job.restoreInterrupt(true);
      return task;
    }
  }

  private Object lead() throws InterruptedException {
    try {
      Object task = queue.take();
      serveFollowers();
      return task;
    } finally {
      passOnLead();
    }
  }

  /** Takes no more tasks than this JVM can run at once, because others may have idle processors. */
  private synchronized void serveFollowers() {
    for (int taken = 1; taken < Processors.own() && !followers.isEmpty(); taken++) {
      Object task = queue.poll();
      if (task == null) {
        return;
      }
      followers.remove().release(task);
    }
  }

  private synchronized void passOnLead() {
    hasLeader = !followers.isEmpty();
    if (hasLeader) {
      followers.remove().release(null);
    }
  }
}

package scifs.jvm.job;

import scifs.jvm.job.EarlyInstances.Order;
import scifs.jvm.runtime.type.ClassPool;

/**
 * The state of one class in the whole job. While one JVM runs the initializer, a thread of each
 * other JVM that needs the class waits in {@link #claim}, and creates {@link EarlyInstances}.
 */
final class ClassRecord implements ClassPool.Entry {
  private enum State {
    LOADED,
    INITIALIZING,
    INITIALIZED,
    FAILED
  }

  private final String name;
  private Object statics;
  private State state = State.LOADED;
  private int initializingRank;

  ClassRecord(String name) {
    this.name = name;
  }

  @Override
  public synchronized boolean isInitialized() {
    return state == State.INITIALIZED;
  }

  @Override
  public synchronized Object statics(Object candidate) {
    return statics != null ? statics : (statics = candidate);
  }

  @Override
  public boolean claim(Class<?> type) {
    while (true) {
      Order order;
      synchronized (this) {
        order = awaitOrder(type);
        if (order == null) {
          return claimIfFirst();
        }
      }
      // This may initialize a subclass, and so block, which must not keep others from the record.
      order.fill();
      synchronized (this) {
        order.isFilled = true;
        notifyAll();
      }
    }
  }

  /** Returns null once no JVM is running the initializer. */
  private Order awaitOrder(Class<?> type) {
    boolean isInterrupted = false;
    Order order = null;
    while (state == State.INITIALIZING && order == null) {
      order = EarlyInstances.takeOrder(type);
      if (order == null) {
        isInterrupted |= Job.waitUninterruptibly(this);
      }
    }
    Job.restoreInterrupt(isInterrupted);
    return order;
  }

  private boolean claimIfFirst() {
    if (state == State.FAILED) {
      throw new NoClassDefFoundError("Could not initialize class " + name);
    }
    boolean isFirst = state == State.LOADED;
    if (isFirst) {
      state = State.INITIALIZING;
      initializingRank = Job.rank();
      SlowInitializers.begin(this, name);
    }
    return isFirst;
  }

  /** Returns the JVM that is running the initializer, or null if that is this one or none. */
  synchronized Node initializingElsewhere() {
    boolean isElsewhere = state == State.INITIALIZING && initializingRank != Job.rank();
    return isElsewhere ? Job.node(initializingRank) : null;
  }

  /** Waits until an order has been filled, or the initializer has ended before that began. */
  synchronized void awaitFilling(Order order) {
    notifyAll();
    boolean isInterrupted = false;
    while (!order.isFilled && (order.isTaken || state == State.INITIALIZING)) {
      isInterrupted |= Job.waitUninterruptibly(this);
    }
    Job.restoreInterrupt(isInterrupted);
  }

  @Override
  public synchronized void complete(boolean isSuccessful) {
    SlowInitializers.end(this);
    state = isSuccessful ? State.INITIALIZED : State.FAILED;
    notifyAll();
  }
}

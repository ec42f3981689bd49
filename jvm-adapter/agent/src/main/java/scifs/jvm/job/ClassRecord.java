package scifs.jvm.job;

import scifs.jvm.runtime.type.ClassPool;

/** The state of one class in the whole job. */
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
  public synchronized boolean claim() {
    boolean isInterrupted = false;
    while (state == State.INITIALIZING) {
      isInterrupted |= Job.waitUninterruptibly(this);
    }
    Job.restoreInterrupt(isInterrupted);
    if (state == State.FAILED) {
      throw new NoClassDefFoundError("Could not initialize class " + name);
    }
    boolean isFirst = state == State.LOADED;
    state = isFirst ? State.INITIALIZING : state;
    return isFirst;
  }

  @Override
  public synchronized void complete(boolean isSuccessful) {
    state = isSuccessful ? State.INITIALIZED : State.FAILED;
    notifyAll();
  }
}

package scenarios;

import programs.Suite;

/**
 * An initializer waits for the user of a subclass that it has not finished initializing. The user's
 * JVM has begun to initialize only the superclass, so none of its threads can create the mirror.
 */
public final class BlockedSubclass {
  private static class Base {
    static final int FIRST = Suite.compute(new Finished()::hashCode);
    static final int SECOND = Suite.compute(new Unfinished()::hashCode);
  }

  private static final class Finished extends Base {}

  private static final class Unfinished extends Base {}

  public static void main(String[] args) {
    new Unfinished();
  }
}

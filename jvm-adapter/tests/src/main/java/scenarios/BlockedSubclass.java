package scenarios;

import java.io.PrintStream;
import java.util.concurrent.CountDownLatch;
import programs.Suite;

/**
 * An initializer waits for the user of a subclass that it has not finished initializing. The user's
 * JVM has begun to initialize only the superclass, so none of its threads can create the mirror.
 */
public final class BlockedSubclass {
  private static final CountDownLatch MAY_END = new CountDownLatch(1);

  private static class Base {
    static final int FIRST = Suite.compute(new Finished()::hashCode);
    static final Thread USER = handOut(new Unfinished());
  }

  private static final class Finished extends Base {}

  private static final class Unfinished extends Base {}

  private static Thread handOut(Object instance) {
    Thread user =
        Suite.spawn(() -> {
          instance.hashCode();
          MAY_END.countDown();
        });
    Suite.failure(MAY_END::await);
    return user;
  }

  /** The initializer stops waiting once it has been reported, and so turns out to be just slow. */
  public static void main(String[] args) throws InterruptedException {
    System.setErr(
        new PrintStream(System.err, true) {
          @Override
          public void println(String line) {
            super.println(line);
            if (line.contains("static initializer")) {
              MAY_END.countDown();
            }
          }
        });
    new Unfinished();
    Base.USER.join();
  }
}

package litmus;

import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE;
import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE_INTERESTING;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.openjdk.jcstress.annotations.Actor;
import org.openjdk.jcstress.annotations.Arbiter;
import org.openjdk.jcstress.annotations.JCStressTest;
import org.openjdk.jcstress.annotations.Outcome;
import org.openjdk.jcstress.annotations.State;
import org.openjdk.jcstress.infra.results.II_Result;

/** An object that reaches another JVM is complete there, and stays one object. */
public final class Publication {
  private Publication() {}

  /** The reader follows references that the writer has created in its own JVM. */
  @JCStressTest
  @State
  @Outcome(id = "-1, -1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 2", expect = ACCEPTABLE_INTERESTING)
  public static class OfAGraph {

    static final class Link {
      int value;
      Link next;
    }

    volatile Link head;

    @Actor
    public void writer() {
      Link first = new Link();
      first.value = 1;
      first.next = new Link();
      first.next.value = 2;
      first.next.next = first;
      Delay.random();
      head = first;
    }

    @Actor
    public void reader(II_Result r) {
      Delay.random();
      Link seen = head;
      r.r1 = seen == null ? -1 : seen.value;
      r.r2 = seen == null || seen.next.next != seen ? -1 : seen.next.value;
    }
  }

  /** Storing null is a change, even over a reference that the writer has never loaded. */
  @JCStressTest
  @State
  @Outcome(id = "0, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 0", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "0, 0", expect = ACCEPTABLE)
  public static class OfNull {

    Object reference = new Object();
    volatile int flag;

    @Actor
    public void writer() {
      Delay.random();
      reference = null;
      flag = 1;
    }

    @Actor
    public void reader(II_Result r) {
      r.r2 = reference == null ? 0 : 1;
      Delay.random();
      r.r1 = flag;
      r.r2 = reference == null ? 0 : 1;
    }
  }

  /** Both actors end up with the same value, and see what its creator has stored in it. */
  @JCStressTest
  @State
  @Outcome(id = "1, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "2, 2", expect = ACCEPTABLE_INTERESTING)
  public static class ThroughAMap {

    final Map<String, int[]> map = new ConcurrentHashMap<>();

    @Actor
    public void first(II_Result r) {
      r.r1 = offer(1);
    }

    @Actor
    public void second(II_Result r) {
      r.r2 = offer(2);
    }

    private int offer(int value) {
      Delay.random();
      return map.computeIfAbsent("key", key -> new int[] {value})[0];
    }
  }

  /**
   * Another JVM first uses an object while its creator changes it in a compiled loop. The outcome
   * is the creator's count, and the visitor's mark if it has found the object.
   */
  @JCStressTest
  @State
  @Outcome(id = "20000, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "20000, 0", expect = ACCEPTABLE)
  public static class UnderARunningCreator {

    static final class Counter {
      int count;
      int mark;
    }

    volatile Counter counter;
    boolean isVisited;

    @Actor
    public void creator() {
      Counter own = new Counter();
      counter = own;
      for (int i = 0; i < 20_000; i++) {
        own.count++;
      }
      Delay.random();
    }

    @Actor
    public void visitor() {
      Delay.random();
      Counter seen = counter;
      if (seen != null) {
        seen.mark = 1;
        isVisited = true;
      }
    }

    @Arbiter
    public void check(II_Result r) {
      r.r1 = counter.count;
      r.r2 = isVisited == (counter.mark == 1) ? counter.mark : -1;
    }
  }
}

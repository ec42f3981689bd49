package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Every way out of synchronized code passes the runtime the token that it got on the way in. */
@ExtendWith(FakeRuntime.class)
class MonitorRewriterTest {
  private static final Program LOCKS =
      Program.compile(
          """
          class Main {
            static int nested(Object outer, Object inner, int divisor) {
              synchronized (outer) {
                synchronized (inner) { return 6 / divisor; }
              }
            }
            synchronized long divide(int divisor) {
              if (divisor < 0) return -1;
              return 6 / divisor;
            }
            static long onInstance(int divisor) { return new Main().divide(divisor); }
            static synchronized void onClass() {}
            static void signal(Object lock) throws InterruptedException {
              lock.wait(1);
              lock.notifyAll();
            }
            public String toString() { return "main"; }
          }
          """);

  private final Sandbox sandbox = new Sandbox(LOCKS);

  private static void assertEvents(String expected) {
    assertEquals(expected, String.join(", ", FakeRuntime.EVENTS));
  }

  @Test
  void nestedBlocksAreLeftInReverseOrder() throws Throwable {
    assertEquals(3, sandbox.call("nested", "a", "b", 2));
    assertEvents("enter a, entered a, enter b, entered b, poll, exit b, poll, exit a");
  }

  @Test
  void anExceptionLeavesEveryBlock() {
    assertThrows(ArithmeticException.class, () -> sandbox.call("nested", "a", "b", 0));
    assertEvents("enter a, entered a, enter b, entered b, exit b, poll, exit a, poll");
  }

  @ParameterizedTest
  @CsvSource({"-1, -1", "2, 3"})
  void everyReturnLeavesAMethodOnce(int divisor, long result) throws Throwable {
    assertEquals(result, sandbox.call("onInstance", divisor));
    assertEvents("enter main, entered main, poll, exit main");
  }

  @Test
  void anExceptionLeavesAMethodOnce() {
    assertThrows(ArithmeticException.class, () -> sandbox.call("onInstance", 0));
    assertEvents("enter main, entered main, exit main, poll");
  }

  @Test
  void aStaticMethodLocksItsClass() throws Throwable {
    sandbox.call("onClass");
    assertEvents("enter class Main, entered class Main, poll, exit class Main");
  }

  @Test
  void methodsThatLostTheirModifierAreListedForReflection() {
    assertEquals(" divide(I)J=32 onClass()V=40 ", LOCKS.constant("Main", Names.CHANGES));
  }

  @Test
  void waitAndNotifyAreRedirected() {
    assertEquals(List.of("await", "notifyEach"), LOCKS.calls("Main", "signal"));
  }
}

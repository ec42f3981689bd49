package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static scifs.jvm.runtime.heap.Heap.U;

import java.util.List;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** Barriers leave a loop only if that changes neither its results nor its exceptions. */
@ExtendWith(FakeRuntime.class)
class LoopRewriterTest {
  private static final String HOISTED = "$scifs$hoisted";
  private static final String HOISTED_IF_SHARED = "$scifs$hoistedIfShared";
  private static final String NOT_HOISTED = "$scifs$element";

  private static final Program LOOPS =
      Program.compile(
          """
          class Main {
            int[] plain = {1, 2};
            volatile int[] published = {1, 2};

            static long sumRow(int[][] grid, int row, int count) {
              long sum = 0;
              for (int i = 0; i < count; i++) sum += grid[row][i];
              return sum;
            }
            static void fillUntilFailure(int[] array) {
              for (int i = 0; ; i++) array[i] = i + 1;
            }
            static void fillAndCall(int[] array, Runnable task) {
              for (int i = 0; i < 2; i++) { task.run(); array[i] = 7; }
            }
            static int alternate(int[] first, int[] second) {
              int sum = 0;
              int[] current = first;
              for (int i = 0; i < 2; i++) { sum += current[0]; current = second; }
              return sum;
            }
            static int countFailures(int[] array, int count) {
              int failures = 0;
              for (int i = 0; i < count; i++) {
                try { array[i]++; } catch (RuntimeException e) { failures++; }
              }
              return failures;
            }
            int sumPlain() {
              int sum = 0;
              for (int i = 0; i < 2; i++) sum += plain[i];
              return sum;
            }
            int sumPlainAndCall(Runnable task) {
              int sum = 0;
              for (int i = 0; i < 2; i++) { task.run(); sum += plain[i]; }
              return sum;
            }
            int stride = 1;
            static double factor = 2;
            static double scale(double[] array) { return new Main().scaleAll(array); }
            double scaleAll(double[] array) {
              double sum = 0;
              for (int i = 0; i < 2; i++) sum += factor * array[i * stride];
              return sum;
            }
            static int widen(int[] array) { Main main = new Main(); return main.sumWider(array, main); }
            int sumWider(int[] array, Main alias) {
              int sum = 0;
              for (int i = 0; i < 2; i++) { sum += array[stride]; alias.stride++; }
              return sum;
            }
            static void formulas(int[] a, int[] b) {
              a[0] = 1; a[1] = a[0] + a[0]; a[2] = a[1] + a[1]; a[3] = a[2] + a[2];
              b[0] = a[3] + a[0];
            }
            int sumPublished() {
              int sum = 0;
              for (int i = 0; i < 2; i++) sum += published[i];
              return sum;
            }
          }
          """);

  private final Sandbox sandbox = new Sandbox(LOOPS);

  /** Returns the barrier of the last access to an element in a method. */
  private static String barrierIn(String method) {
    Set<String> barriers = Set.of(HOISTED, HOISTED_IF_SHARED, NOT_HOISTED);
    List<String> calls = callsIn(method).stream().filter(barriers::contains).toList();
    return calls.get(calls.size() - 1);
  }

  /** Omits the numbers that tell apart the barriers of different arrays. */
  private static List<String> callsIn(String method) {
    return LOOPS.calls("Main", method).stream()
        .map(name -> name.replaceAll("\\$\\d+$", ""))
        .toList();
  }

  @Test
  void anInvariantRowIsHoistedWhetherLocalOrShared() throws Throwable {
    assertEquals(HOISTED, barrierIn("sumRow"));
    int[] shared = new int[0];
    long data = FakeRuntime.shareArray(shared, 2);
    U.putInt(data, 30);
    U.putInt(data + 4, 40);
    int[][] grid = {{1, 2}, shared};
    assertEquals(3L, sandbox.call("sumRow", grid, 0, 2));
    assertEquals(70L, sandbox.call("sumRow", grid, 1, 2));
  }

  @Test
  void aLoopThatDoesNotRunThrowsNothing() throws Throwable {
    int[][] grid = {null};
    assertEquals(0L, sandbox.call("sumRow", null, 0, 0));
    assertEquals(0L, sandbox.call("sumRow", grid, 0, 0));
    assertEquals(0L, sandbox.call("sumRow", grid, 5, 0));
  }

  @Test
  void aLoopThatRunsThrowsWhatTheExpressionWould() {
    int[][] grid = {null};
    assertThrows(NullPointerException.class, () -> sandbox.call("sumRow", null, 0, 1));
    assertThrows(NullPointerException.class, () -> sandbox.call("sumRow", grid, 0, 1));
    assertThrows(ArrayIndexOutOfBoundsException.class, () -> sandbox.call("sumRow", grid, 5, 1));
  }

  @Test
  void storesBeforeAnExceptionTakeEffectAndNoneAfterIt() {
    int[] shared = new int[0];
    long data = FakeRuntime.shareArray(shared, 2);
    assertThrows(
        ArrayIndexOutOfBoundsException.class, () -> sandbox.call("fillUntilFailure", shared));
    assertEquals(2, U.getInt(data + 4));
    assertEquals(0, U.getInt(data + 8));
  }

  @Test
  void aHandlerWithinTheLoopContinuesIt() throws Throwable {
    assertEquals(HOISTED, barrierIn("countFailures"));
    assertEquals(3, sandbox.call("countFailures", new int[2], 5));
  }

  @Test
  void anArrayThatACallSharesIsSeenAsShared() throws Throwable {
    assertEquals(HOISTED_IF_SHARED, barrierIn("fillAndCall"));
    int[] array = new int[2];
    long[] data = new long[1];
    Runnable shareOnce =
        () -> {
          if (data[0] == 0) {
            data[0] = FakeRuntime.shareArray(array, 2);
          }
        };
    sandbox.call("fillAndCall", array, shareOnce);
    assertEquals(7, U.getInt(data[0] + 4));
    assertArrayEquals(new int[2], array);
  }

  @Test
  void aPrimitiveFieldIsReadOnceUnlessTheLoopAssignsIt() throws Throwable {
    List<String> calls = callsIn("scaleAll");
    assertEquals(HOISTED, calls.get(calls.size() - 1));
    assertEquals(6.0, sandbox.call("scale", new double[] {1, 2}));
    assertEquals(110, sandbox.call("widen", new int[] {1, 10, 100}));
  }

  @Test
  void aLongBlockIsHoistedAndFailsAtTheSameAccess() throws Throwable {
    assertEquals(HOISTED, barrierIn("formulas"));
    int[] shared = new int[0];
    long data = FakeRuntime.shareArray(shared, 4);
    assertThrows(NullPointerException.class, () -> sandbox.call("formulas", shared, null));
    assertEquals(8, U.getInt(data + 12));
    int[] result = new int[1];
    sandbox.call("formulas", shared, result);
    assertEquals(9, result[0]);
  }

  @Test
  void aVariableThatTheLoopAssignsIsNotHoisted() throws Throwable {
    assertEquals(NOT_HOISTED, barrierIn("alternate"));
    assertEquals(11, sandbox.call("alternate", new int[] {1}, new int[] {10}));
  }

  @Test
  void aFieldIsHoistedOnlyIfTheLoopCannotSynchronize() {
    assertEquals(HOISTED, barrierIn("sumPlain"));
    assertEquals(NOT_HOISTED, barrierIn("sumPlainAndCall"));
    assertEquals(NOT_HOISTED, barrierIn("sumPublished"));
  }
}

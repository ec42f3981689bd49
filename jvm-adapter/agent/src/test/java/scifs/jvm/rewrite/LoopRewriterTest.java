package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static scifs.jvm.runtime.heap.Heap.U;

import java.util.List;
import java.util.Set;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import scifs.jvm.runtime.object.Marks;

/** Barriers leave a loop only if that changes neither its results nor its exceptions. */
@ExtendWith(FakeRuntime.class)
class LoopRewriterTest {
  private static final String HOISTED = "$scifs$hoisted";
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
            static int incrementLast(int[] array, int index) {
              while (true) {
                try { array[index]++; return index; } catch (IndexOutOfBoundsException e) { index--; }
              }
            }
            static void fillBoth(int[] first, long[] second) {
              // The multiplications keep this from being a sweep.
              for (int i = 0; i < 2; i++) { first[i * 1] = 7; second[i * 1] = 8; }
            }
            static int sumPositive(int[] array) {
              int sum = 0;
              for (int i = 0; i < array.length; i++) if (array[i] > 0) sum += array[i];
              return sum;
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

  @BeforeEach
  void discardTheEventsOfTheInitializer() throws ClassNotFoundException {
    Class.forName("Main", true, sandbox);
    FakeRuntime.EVENTS.clear();
  }

  /** Returns the barrier of the last access to an element in a method. */
  private static String barrierIn(String method) {
    Set<String> barriers = Set.of(HOISTED, NOT_HOISTED);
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
  void anInvariantRowIsHoistedWhetherLocalOrPaged() throws Throwable {
    assertEquals(HOISTED, barrierIn("sumRow"));
    int[] paged = new int[0];
    long data = FakeRuntime.pageArray(paged, 2);
    U.putInt(data, 30);
    U.putInt(data + 4, 40);
    int[][] grid = {{1, 2}, paged};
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
    int[] paged = new int[0];
    long data = FakeRuntime.pageArray(paged, 2);
    assertThrows(
        ArrayIndexOutOfBoundsException.class, () -> sandbox.call("fillUntilFailure", paged));
    assertEquals(2, U.getInt(data + 4));
    assertEquals(0, U.getInt(data + 8));
  }

  @Test
  void aHandlerWithinTheLoopContinuesIt() throws Throwable {
    assertEquals(HOISTED, barrierIn("incrementLast"));
    assertEquals(1, sandbox.call("incrementLast", new int[2], 5));
    assertEquals(3, sandbox.call("countFailures", new int[2], 5));
  }

  @Test
  void aLoopWithABranchInItsBodyIsNotHoisted() throws Throwable {
    assertEquals(NOT_HOISTED, barrierIn("sumPositive"));
    assertEquals(4, sandbox.call("sumPositive", new int[] {1, -2, 3}));
  }

  @Test
  void anUnresolvedRowIsResolvedOnceBeforeTheLoop() throws Throwable {
    int[][] grid = new int[1][];
    FakeRuntime.shareArray(grid);
    FakeRuntime.leaveElementUnresolved(grid, 0, new int[] {1, 2});
    assertEquals(3L, sandbox.call("sumRow", grid, 0, 2));
    assertEquals(List.of("resolve element 0"), FakeRuntime.EVENTS);
  }

  @Test
  void anArrayThatACallSharesIsSeenAsShared() throws Throwable {
    assertEquals(NOT_HOISTED, barrierIn("fillAndCall"));
    int[] array = new int[2];
    Runnable shareAfterFirstStore =
        () -> {
          if (array[0] != 0) {
            FakeRuntime.shareArray(array);
          }
        };
    sandbox.call("fillAndCall", array, shareAfterFirstStore);
    assertArrayEquals(new int[] {7, 7}, array);
    assertEquals(List.of("store element 1 of size 4"), FakeRuntime.EVENTS);
  }

  @Test
  void aHoistedLoopRecordsItsStoresOnceANewGenerationHasSharedTheArray() throws Throwable {
    assertEquals(HOISTED, barrierIn("fillBoth"));
    int[] shared = new int[2];
    FakeRuntime.shareArray(shared);
    long[] late = new long[2];
    // The observer does what another thread could do between the two iterations.
    FakeRuntime.observer =
        event -> {
          if (event.equals("store element 1 of size 4")) {
            FakeRuntime.shareArray(late);
            Marks.generation--;
          }
        };
    sandbox.call("fillBoth", shared, late);
    assertArrayEquals(new long[] {8, 8}, late);
    assertEquals(
        List.of(
            "store element 0 of size 4", "store element 1 of size 4", "store element 1 of size 8"),
        FakeRuntime.EVENTS);
  }

  @Test
  void aNewGenerationDoesNotMakeALocalArrayShared() throws Throwable {
    int[] shared = new int[2];
    FakeRuntime.shareArray(shared);
    FakeRuntime.observer = event -> Marks.generation--;
    sandbox.call("fillBoth", shared, new long[2]);
    assertEquals(
        List.of("store element 0 of size 4", "store element 1 of size 4"), FakeRuntime.EVENTS);
  }

  @Test
  void anIndexMayUseFieldsWhetherOrNotTheLoopAssignsThem() throws Throwable {
    List<String> calls = callsIn("scaleAll");
    assertEquals(HOISTED, calls.get(calls.size() - 1));
    assertEquals(6.0, sandbox.call("scale", new double[] {1, 2}));
    assertEquals(110, sandbox.call("widen", new int[] {1, 10, 100}));
  }

  @Test
  void aLongBlockIsHoistedAndFailsAtTheSameAccess() throws Throwable {
    assertEquals(HOISTED, barrierIn("formulas"));
    int[] paged = new int[0];
    long data = FakeRuntime.pageArray(paged, 4);
    assertThrows(NullPointerException.class, () -> sandbox.call("formulas", paged, null));
    assertEquals(8, U.getInt(data + 12));
    int[] result = new int[1];
    sandbox.call("formulas", paged, result);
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

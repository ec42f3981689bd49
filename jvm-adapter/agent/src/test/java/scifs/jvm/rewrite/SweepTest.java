package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.JumpInsnNode;
import org.objectweb.asm.tree.MethodNode;
import scifs.jvm.image.ImageParts;

/** A loop over a range of an array records all of its stores at once, however it ends. */
@ExtendWith(FakeRuntime.class)
class SweepTest {
  private static final Program LOOPS =
      Program.compile(
          """
          class Main {
            static void fill(int[] array, int from, int to) {
              for (int i = from; i < to; i++) array[i] = 7;
            }
            static void fillRowBackwards(long[] matrix, int row, int width) {
              for (int i = width - 1; i >= 0; i--) matrix[row * width + i] = 7;
            }
            static void fillRows(int[][] grid) {
              for (int i = 0; i < grid.length; i++) for (int j = 0; j < 2; j++) grid[i][j] = 7;
            }
            static double fillBetweenWideVariables(double value, double[] array) {
              long count = array.length;
              double[] other = array;
              for (int i = 0; i < count; i++) array[i] = value;
              return other[0] + count;
            }
            static String divide(int[] array, int[] divisors) {
              int i = 0;
              double sum = 0;
              try {
                for (; i < array.length; i++) { array[i] = 6 / divisors[i]; sum += array[i]; }
              } catch (ArithmeticException e) {
                return i + " " + sum;
              }
              return "no failure";
            }
            static int copyUntilZero(int[] from, int[] to) {
              int value;
              int i = 0;
              while ((value = from[i]) != 0) to[i++] = value;
              return value + i;
            }
            static void fillLocked(int[] array, Object lock) {
              synchronized (lock) { for (int i = 0; i < 3; i++) array[i] = 7; }
            }
            static void scatter(int[] array, int[] indexes) {
              for (int i = 0; i < indexes.length; i++) array[indexes[i]] = 7;
            }
            static void zigzag(int[] array) {
              int at = 0;
              for (int i = 0; i < 1; i++) { at += 2; array[at] = 7; at -= 2; }
            }
            static void cancel(int[] array) {
              for (int i = 1, j = 0; i < 2; i++, j++) array[i - j] = 7;
            }
          }
          """);

  private final Sandbox sandbox = new Sandbox(LOOPS);

  private static <T> T shared(T array) {
    FakeRuntime.shareArray(array);
    return array;
  }

  private static void assertEvents(String... events) {
    assertEquals(List.of(events), FakeRuntime.EVENTS);
  }

  @Test
  void aRangeIsRecordedOnceAndOnlyForASharedArray() throws Throwable {
    sandbox.call("fill", new int[5], 1, 4);
    int[] array = shared(new int[5]);
    sandbox.call("fill", array, 1, 4);
    assertArrayEquals(new int[] {0, 7, 7, 7, 0}, array);
    assertEvents("sweep from 1 to 4 of size 4");
  }

  @Test
  void anIndexMayFallAndHaveAnOffset() throws Throwable {
    sandbox.call("fillRowBackwards", shared(new long[9]), 1, 3);
    assertEvents("sweep from 5 to 2 of size 8");
  }

  @Test
  void eachRowIsRecordedByItself() throws Throwable {
    int[][] grid = {shared(new int[2]), new int[2], shared(new int[2]), null};
    assertThrows(NullPointerException.class, () -> sandbox.call("fillRows", (Object) grid));
    assertEvents("sweep from 0 to 2 of size 4", "sweep from 0 to 2 of size 4");
  }

  @Test
  void anExceptionIsPassedOnOnceTheStoresAreRecorded() {
    int[] array = shared(new int[3]);
    assertThrows(ArrayIndexOutOfBoundsException.class, () -> sandbox.call("fill", array, 0, 9));
    assertEvents("sweep from 0 to 3 of size 4");
  }

  @Test
  void aHandlerAroundTheLoopSeesItsVariables() throws Throwable {
    assertEquals("2 5.0", sandbox.call("divide", shared(new int[4]), new int[] {2, 3, 0, 1}));
    assertEvents("sweep from 0 to 2 of size 4");
  }

  @Test
  void wideVariablesSurviveTheLoop() throws Throwable {
    assertEquals(2.5, sandbox.call("fillBetweenWideVariables", 0.5, shared(new double[2])));
  }

  @Test
  void aVariableThatTheTestAssignsSurvivesTheLoop() throws Throwable {
    assertEquals(2, sandbox.call("copyUntilZero", new int[] {4, 5, 0}, shared(new int[3])));
    assertEvents("sweep from 0 to 2 of size 4");
  }

  @Test
  void aFailedSweepIsRecordedBeforeItsMonitorIsReleased() {
    int[] array = shared(new int[2]);
    assertThrows(
        ArrayIndexOutOfBoundsException.class, () -> sandbox.call("fillLocked", array, "lock"));
    assertEvents("enter lock", "entered lock", "sweep from 0 to 2 of size 4", "exit lock", "poll");
  }

  /** The optimizer of Scala lets a loop's test jump straight to the code after the try block. */
  @Test
  void theExitMayLeadToWhereAHandlersVariableHasEnded() throws Throwable {
    String source =
        """
        class Main {
          static int fill(int[] array, int count) {
            {
              int failure = -1;
              try { for (int i = 0; i < count; i++) array[i] = 7; }
              catch (RuntimeException e) { count = failure; }
            }
            return count;
          }
        }
        """;
    ClassNode node = ImageParts.parse(Program.compile(source).read("Main"));
    MethodNode method = node.methods.get(1);
    List<JumpInsnNode> jumps =
        Arrays.stream(method.instructions.toArray())
            .filter(JumpInsnNode.class::isInstance)
            .map(JumpInsnNode.class::cast)
            .toList();
    // The jumps leave the loop, repeat it, and skip the handler.
    jumps.get(0).label = jumps.get(2).label;
    ClassWriter writer = new ClassWriter(0);
    node.accept(writer);
    Sandbox threaded = new Sandbox(new Program(Map.of("Main", writer.toByteArray())));
    assertEquals(2, threaded.call("fill", shared(new int[2]), 2));
    assertEvents("sweep from 0 to 2 of size 4");
  }

  @Test
  void aMethodWithHundredsOfLoopsStillFits() throws Throwable {
    String loop = "for (int i = 0; i < 1; i++) { a[i+o] = 1; b[i+o] = 2; c[i+o] = 3; d[i+o] = 4; }";
    String source =
        "class Main { static void run(int[] a, int[] b, int[] c, int[] d, int o) { %s } }";
    int[] array = new int[1];
    Sandbox.compile(source.formatted(loop.repeat(200))).call("run", array, array, array, array, 0);
    assertEquals(4, array[0]);
  }

  @Test
  void anIndexThatFollowsNoSingleCounterKeepsItsBarrier() throws Throwable {
    sandbox.call("scatter", shared(new int[4]), new int[] {3});
    sandbox.call("zigzag", shared(new int[4]));
    sandbox.call("cancel", shared(new int[4]));
    assertEvents(
        "store element 3 of size 4", "store element 2 of size 4", "store element 1 of size 4");
  }
}

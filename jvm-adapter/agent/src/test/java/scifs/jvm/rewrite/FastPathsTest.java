package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.params.provider.Arguments.arguments;
import static scifs.jvm.runtime.heap.Heap.U;

import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.MethodNode;

/** A fast path adds jumps within an expression, whose frames must verify wherever it stands. */
@ExtendWith(FakeRuntime.class)
class FastPathsTest {
  /** Each method puts a load, whose value is 2, in another place. */
  private static final String PLACES =
      """
      class Data {
        String text;
        String[] texts;
        int[] ints;
        double[] doubles;
        static String global;
      }
      class Base { final int value; Base(long wide, int value) { this.value = value; } }
      class Derived extends Base { Derived(Data d) { super(1L, %1$s); } }
      class Main {
        static Object create(boolean isFilled, String[] texts, int[] ints, double[] doubles) {
          Data d = new Data();
          d.texts = texts;
          d.ints = ints;
          d.doubles = doubles;
          d.text = Data.global = isFilled ? "ab" : null;
          return d;
        }
        static int sum(int i, long l, float f, double d, Object none, int[] array, int last) {
          return (int) (i + l + f + d) + last;
        }
        static int aboveAllTypes(Data d) {
          long wide = 2;
          int unassigned;
          double wider = 4;
          return sum(1, wide, 3f, wider, null, d.ints, %1$s) - 10;
        }
        static int beforeSuper(Data d) { return new Derived(d).value; }
        static int inNew(Data d) { return new Base(1L, %1$s).value; }
        static int inNewAfterJump(Data d) { return new Base(d == null ? 0L : 1L, %1$s).value; }
        static int atJumpTargets(Data d) { return d == null ? %1$s + 1 : d != null ? %1$s : 0; }
        static int inLoop(Data d) {
          int rounds = 0;
          while (%1$s > rounds) rounds++;
          return rounds;
        }
        static int inHandler(Data d) {
          int zero = 0;
          try { return %1$s / zero; } catch (ArithmeticException e) { return %1$s; } finally { zero = %1$s; }
        }
        static int underMonitor(Data d) { synchronized (d) { return %1$s; } }
      }
      """;

  private static final List<String> METHODS =
      List.of(
          "aboveAllTypes",
          "beforeSuper",
          "inNew",
          "inNewAfterJump",
          "atJumpTargets",
          "inLoop",
          "inHandler",
          "underMonitor");

  private static int count(Program program, int opcode) {
    int count = 0;
    for (MethodNode method : program.rewritten("Main").methods) {
      for (AbstractInsnNode instruction : method.instructions) {
        count += method.name.equals("run") && instruction.getOpcode() == opcode ? 1 : 0;
      }
    }
    return count;
  }

  private static void assertTwoEverywhere(Sandbox sandbox, Object data) throws Throwable {
    for (String method : METHODS) {
      assertEquals(2, sandbox.call(method, data), method);
    }
  }

  /** Returns an object with which every load has to call its barrier. */
  private static Object createUnresolved(Sandbox sandbox) throws Throwable {
    String[] texts = new String[2];
    FakeRuntime.shareArray(texts);
    FakeRuntime.leaveElementUnresolved(texts, 1, "ab");
    int[] ints = new int[0];
    U.putInt(FakeRuntime.pageArray(ints, 2) + Integer.BYTES, 2);
    double[] doubles = new double[0];
    U.putDouble(FakeRuntime.pageArray(doubles, 2) + Double.BYTES, 2);
    Object data = sandbox.call("create", false, texts, ints, doubles);
    FakeRuntime.share(data);
    FakeRuntime.leaveUnresolved(data, Names.HEADER_BYTES, "ab");
    Object statics = FakeRuntime.mirror(null, sandbox.loadClass("Data"));
    FakeRuntime.leaveUnresolved(statics, Names.HEADER_BYTES, "ab");
    return data;
  }

  static List<Arguments> loads() {
    return List.of(
        arguments("main.text", Opcodes.GETFIELD),
        arguments("global", Opcodes.GETSTATIC),
        arguments("texts[0]", Opcodes.AALOAD),
        arguments("longs[0]", Opcodes.LALOAD),
        arguments("longs.length", Opcodes.ARRAYLENGTH));
  }

  @ParameterizedTest
  @MethodSource("loads")
  void aMethodKeepsTheJvmsOwnLoadBesideTheBarrier(String load, int opcode) {
    Program program =
        Program.compile(
            """
            class Main {
              String text;
              static String global;
              static void run(Main main, String[] texts, long[] longs) { var value = %s; }
            }
            """
                .formatted(load));
    assertTrue(count(program, opcode) > 0);
    assertEquals(1, program.calls("Main", "run").size());
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "d.text.length()",
        "Data.global.length()",
        "d.texts[1].length()",
        "d.ints[1]",
        "(int) d.doubles[1]",
        "d.ints.length",
        "(d == null ? d.text : Data.global).length()",
        "(d == null ? Data.global : d.texts[1]).length()"
      })
  void bothPathsOfALoadGiveItsValueInEveryPlace(String load) throws Throwable {
    Sandbox sandbox = Sandbox.compile(PLACES.formatted(load));
    String[] texts = {null, "ab"};
    assertTwoEverywhere(
        sandbox, sandbox.call("create", true, texts, new int[] {0, 2}, new double[] {0, 2}));
    assertTwoEverywhere(sandbox, createUnresolved(sandbox));
  }

  /** Returns a program whose method consists almost only of loads of three bytes each. */
  private static Program withLoads(int loads) {
    return Program.compile(
        """
        class Main {
          Main next = this;
          static boolean run(int rounds) {
            Main first = new Main(), last = first;
            for (int i = 0; i < rounds; i++) { %s }
            return last == first;
          }
        }
        """
            .formatted(("last = last" + ".next".repeat(100) + ";").repeat(loads / 100)));
  }

  /** The loop also grows beyond the reach of a short jump. */
  @Test
  void theLongestMethodThatGetsFastPathsStaysWithinTheLimit() throws Throwable {
    int loads = FastPaths.INSTRUCTIONS_MAX - 200;
    Program program = withLoads(loads);
    assertEquals(loads, count(program, Opcodes.GETFIELD));
    assertEquals(true, new Sandbox(program).call("run", 2));
  }

  @Test
  void aMethodNearTheLimitGetsOnlyTheCalls() throws Throwable {
    Program program = withLoads(21_500);
    assertEquals(0, count(program, Opcodes.GETFIELD));
    assertEquals(true, new Sandbox(program).call("run", 2));
  }
}

package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.params.provider.Arguments.arguments;
import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.Array;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;

/** Array instructions work on local and shared arrays, and on paged ones, which look empty. */
@ExtendWith(FakeRuntime.class)
class ArrayBarrierTest {
  private static final String ACCESSES =
      """
      class Main {
        static Object get(%1$s[] array, int index) { return array[index]; }
        static void set(%1$s[] array, int index, %1$s value) { array[index] = value; }
        static int length(%1$s[] array) { return array.length; }
        static void fill(%1$s[] array, %1$s value) {
          // The multiplication keeps this from being a sweep.
          for (int i = 0; i < array.length; i++) array[i * 1] = value;
        }
        static void sweep(%1$s[] array, %1$s value) {
          for (int i = 0; i < array.length; i++) array[i] = value;
        }
      }
      """;

  static List<Arguments> values() {
    return List.of(
        arguments(boolean.class, true),
        arguments(byte.class, (byte) -2),
        arguments(char.class, '\uffee'),
        arguments(short.class, (short) -300),
        arguments(int.class, 1 << 20),
        arguments(long.class, 1L << 40),
        arguments(float.class, 1.5f),
        arguments(double.class, -2.25));
  }

  @ParameterizedTest
  @MethodSource("values")
  void localSharedAndPagedArraysBehaveAlike(Class<?> type, Object value) throws Throwable {
    Sandbox sandbox = Sandbox.compile(ACCESSES.formatted(type));
    Object shared = Array.newInstance(type, 3);
    FakeRuntime.shareArray(shared);
    Object paged = Array.newInstance(type, 0);
    FakeRuntime.pageArray(paged, 3);
    for (Object array : List.of(Array.newInstance(type, 3), shared, paged)) {
      assertEquals(3, sandbox.call("length", array));
      sandbox.call("set", array, 1, value);
      assertNotEquals(value, sandbox.call("get", array, 0));
      assertEquals(value, sandbox.call("get", array, 1));
      assertNotEquals(value, sandbox.call("get", array, 2));
      Object zero = sandbox.call("get", array, 2);
      sandbox.call("fill", array, value);
      assertEquals(value, sandbox.call("get", array, 2));
      sandbox.call("sweep", array, zero);
      assertEquals(zero, sandbox.call("get", array, 2));
      for (int index : new int[] {-1, 3}) {
        Throwable thrown =
            assertThrows(
                ArrayIndexOutOfBoundsException.class,
                () -> sandbox.call("set", array, index, value));
        assertEquals("Index " + index + " out of bounds for length 3", thrown.getMessage());
        assertThrows(ArrayIndexOutOfBoundsException.class, () -> sandbox.call("get", array, index));
      }
    }
    assertThrows(NullPointerException.class, () -> sandbox.call("get", null, 0));
  }

  @ParameterizedTest
  @MethodSource("values")
  void aPrimitiveStoreIsRecordedOnlyIfTheArrayIsSharedAndNotPaged(Class<?> type, Object value)
      throws Throwable {
    Sandbox sandbox = Sandbox.compile(ACCESSES.formatted(type));
    Object paged = Array.newInstance(type, 0);
    FakeRuntime.pageArray(paged, 2);
    for (Object array : List.of(Array.newInstance(type, 2), paged)) {
      sandbox.call("set", array, 1, value);
      sandbox.call("fill", array, value);
      sandbox.call("sweep", array, value);
    }
    assertEquals(List.of(), FakeRuntime.EVENTS);

    Object shared = Array.newInstance(type, 2);
    FakeRuntime.shareArray(shared);
    FakeRuntime.observer = event -> assertEquals(value, Array.get(shared, 1));
    sandbox.call("set", shared, 1, value);
    sandbox.call("fill", shared, value);
    sandbox.call("sweep", shared, value);
    int size = U.arrayIndexScale(shared.getClass());
    String first = "store element 0 of size " + size;
    String second = "store element 1 of size " + size;
    String both = "sweep from 0 to 2 of size " + size;
    assertEquals(List.of(second, first, second, both), FakeRuntime.EVENTS);
  }

  @Test
  void anEmptyLocalArrayIsNotTakenForAPagedOne() throws Throwable {
    Sandbox sandbox = Sandbox.compile(ACCESSES.formatted("int"));
    int[] empty = new int[0];
    assertEquals(0, sandbox.call("length", empty));
    Throwable thrown =
        assertThrows(ArrayIndexOutOfBoundsException.class, () -> sandbox.call("get", empty, 0));
    assertEquals("Index 0 out of bounds for length 0", thrown.getMessage());
    assertThrows(ArrayIndexOutOfBoundsException.class, () -> sandbox.call("set", empty, 0, 1));
  }

  @Test
  void aReferenceStoreIsRecordedOnlyIfItSucceedsInASharedArray() throws Throwable {
    Sandbox sandbox = Sandbox.compile(ACCESSES.formatted("Object"));
    sandbox.call("set", new String[2], 1, "local");
    String[] shared = new String[2];
    FakeRuntime.shareArray(shared);
    assertThrows(ArrayStoreException.class, () -> sandbox.call("set", shared, 1, 7));
    sandbox.call("set", shared, 1, "text");
    sandbox.call("set", shared, 0, null);
    assertArrayEquals(new String[] {null, "text"}, shared);
    assertEquals(List.of("store element 1 = text", "store element 0 = null"), FakeRuntime.EVENTS);
  }

  @Test
  void onlyNullInASharedArrayIsResolved() throws Throwable {
    Sandbox sandbox = Sandbox.compile(ACCESSES.formatted("String"));
    assertNull(sandbox.call("get", new String[2], 1));
    String[] shared = {"own", null};
    FakeRuntime.shareArray(shared);
    FakeRuntime.leaveElementUnresolved(shared, 1, "text");
    assertEquals("own", sandbox.call("get", shared, 0));
    assertEquals("text", sandbox.call("get", shared, 1));
    assertEquals(List.of("resolve element 1"), FakeRuntime.EVENTS);
  }

  @Test
  void theLengthOfAnArrayOfReferencesHasNoBarrier() {
    assertEquals(List.of(), Program.compile(ACCESSES.formatted("int[]")).calls("Main", "length"));
  }

  /** Barriers would make a large table exceed the size limit of a method. */
  @Test
  void anArrayInitializerNeedsNoBarriers() throws Throwable {
    Program program =
        Program.compile("class Main { static Object run() { return new int[][] {{1, 2}, {3}}; } }");
    assertEquals(List.of(), program.calls("Main", "run"));
    assertArrayEquals(new int[][] {{1, 2}, {3}}, (int[][]) new Sandbox(program).call("run"));
  }

  @Test
  void creatingCloningAndCopyingGoThroughTheRuntime() throws Throwable {
    Program program =
        Program.compile(
            """
            class Main {
              static Object run(int[] source) {
                int[] target = new int[source.length];
                System.arraycopy(source, 0, target, 1, 1);
                return target.clone();
              }
            }
            """);
    assertEquals(
        List.of("$scifs$length", "$scifs$new", "copy", "$scifs$clone"),
        program.calls("Main", "run"));
    assertArrayEquals(new int[] {0, 7}, (int[]) new Sandbox(program).call("run", new int[] {7, 8}));
  }

  @Test
  void aNativeMethodOfTheApplicationGetsTheArrayItself() throws Throwable {
    Program program =
        Program.compile(
            """
            class Main {
              static native void hash(byte[] data);
              static void verify() {}
            }
            """);
    String renamed = Names.NATIVE_PREFIX + "hash";
    assertEquals(
        List.of("route", "call", "beforeCall", renamed, "afterCall"),
        program.calls("Main", "hash"));
    new Sandbox(program).call("verify");
  }

  @Test
  void anIntrinsicRunsAsADuplicateForAPagedInputOrASharedOutput() {
    Program jdk = new Program(Map.of());
    assertEquals(
        List.of("isPaged", "isPaged", "equals", "$scifs$duplicate$equals"),
        jdk.calls("java/lang/StringLatin1", "$scifs$guard$equals"));
    assertEquals(
        List.of("isPaged", "isShared", "getChars", "$scifs$duplicate$getChars"),
        jdk.calls("java/lang/StringUTF16", "$scifs$guard$getChars"));
  }
}

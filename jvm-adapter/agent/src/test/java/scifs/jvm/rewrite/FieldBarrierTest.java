package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.params.provider.Arguments.arguments;

import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.object.States;

/** An object has its own plain fields, and calls the runtime only once it is shared. */
@ExtendWith(FakeRuntime.class)
class FieldBarrierTest {
  private static final String BOX =
      """
      class Box { %s %s value; }
      class Main {
        static Object create() { return new Box(); }
        static Object get(Box box) { return box.value; }
        static void set(Box box, %2$s value) { box.value = value; }
      }
      """;

  private static final int FIRST_FIELD = Names.HEADER_BYTES;

  static List<Arguments> values() {
    return List.of(
        arguments("boolean", true),
        arguments("byte", (byte) -2),
        arguments("char", '\uffee'),
        arguments("short", (short) -300),
        arguments("int", 1 << 20),
        arguments("long", 1L << 40),
        arguments("float", 1.5f),
        arguments("double", -2.25),
        arguments("String", "text"));
  }

  /** Returns a list that gets the value of the Java object's own field at each event. */
  private static List<Object> watch(Object box) throws NoSuchFieldException {
    Field field = box.getClass().getDeclaredField("value");
    field.setAccessible(true);
    List<Object> seen = new ArrayList<>();
    FakeRuntime.observer = event -> seen.add(assertDoesNotThrow(() -> field.get(box)));
    return seen;
  }

  @ParameterizedTest
  @ValueSource(strings = {"boolean", "byte", "char", "short", "int", "long", "float", "double"})
  void aLoadOfAPlainPrimitiveHasNoBarrier(String type) {
    String source =
        "class Main { %1$s own; static %1$s all; %1$s get(boolean is) { return is ? own : all; } }";
    assertEquals(List.of(), Program.compile(source.formatted(type)).calls("Main", "get"));
  }

  @ParameterizedTest
  @MethodSource("values")
  void aStoreIsRecordedAfterwardsAndOnlyIfTheObjectIsShared(String type, Object value)
      throws Throwable {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("", type));
    Object local = sandbox.call("create");
    sandbox.call("set", local, value);
    assertEquals(value, sandbox.call("get", local));
    assertEquals(List.of(), FakeRuntime.EVENTS);

    Object shared = sandbox.call("create");
    FakeRuntime.share(shared);
    List<Object> seen = watch(shared);
    sandbox.call("set", shared, value);
    assertEquals(value, sandbox.call("get", shared));
    String event = value instanceof String ? "store field 32 = text" : "store";
    assertEquals(List.of(event), FakeRuntime.EVENTS);
    assertEquals(List.of(value), seen);
  }

  @ParameterizedTest
  @ValueSource(longs = {States.OBSERVED, States.LISTED, -0x7000_0000L})
  void anObjectWithANegativeStateIsLocal(long state) throws Throwable {
    for (String modifier : List.of("", "volatile")) {
      Sandbox sandbox = Sandbox.compile(BOX.formatted(modifier, "int"));
      SharedObject box = (SharedObject) sandbox.call("create");
      box.$scifs$address = state;
      sandbox.call("set", box, 7);
      assertEquals(7, sandbox.call("get", box));
    }
    assertEquals(List.of("open", "close"), FakeRuntime.EVENTS);
  }

  @Test
  void nullIsResolvedOnlyIfTheFieldsOwnGapBitIsSet() throws Throwable {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("", "String"));
    SharedObject box = (SharedObject) sandbox.call("create");
    FakeRuntime.share(box);
    box.$scifs$gaps = ~Names.gapBit(FIRST_FIELD);
    assertNull(sandbox.call("get", box));
    assertEquals(List.of(), FakeRuntime.EVENTS);

    FakeRuntime.leaveUnresolved(box, FIRST_FIELD, "text");
    assertEquals("text", sandbox.call("get", box));
    assertEquals(List.of("resolve field 32"), FakeRuntime.EVENTS);
  }

  @Test
  void aReferenceThatTheObjectHasIsNotResolved() throws Throwable {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("", "String"));
    Object box = sandbox.call("create");
    sandbox.call("set", box, "own");
    FakeRuntime.share(box);
    FakeRuntime.leaveUnresolved(box, FIRST_FIELD, "other");
    assertEquals("own", sandbox.call("get", box));
    assertEquals(List.of(), FakeRuntime.EVENTS);
  }

  /** Otherwise the next load would resolve the value that the heap still has. */
  @Test
  void aStoreOfNullIsRecorded() throws Throwable {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("", "String"));
    Object box = sandbox.call("create");
    FakeRuntime.share(box);
    sandbox.call("set", box, null);
    assertEquals(List.of("store field 32 = null"), FakeRuntime.EVENTS);
  }

  @ParameterizedTest
  @MethodSource("values")
  void mirrorsOfOneAddressShareAVolatileFieldInTheHeap(String type, Object value) throws Throwable {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("volatile", type));
    SharedObject writer = (SharedObject) sandbox.call("create");
    SharedObject reader = (SharedObject) sandbox.call("create");
    sandbox.call("set", reader, value);
    reader.$scifs$address = FakeRuntime.share(writer);
    FakeRuntime.EVENTS.clear();
    assertNotEquals(value, sandbox.call("get", reader), "the local value is stale");
    sandbox.call("set", writer, value);
    assertEquals(value, sandbox.call("get", reader));
    assertEquals(List.of("getVolatile", "open", "putVolatile", "getVolatile"), FakeRuntime.EVENTS);
  }

  @ParameterizedTest
  @MethodSource("values")
  void aLocalVolatileStoreIsEnclosedInOpenAndClose(String type, Object value) throws Throwable {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("volatile", type));
    Object box = sandbox.call("create");
    List<Object> seen = watch(box);
    sandbox.call("set", box, value);
    assertEquals(value, sandbox.call("get", box));
    assertEquals(List.of("open", "close"), FakeRuntime.EVENTS);
    assertNotEquals(value, seen.get(0));
    assertEquals(value, seen.get(1));
  }

  /**
   * A thread that stayed between open and close would hold up every other one that waits for it.
   */
  @Test
  void aVolatileStoreThroughNullThrowsBeforeItOpens() {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("volatile", "int"));
    assertThrows(NullPointerException.class, () -> sandbox.call("set", null, 1));
    assertEquals(List.of(), FakeRuntime.EVENTS);
  }

  @Test
  void aHiddenFieldKeepsItsOwnValue() throws Throwable {
    for (String modifier : List.of("", "volatile")) {
      Sandbox sandbox =
          Sandbox.compile(
              """
              class Base { %1$s int value; }
              class Derived extends Base { %1$s int value; }
              class Main {
                static Object create() { return new Derived(); }
                static int run(Derived both) {
                  both.value = 1;
                  ((Base) both).value = 2;
                  return 10 * both.value + ((Base) both).value;
                }
              }
              """
                  .formatted(modifier));
      Object both = sandbox.call("create");
      FakeRuntime.share(both);
      assertEquals(12, sandbox.call("run", both));
    }
  }

  @Test
  void aFinalFieldIsRecordedOnlyIfItsObjectWasSharedEarly() throws Throwable {
    Program program =
        Program.compile(
            """
            import java.util.function.Consumer;
            class Main {
              final long value;
              final String name;
              Main(Consumer<Object> escape) { escape.accept(this); value = 9; name = "text"; }
              static Object create(Consumer<Object> escape) { return new Main(escape); }
              static long get(Main main) { return main.value; }
              static String name(Main main) { return main.name; }
            }
            """);
    assertEquals(List.of(), program.calls("Main", "get"));
    Sandbox sandbox = new Sandbox(program);
    Consumer<Object> ignore = object -> {};
    assertEquals(9L, sandbox.call("get", sandbox.call("create", ignore)));
    assertEquals(List.of(), FakeRuntime.EVENTS);

    Consumer<Object> share = FakeRuntime::share;
    Object main = sandbox.call("create", share);
    assertEquals(9L, sandbox.call("get", main));
    assertEquals("text", sandbox.call("name", main));
    assertEquals(List.of("store", "store field 40 = text"), FakeRuntime.EVENTS);
  }

  /**
   * The outer instance is stored before the object is initialized, when no method may be called.
   */
  @Test
  void anInnerClassFindsItsOuterInstance() throws Throwable {
    Sandbox sandbox =
        Sandbox.compile(
            """
            class Main {
              int value = 4;
              class Inner { int get() { return value; } }
              static int run() { return new Main().new Inner().get(); }
            }
            """);
    assertEquals(4, sandbox.call("run"));
  }
}

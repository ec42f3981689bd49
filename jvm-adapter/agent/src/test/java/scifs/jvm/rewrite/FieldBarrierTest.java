package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.params.provider.Arguments.arguments;
import static scifs.jvm.runtime.heap.Heap.U;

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

/** A field access goes to the local object or to the shared one, whichever has the state. */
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

  @ParameterizedTest
  @MethodSource("values")
  void mirrorsOfOneAddressShareAFieldThatLocalObjectsKeep(String type, Object value)
      throws Throwable {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("", type));
    SharedObject writer = (SharedObject) sandbox.call("create");
    SharedObject reader = (SharedObject) sandbox.call("create");
    sandbox.call("set", writer, value);
    assertEquals(value, sandbox.call("get", writer));

    reader.$scifs$address = FakeRuntime.share(writer);
    assertNotEquals(value, sandbox.call("get", writer), "the local value is stale");
    sandbox.call("set", writer, value);
    assertEquals(value, sandbox.call("get", reader));
  }

  @ParameterizedTest
  @ValueSource(longs = {States.OBSERVED, States.LISTED, -0x7000_0000L})
  void anObjectWithANegativeStateIsLocal(long state) throws Throwable {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("", "int"));
    SharedObject box = (SharedObject) sandbox.call("create");
    sandbox.call("set", box, 7);
    box.$scifs$address = state;
    assertEquals(7, sandbox.call("get", box));
  }

  @Test
  void aReferenceIsReloadedOnlyAfterItHasChanged() throws Throwable {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("", "String"));
    Object box = sandbox.call("create");
    long slot = FakeRuntime.share(box) + Names.HEADER_BYTES;
    for (String value : List.of("first", "second")) {
      FakeRuntime.REFERENCES.put(slot, value);
      assertEquals(value, sandbox.call("get", box));
      assertEquals(value, sandbox.call("get", box));
    }
    assertEquals(List.of("reload", "reload"), FakeRuntime.EVENTS);
  }

  @Test
  void aVolatileReferenceIsNeverCached() throws Throwable {
    Sandbox sandbox = Sandbox.compile(BOX.formatted("volatile", "String"));
    Object box = sandbox.call("create");
    FakeRuntime.share(box);
    sandbox.call("set", box, "text");
    sandbox.call("get", box);
    sandbox.call("get", box);
    assertEquals(List.of("putVolatile", "getVolatile", "getVolatile"), FakeRuntime.EVENTS);
  }

  @Test
  void aHiddenFieldKeepsItsOwnValue() throws Throwable {
    Sandbox sandbox =
        Sandbox.compile(
            """
            class Base { int value; }
            class Derived extends Base { int value; }
            class Main {
              static Object create() { return new Derived(); }
              static int run(Derived both) {
                both.value = 1;
                ((Base) both).value = 2;
                return 10 * both.value + ((Base) both).value;
              }
            }
            """);
    Object both = sandbox.call("create");
    FakeRuntime.share(both);
    assertEquals(12, sandbox.call("run", both));
  }

  @Test
  void aFinalPrimitiveIsReadLocallyAndAnnouncedIfItsObjectEscapedEarly() throws Throwable {
    Program program =
        Program.compile(
            """
            import java.util.function.Consumer;
            class Main {
              final long value;
              Main(Consumer<Object> escape) { escape.accept(this); value = 9; }
              static Object create(Consumer<Object> escape) { return new Main(escape); }
              static long get(Main main) { return main.value; }
            }
            """);
    assertEquals(List.of(), program.calls("Main", "get"));
    Sandbox sandbox = new Sandbox(program);
    Consumer<Object> escape = FakeRuntime::share;
    SharedObject main = (SharedObject) sandbox.call("create", escape);
    assertEquals(9L, sandbox.call("get", main));
    assertEquals(9L, U.getLong(main.$scifs$address + Names.HEADER_BYTES));
    assertEquals(List.of("onChange"), FakeRuntime.EVENTS);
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

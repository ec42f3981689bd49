package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** A class has one set of static fields and one initialization in the whole job. */
@ExtendWith(FakeRuntime.class)
class StaticsTest {
  @Test
  void theSecondJvmSkipsTheInitializerAndResolvesItsResults() throws Throwable {
    Program program =
        Program.compile(
            """
            class Main {
              static final Object NAME = new StringBuilder("name");
              static final long START = System.nanoTime();
              static int runs;
              static { runs++; }
              static int runs() { return runs; }
              static Object name() { return NAME; }
            }
            """);
    Sandbox first = new Sandbox(program);
    Sandbox second = new Sandbox(program);
    assertEquals(1, first.call("runs"));
    // The real runtime would have filled in the primitive fields that the layout lists.
    assertEquals(0, second.call("runs"));
    assertEquals("NAME;FL32;START;FJ40;runs;SI48;", program.constant("Main", Names.STATIC_LAYOUT));
    assertNull(second.call("name"));
    assertEquals(List.of("store", "complete Main"), FakeRuntime.EVENTS);

    Object mirror = FakeRuntime.mirror(null, second.loadClass("Main"));
    FakeRuntime.leaveUnresolved(mirror, Names.HEADER_BYTES, first.call("name"));
    assertEquals("name", second.call("name").toString());
    assertSame(first.call("name"), second.call("name"));
  }

  @Test
  void aClassWithoutAnInitializerRecordsItsStoresToo() throws Throwable {
    Program program =
        Program.compile(
            """
            class Main {
              static String name;
              static int count;
              static String next() { name = "text"; return name.repeat(++count); }
            }
            """);
    assertEquals("text", new Sandbox(program).call("next"));
    assertEquals(List.of("complete Main", "store field 32 = text", "store"), FakeRuntime.EVENTS);
    assertEquals(" <clinit>()V ", program.constant("Main", Names.CHANGES));
  }

  @Test
  void allJvmsHaveAVolatileFieldInTheHeap() throws Throwable {
    Program program =
        Program.compile(
            """
            class Main {
              static volatile long count;
              static volatile String name = "a";
              static String next() { name = name.concat("b"); return name.repeat((int) ++count); }
            }
            """);
    assertEquals("ab", new Sandbox(program).call("next"));
    assertEquals("abbabb", new Sandbox(program).call("next"));
  }

  @Test
  void aFailedInitializerIsReportedAndRethrown() {
    Sandbox sandbox =
        Sandbox.compile(
            "class Main { static int x = Integer.parseInt(\"\"); static void run() {} }");
    Throwable error = assertThrows(ExceptionInInitializerError.class, () -> sandbox.call("run"));
    assertEquals(NumberFormatException.class, error.getCause().getClass());
    assertEquals(List.of("fail Main"), FakeRuntime.EVENTS);
  }

  @Test
  void aClassWithNativeMethodsIsInitializedOnce() throws Throwable {
    Program program =
        Program.compile(
            """
            class Main {
              static volatile int count = 5;
              static native void work();
              static int next() { return ++count; }
            }
            """);
    assertEquals(6, new Sandbox(program).call("next"));
    assertEquals(7, new Sandbox(program).call("next"));
  }

  @Test
  void constantsOfTheJdkAreNamedInsteadOfShared() {
    Program jdk = new Program(Map.of());
    assertNull(jdk.constant("java/util/Optional", Names.STATIC_LAYOUT));
    assertEquals(
        List.of("<init>", "register", "registerParts"),
        jdk.calls("java/util/Optional", "<clinit>"));
  }

  @Test
  void objectsThatDescribeOneProcessAreNoConstants() {
    List<String> calls = new Program(Map.of()).calls("java/lang/ProcessEnvironment", "<clinit>");
    assertFalse(calls.contains("registerParts"), calls::toString);
  }
}

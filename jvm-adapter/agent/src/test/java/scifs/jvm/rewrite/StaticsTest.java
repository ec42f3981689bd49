package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertEquals;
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
  void theSecondJvmSkipsTheInitializerAndSeesItsResults() throws Throwable {
    Program program =
        Program.compile(
            """
            class Main {
              static int runs;
              static final long START = System.nanoTime();
              static final Object NAME = new StringBuilder("name");
              static { runs++; }
              static int runs() { return runs; }
              static long start() { return START; }
              static Object name() { return NAME; }
            }
            """);
    Sandbox first = new Sandbox(program);
    Sandbox second = new Sandbox(program);
    assertEquals(1, first.call("runs"));
    assertEquals(1, second.call("runs"));
    assertEquals(List.of("complete Main"), FakeRuntime.EVENTS);
    assertEquals(first.call("start"), second.call("start"));
    assertEquals("name", second.call("name").toString());
    assertSame(first.call("name"), second.call("name"));
  }

  @Test
  void aClassWithoutAnInitializerSharesItsFieldsToo() throws Throwable {
    Program program =
        Program.compile("class Main { static int count; static int next() { return ++count; } }");
    assertEquals(1, new Sandbox(program).call("next"));
    assertEquals(2, new Sandbox(program).call("next"));
    assertEquals(" <clinit>()V ", program.constant("Main", Names.CHANGES));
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

  /** Each JVM must load the library. */
  @Test
  void aClassWithNativeMethodsIsInitializedInEveryJvm() throws Throwable {
    Program program =
        Program.compile(
            """
            class Main {
              static int count = 5;
              static native void work();
              static int next() { return ++count; }
            }
            """);
    assertEquals(6, new Sandbox(program).call("next"));
    assertEquals(6, new Sandbox(program).call("next"));
  }

  @Test
  void constantsOfTheJdkAreNamedInsteadOfShared() {
    Program jdk = new Program(Map.of());
    assertNull(jdk.constant("java/util/Optional", Names.STATIC_LAYOUT));
    assertEquals(List.of("<init>", "register"), jdk.calls("java/util/Optional", "<clinit>"));
  }
}

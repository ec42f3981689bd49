package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.List;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import scifs.jvm.image.ImageParts;

/** Each annotation of {@code scifs.jvm.patch} connects its hook as it documents. */
@ExtendWith(FakeRuntime.class)
class PatchesTest {
  private static final String SOURCE =
      """
      import scifs.jvm.patch.*;
      class Target {
        private Target() {}
        static String greet(long times, String name) {
          if (times == 0) return "nobody";
          return times + " " + name;
        }
        private int secret(int factor) { return 7 * factor; }
      }
      class Main {
        static String log = "";
        static String run(long times) {
          String result = Target.greet(times, "Ann");
          return log + result;
        }
        %s
      }
      """;

  private static Sandbox withHooks(String hooks) {
    return Sandbox.compile(SOURCE.formatted(hooks));
  }

  @Test
  void everyTargetThatThisJdkShouldHaveAndLacksIsReported() {
    Program program =
        Program.compile(
            """
            import scifs.jvm.patch.*;
            class Main {
              @OnEntry({
                "java/lang/Thread.start",
                "java/lang/Thread.renamed",
                "java/lang/Thread.removed before 17",
                "java/lang/Thread.added since 17",
                "java/lang/Thread.planned since 1000",
                "java/lang/Removed.run",
                "java/sql/DriverManager.getDrivers",
                "java/sql/DriverManager.renamed",
                "unlinked/Module.run"
              })
              static void hook() {}

              @Redirect("java/lang/Math.sqrt")
              static int withOtherTypes(int value) { return value; }
            }
            """);
    Patches patches = ImageParts.patches(List.of(ImageParts.parse(program.read("Main"))));
    Set<String> expected =
        Set.of(
            "java.lang.Thread.renamed",
            "java.lang.Thread.added",
            "java.lang.Removed.run",
            "java.sql.DriverManager.renamed",
            "java.lang.Math.sqrt");
    assertEquals(expected, ImageParts.missingTargets(patches));
  }

  @Test
  void onEntryGetsAPrefixOfTheArguments() throws Throwable {
    Sandbox sandbox =
        withHooks(
            """
            @OnEntry("Target.greet")
            static void hook(long times) { log = "entered " + times + ", "; }
            """);
    assertEquals("entered 2, 2 Ann", sandbox.call("run", 2));
  }

  @Test
  void onReturnReplacesEveryResult() throws Throwable {
    Sandbox sandbox =
        withHooks(
            """
            @OnReturn("Target.greet")
            static String hook(String result, long times, String name) {
              return result + " for " + name;
            }
            """);
    assertEquals("nobody for Ann", sandbox.call("run", 0));
    assertEquals("2 Ann for Ann", sandbox.call("run", 2));
  }

  @Test
  void anInterceptionNeedsItsPredicateAndSkipsTheHooksForReturning() throws Throwable {
    Sandbox sandbox =
        withHooks(
            """
            static boolean isMany(long times) { return times > 9; }
            @Intercept(value = "Target.greet", when = "isMany")
            static Object hook() { return "many"; }
            @OnReturn("Target.greet")
            static String after(String result) { return result + "!"; }
            """);
    assertEquals("many", sandbox.call("run", 10));
    assertEquals("2 Ann!", sandbox.call("run", 2));
  }

  @Test
  void argumentHooksSelectByType() throws Throwable {
    Sandbox sandbox =
        withHooks(
            """
            @FilterArgument("Target.greet")
            static String filter(String name) { return name + "a"; }
            @OnArguments("Target.greet")
            static void see(Object argument) { log += argument.getClass().getSimpleName() + ", "; }
            """);
    assertEquals("String, 2 Anna", sandbox.call("run", 2));
  }

  @Test
  void aDescriptorPrefixExcludesOtherOverloads() throws Throwable {
    Sandbox sandbox =
        withHooks(
            """
            @Intercept("Target.greet(I")
            static String hook() { return "wrong"; }
            """);
    assertEquals("2 Ann", sandbox.call("run", 2));
  }

  @Test
  void aRedirectionSparesTheClassOfItsHook() throws Throwable {
    Sandbox sandbox =
        Sandbox.compile(
            """
            class Hooks {
              @scifs.jvm.patch.Redirect("java/lang/String.length")
              static int doubled(String text) { return 2 * text.length(); }
            }
            class Main { static int run() { return "abc".length(); } }
            """);
    assertEquals(6, sandbox.call("run"));
  }

  @Test
  void bridgesReachPrivateConstructorsAndMethods() throws Throwable {
    Program program =
        Program.compile(
            SOURCE.formatted(
                """
                @Bridge("Target.<init>")
                static native Object create();
                @Bridge("Target.secret")
                static native int reveal(Object target, int factor);
                static int both() { return reveal(create(), 3); }
                """));
    // As in the image builder, a bridge gets its body only after its target has been found.
    program.rewrite("Target");
    assertEquals(21, new Sandbox(program).call("both"));
  }

  @Test
  void aMethodThatHidesOneOfThreadIsNotRedirected() throws Throwable {
    Sandbox sandbox =
        Sandbox.compile(
            """
            class Quiet extends Thread {
              public static void sleep(long millis) { throw new IllegalStateException(); }
            }
            class Main extends Quiet { static void pause() { sleep(1); } }
            """);
    assertThrows(IllegalStateException.class, () -> sandbox.call("pause"));
  }
}

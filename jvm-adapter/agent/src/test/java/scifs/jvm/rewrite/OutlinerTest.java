package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Arrays;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.MethodNode;

/** A method that the barriers make too large is split, and computes what it did before. */
@ExtendWith(FakeRuntime.class)
class OutlinerTest {
  private static Sandbox compileLarge(String source) {
    Program program = Program.compile(source);
    String part = Names.PREFIX + "part";
    assertTrue(program.calls("Main", "run").stream().anyMatch(name -> name.startsWith(part)));
    return new Sandbox(program);
  }

  @Test
  void movedStoresStillHaveTheirBarriers() throws Throwable {
    String body = "a[0] += a[1];".repeat(7000);
    Sandbox sandbox =
        compileLarge(
            "class Main { static int run(int[] a) { a[1] = 3; %s return a[0]; } }".formatted(body));
    int[] paged = new int[0];
    FakeRuntime.pageArray(paged, 2);
    assertEquals(21000, sandbox.call("run", paged));
    int[] shared = new int[2];
    FakeRuntime.shareArray(shared);
    assertEquals(21000, sandbox.call("run", shared));
    assertEquals(7001, FakeRuntime.EVENTS.size());
  }

  @Test
  void assignmentsAndBranchesKeepTheirOrder() throws Throwable {
    String body =
        "x += a[0] * a[1]; y = y * 3 + x - a[1]; if (y > a[0]) { a[0] = a[1] + i++; }".repeat(1200);
    Sandbox sandbox =
        compileLarge(
            "class Main { static long run(long[] a) { int i = 0; long x = 0, y = 0; %s return y; } }"
                .formatted(body));
    long[] a = {1, 2};
    long x = 0;
    long y = 0;
    int i = 0;
    for (int round = 0; round < 1200; round++) {
      x += a[0] * a[1];
      y = y * 3 + x - a[1];
      if (y > a[0]) {
        a[0] = a[1] + i++;
      }
    }
    assertEquals(y, sandbox.call("run", new long[] {1, 2}));
  }

  @Test
  void aRunCanAssignSeveralVariables() throws Throwable {
    String body =
        "i = a[j]; j = a[i]; { long w = a[j]; sum += w; } { int p = j, q = a[p]; i = q; }";
    Sandbox sandbox =
        compileLarge(
            "class Main { static int run(int[] a) { int i = 0, j = 0, sum = 0; %s return sum; } }"
                .formatted(body.repeat(1900)));
    // The array is a cycle of three, so each round adds the next of 0, 2 and 1.
    assertEquals(1899, sandbox.call("run", new int[] {1, 2, 0}));
  }

  @Test
  void aHandlerSeesTheAssignmentsBeforeTheException() throws Throwable {
    String body = "sum += a[0] + a[0] + a[0];".repeat(2000);
    Sandbox sandbox =
        compileLarge(
            """
            class Main {
              static int run(int[] a) {
                int sum = 0;
                try { %s sum += a[1]; %s } catch (RuntimeException e) { return sum; }
                return -1;
              }
            }
            """
                .formatted(body, body));
    assertEquals(6000, sandbox.call("run", new int[] {1}));
  }

  @Test
  void anOverflowIsNotedWithoutACall() {
    String source = "class Main { static void run(int[] a) { try { %s } finally { a[0] = 0; } } }";
    Program program = Program.compile(source.formatted("a[0] += a[1];".repeat(7000)));
    for (MethodNode method : program.rewritten("Main").methods) {
      boolean hasNote =
          Arrays.stream(method.instructions.toArray())
              .anyMatch(it -> it instanceof FieldInsnNode f && f.name.equals(Names.OVERFLOW_NOTE));
      assertEquals(method.name.equals("run"), hasNote, method.name);
    }
  }

  @Test
  void anObjectIsConstructedWhereItIsCreated() throws Throwable {
    String body = "s.append(new String(a[0] > 0 ? t[a[0]] : t[a[1] + a[1] + a[1]]));".repeat(1400);
    Sandbox sandbox =
        compileLarge(
            """
            class Main {
              static String run(int[] a) {
                String[] t = {"no", "yes"};
                StringBuilder s = new StringBuilder();
                %s
                return s.toString();
              }
            }
            """
                .formatted(body));
    assertEquals("yes".repeat(1400), sandbox.call("run", new int[] {1, 0}));
  }
}

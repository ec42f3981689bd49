package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import org.junit.jupiter.api.Test;

/** A cached class is used again only if rewriting it would give the same result. */
class AssumptionsTest {
  private static final String MAIN =
      "class Main extends Parent { int own; static int read(Other other) { return other.x; } }";
  private static final String PARENT = "class Parent { int inherited; }";
  private static final String OTHER = "class Other { int x; void run() {} }";

  /** Saves Main as rewritten in the original program, and returns it if it suits another one. */
  private static byte[] reuseWith(String parent, String other) {
    Program first = Program.compile(MAIN + PARENT + OTHER);
    byte[] original = first.read("Main");
    Assumptions assumptions = new Assumptions(first);
    byte[] rewritten = ClassRewriter.rewrite(original, false, assumptions, first.patches());
    Program second = Program.compile(MAIN + parent + other);
    return Assumptions.reuse(assumptions.prependTo(rewritten), original, second);
  }

  @Test
  void aChangeOfAnotherClassesCodeDoesNotMatter() {
    byte[] reused = reuseWith(PARENT, "class Other { int x; void run() { x++; } }");
    assertArrayEquals(Program.compile(MAIN + PARENT + OTHER).rewrite("Main"), reused);
  }

  @Test
  void aNewFieldInTheSuperclassInvalidatesTheClass() {
    assertNull(reuseWith("class Parent { int inherited; long added; }", OTHER));
  }

  @Test
  void aChangeOfAFieldThatItReadsInvalidatesTheClass() {
    assertNull(reuseWith(PARENT, "class Other { final int x; Other() { x = 1; } }"));
  }
}

package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.Label;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.MethodNode;
import scifs.jvm.image.ImageParts;

/** The rewriter gives a class its address field, its layout and its checks. */
@ExtendWith(FakeRuntime.class)
class ClassRewriterTest {
  private static final Program SHAPES =
      Program.compile(
          """
          class Base { byte flag; final Object name = null; long count; static int total; }
          class Derived extends Base { int extra; }
          class Device {
            int handle = 3;
            synchronized native long send(char code, double level, byte[] data);
          }
          class Printer extends Device {}
          class Main {
            static Object device() { return new Device(); }
            static long use(Device device) { return device.send('x', 1.5, null); }
          }
          """);

  @Test
  void onlyTheRootOfAHierarchyGetsANewSuperclass() {
    assertEquals(Names.SHARED_OBJECT, SHAPES.rewritten("Base").superName);
    assertEquals("Base", SHAPES.rewritten("Derived").superName);
  }

  @Test
  void classesThatTheJvmKnowsKeepTheirSuperclass() {
    assertEquals(Names.OBJECT, SHAPES.rewritten("java/lang/Class").superName);
    assertEquals(Names.OBJECT, SHAPES.rewritten("java/lang/invoke/MethodHandle").superName);
    assertEquals(Names.SHARED_OBJECT, SHAPES.rewritten("java/lang/String").superName);
  }

  @Test
  void largeFieldsComeFirstAndSubclassesFollow() {
    assertEquals("flag;SB48;name;FL32;count;SJ40;", SHAPES.constant("Base", Names.LAYOUT));
    assertEquals("extra;SI52;", SHAPES.constant("Derived", Names.LAYOUT));
    assertEquals("total;SI32;", SHAPES.constant("Base", Names.STATIC_LAYOUT));
  }

  /** Classes outside the image are rewritten against the image's rewritten classes. */
  @Test
  void aRewrittenSuperclassGivesTheSameLayout() {
    Program mixed =
        new Program(Map.of("Base", SHAPES.rewrite("Base"), "Derived", SHAPES.read("Derived")));
    assertEquals("extra;SI52;", mixed.constant("Derived", Names.LAYOUT));
  }

  @Test
  void aClassWithNativeMethodsSharesItsFieldsAndGetsOneLink() {
    assertEquals("handle;SI40;$scifs$link;CL32;", SHAPES.constant("Device", Names.LAYOUT));
    assertEquals("", SHAPES.constant("Printer", Names.LAYOUT));
  }

  @Test
  void aBoundClassSharesOnlyItsLink() {
    assertEquals("$scifs$link;CL32;", SHAPES.constant("java/io/FileInputStream", Names.LAYOUT));
  }

  @Test
  void methodsOfABoundClassStartByAskingForARoute() {
    assertEquals("route", SHAPES.calls("java/io/FileDescriptor", "valid").get(0));
    assertEquals("route", SHAPES.calls("java/io/RandomAccessFile", "getFilePointer").get(0));
  }

  @Test
  void aNativeMethodPassesItsArgumentsToItsRoute() throws Throwable {
    Sandbox sandbox = new Sandbox(SHAPES);
    assertEquals(7L, sandbox.call("use", sandbox.call("device")));
    assertEquals(List.of("Device.send(CD[B)J [x, 1.5, null]"), FakeRuntime.EVENTS);
  }

  @Test
  void aFieldOfAnUnknownClassIsLinkedWhenItIsUsed() throws Throwable {
    Program whole =
        Program.compile(
            """
            class Cell { static long total = 4; int value; }
            class Main {
              static long use() { Cell cell = new Cell(); cell.value = 3; return cell.value + Cell.total++; }
            }
            """);
    byte[] early = new Program(Map.of("Main", whole.read("Main"))).rewrite("Main");
    int sites = 0;
    for (MethodNode method : ImageParts.parse(early).methods) {
      for (AbstractInsnNode instruction : method.instructions) {
        assertFalse(instruction instanceof FieldInsnNode, "a field is accessed without a barrier");
        sites += instruction.getOpcode() == Opcodes.INVOKEDYNAMIC ? 1 : 0;
      }
    }
    assertEquals(4, sites);
  }

  @Test
  void anOldClassPassesTheVerifierAlthoughItsLoaderHidesTheOthers() throws Throwable {
    Program whole =
        Program.compile(
            """
            class Shape extends RuntimeException {
              long add(long first, Shape other, double last) { return first + sides() + other.sides(); }
              int sides() { return 0; }
            }
            class Triangle extends Shape { int sides() { return 3; } }
            class Square extends Shape { int sides() { return 4; } }
            class Main {
              static Shape choose(boolean is) { return is ? new Triangle() : new Square(); }
              static Shape[] many(boolean is) { return (is ? new Triangle[1] : new Square[2]).clone(); }
              static long use(boolean is) {
                Shape shape = is ? new Triangle() : new Square();
                try {
                  throw shape;
                } catch (Shape caught) {
                  return shape.add(100, shape, 0.5) + choose(is).sides() + many(is).length;
                }
              }
            }
            """);
    ClassNode old = new ClassNode();
    new ClassReader(whole.read("Main")).accept(old, ClassReader.SKIP_FRAMES);
    old.version = Opcodes.V1_5;
    ClassWriter writer = new ClassWriter(0);
    old.accept(writer);
    Map<String, byte[]> classes = new HashMap<>();
    classes.put("Main", new Program(Map.of("Main", writer.toByteArray())).rewrite("Main"));
    for (String name : List.of("Shape", "Triangle", "Square")) {
      classes.put(name, whole.read(name));
    }
    Sandbox sandbox = new Sandbox(new Program(classes));
    assertEquals(110L, sandbox.call("use", true));
    assertEquals(114L, sandbox.call("use", false));
  }

  @Test
  void aClassWithSubroutinesAndNoFramesIsUpgraded() throws Throwable {
    ClassWriter writer = new ClassWriter(ClassWriter.COMPUTE_MAXS);
    writer.visit(Opcodes.V1_4, Opcodes.ACC_SUPER, "Main", null, Names.OBJECT, null);
    MethodVisitor code = writer.visitMethod(Opcodes.ACC_STATIC, "length", "([I)I", null, null);
    Label subroutine = new Label();
    code.visitJumpInsn(Opcodes.JSR, subroutine);
    code.visitVarInsn(Opcodes.ALOAD, 0);
    code.visitInsn(Opcodes.ARRAYLENGTH);
    code.visitInsn(Opcodes.IRETURN);
    code.visitLabel(subroutine);
    code.visitVarInsn(Opcodes.ASTORE, 1);
    code.visitVarInsn(Opcodes.RET, 1);
    code.visitMaxs(0, 0);
    Sandbox sandbox = new Sandbox(new Program(Map.of("Main", writer.toByteArray())));
    int[] paged = new int[0];
    FakeRuntime.pageArray(paged, 5);
    assertEquals(5, sandbox.call("length", paged));
  }
}

package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ACC_FINAL;
import static org.objectweb.asm.Opcodes.ACC_PRIVATE;
import static org.objectweb.asm.Opcodes.ACC_SYNTHETIC;

import java.nio.ByteBuffer;
import java.util.Arrays;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;

/**
 * A class in the same package that holds the array barriers of a class that has or inherits a
 * static initializer. Other threads can use an instance while that initializer runs, but a call of
 * one of the class's own static methods would wait for it.
 *
 * <p>So that caches and other JVMs need to know only one array of bytes, the companion's class file
 * follows that of its class. Its length and {@link #MAGIC} come last.
 */
public final class Companion {
  private static final long MAGIC = 0x5c1f5c0a9a410e5aL;
  private static final int TRAILER_BYTES = Integer.BYTES + Long.BYTES;

  private final ClassNode node = new ClassNode();

  /**
   * The name depends on the class file, because a loader may retry with another after a failure.
   */
  Companion(String owner, byte[] original) {
    node.name = owner + Names.PREFIX + Integer.toHexString(Arrays.hashCode(original));
    node.superName = Names.OBJECT;
    node.access = ACC_FINAL | ACC_SYNTHETIC;
  }

  String name() {
    return node.name;
  }

  void add(MethodNode method) {
    method.access &= ~ACC_PRIVATE;
    node.methods.add(method);
  }

  /** Returns the class file unchanged if its class has not needed the companion. */
  byte[] appendTo(byte[] classFile, int version) {
    if (node.methods.isEmpty()) {
      return classFile;
    }
    node.version = version;
    ClassWriter writer = new ClassWriter(ClassWriter.COMPUTE_MAXS);
    node.accept(writer);
    byte[] own = writer.toByteArray();
    return ByteBuffer.allocate(classFile.length + own.length + TRAILER_BYTES)
        .put(classFile)
        .put(own)
        .putInt(own.length)
        .putLong(MAGIC)
        .array();
  }

  /** Returns the length of the class's own file, which is all unless it has a companion. */
  public static int startIn(byte[] rewritten) {
    int trailer = rewritten.length - TRAILER_BYTES;
    ByteBuffer buffer = ByteBuffer.wrap(rewritten);
    boolean isPresent = trailer > 0 && buffer.getLong(trailer + Integer.BYTES) == MAGIC;
    return isPresent ? trailer - buffer.getInt(trailer) : rewritten.length;
  }

  /** Returns the class file of the companion, which must be present. */
  public static byte[] extract(byte[] rewritten) {
    return Arrays.copyOfRange(rewritten, startIn(rewritten), rewritten.length - TRAILER_BYTES);
  }
}

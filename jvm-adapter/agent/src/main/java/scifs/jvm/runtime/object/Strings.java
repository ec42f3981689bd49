package scifs.jvm.runtime.object;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.patch.Bridge;
import scifs.jvm.rewrite.Names;

/** Converts between strings and their bytes. Strings are immutable, so each JVM has a copy. */
public final class Strings {
  private static final long VALUE = Jdk.offset(String.class, "value");
  private static final long CONSTRUCTED = Jdk.offset(String.class, Names.CONSTRUCTED);

  private Strings() {}

  public static byte[] bytesOf(String string) {
    return (byte[]) U.getReference(string, VALUE);
  }

  public static String fromBytes(byte[] bytes, boolean isLatin1) {
    return create(bytes, (byte) (isLatin1 ? 0 : 1));
  }

  /**
   * A string that a constructor has made has a flag until it is interned. For the few others, the
   * JVM has no lookup that does not also intern, so this interns a copy.
   */
  public static boolean isInterned(String string) {
    return !U.getBoolean(string, CONSTRUCTED) && new String(string).intern() == string;
  }

  @Bridge("java/lang/String.<init>([BB)")
  private static native String create(byte[] bytes, byte coder);
}

package scifs.jvm.runtime.object;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.patch.Bridge;

/** Converts between strings and their bytes. Strings are immutable, so each JVM has a copy. */
public final class Strings {
  private static final long VALUE = Jdk.offset(String.class, "value");

  private Strings() {}

  public static byte[] bytesOf(String string) {
    return (byte[]) U.getReference(string, VALUE);
  }

  public static String fromBytes(byte[] bytes, boolean isLatin1) {
    return create(bytes, (byte) (isLatin1 ? 0 : 1));
  }

  @Bridge("java/lang/String.<init>([BB)")
  private static native String create(byte[] bytes, byte coder);
}

package scifs.jvm.rewrite;

/**
 * Knows which arrays the JIT's intrinsics only read. Their bytecode is up to a hundred times
 * slower, so a {@link Guards guard} should not fall back to it for a program's shared input.
 */
final class IntrinsicInputs {
  private static final int ALL = Integer.MAX_VALUE;

  private IntrinsicInputs() {}

  /**
   * Returns how many of a method's first arrays have primitive values and are never written. The
   * result is zero for an unknown method, which is always safe.
   */
  static int countOf(String owner, String method) {
    return switch (owner) {
      case "java/lang/StringCoding",
          "java/lang/StringLatin1",
          "java/lang/StringUTF16",
          "sun/nio/cs/ISO_8859_1$Encoder" ->
          ofStrings(method);
      case "java/math/BigInteger" -> ofNumbers(method);
      case "java/util/Arrays" -> method.equals("equals") ? ALL : 0;
      case "java/util/Base64$Decoder" -> method.equals("decodeBlock") ? 1 : 0;
      case "java/util/Base64$Encoder" -> method.equals("encodeBlock") ? 1 : 0;
      case "java/util/zip/CRC32C" -> method.equals("updateBytes") ? 1 : 0;
      case "jdk/internal/util/ArraysSupport" -> method.equals("vectorizedMismatch") ? ALL : 0;
      default ->
          owner.startsWith("sun/security/provider/") && method.startsWith("implCompress") ? 1 : 0;
    };
  }

  private static int ofStrings(String method) {
    if (method.equals("equals") || method.startsWith("compareTo") || method.startsWith("indexOf")) {
      return ALL;
    }
    return switch (method) {
      case "countPositives", "getChar", "hasNegatives", "toBytes" -> 1;
      case "compress", "getChars", "implEncodeAsciiArray", "implEncodeISOArray", "inflate" -> 1;
      default -> 0;
    };
  }

  private static int ofNumbers(String method) {
    return switch (method) {
      case "implSquareToLen" -> 1;
      case "implMontgomerySquare", "implMultiplyToLen" -> 2;
      case "implMontgomeryMultiply" -> 3;
      default -> 0;
    };
  }
}

package scifs.jvm.runtime.type;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandleInfo;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.MethodType;
import scifs.jvm.patch.Bridge;
import scifs.jvm.runtime.object.Jdk;

/** Describes direct method handles in words from which another JVM can look them up. */
public final class DirectHandles {
  /** A description has the reference kind, the owner's key, the name and the descriptor. */
  static final int WORDS = 4;

  private DirectHandles() {}

  @Bridge("java/lang/invoke/MethodHandles$Lookup.<init>(Ljava/lang/Class;)")
  public static native Lookup lookupIn(Class<?> host);

  /** Returns the JDK's own lookup, which has access to everything. */
  public static Lookup trustedLookup() {
    U.ensureClassInitialized(Lookup.class);
    return (Lookup) Jdk.get(Lookup.class, Lookup.class, "IMPL_LOOKUP");
  }

  public static MethodType methodType(String descriptor) {
    return MethodType.fromMethodDescriptorString(descriptor, ClassLoader.getSystemClassLoader());
  }

  /** Returns null if the handle is not direct. */
  public static String describe(MethodHandle handle) {
    try {
      MethodHandleInfo info = trustedLookup().revealDirect(handle);
      int kind = info.getReferenceKind();
      boolean isVirtual =
          kind == MethodHandleInfo.REF_invokeVirtual
              || kind == MethodHandleInfo.REF_invokeInterface;
      // The receiver's type may be a subclass of the one that declares the method.
      Class<?> owner = isVirtual ? handle.type().parameterType(0) : info.getDeclaringClass();
      return describe(owner, info);
    } catch (IllegalArgumentException notDirect) {
      return null;
    }
  }

  static String describe(Class<?> owner, MethodHandleInfo info) {
    String key = ClassKeys.of(owner);
    String descriptor = info.getMethodType().toMethodDescriptorString();
    return info.getReferenceKind() + " " + key + " " + info.getName() + " " + descriptor;
  }

  public static MethodHandle resolve(String description) throws ReflectiveOperationException {
    return find(trustedLookup(), description.split(" "), 0);
  }

  /** Resolves the description that begins with the word at {@code start}. */
  static MethodHandle find(Lookup lookup, String[] words, int start)
      throws ReflectiveOperationException {
    Class<?> owner = ClassKeys.resolve(words[start + 1]);
    String name = words[start + 2];
    MethodType type = methodType(words[start + 3]);
    Class<?> caller = lookup == trustedLookup() ? owner : lookup.lookupClass();
    return switch (Integer.parseInt(words[start])) {
      case MethodHandleInfo.REF_getField -> lookup.findGetter(owner, name, type.returnType());
      case MethodHandleInfo.REF_getStatic ->
          lookup.findStaticGetter(owner, name, type.returnType());
      case MethodHandleInfo.REF_putField ->
          lookup.findSetter(owner, name, type.lastParameterType());
      case MethodHandleInfo.REF_putStatic ->
          lookup.findStaticSetter(owner, name, type.lastParameterType());
      case MethodHandleInfo.REF_invokeStatic -> lookup.findStatic(owner, name, type);
      case MethodHandleInfo.REF_invokeSpecial -> lookup.findSpecial(owner, name, type, caller);
      case MethodHandleInfo.REF_newInvokeSpecial -> lookup.findConstructor(owner, type);
      default -> lookup.findVirtual(owner, name, type);
    };
  }
}

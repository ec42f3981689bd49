package scifs.jvm.runtime.type;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandleInfo;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.MethodType;
import java.util.ArrayList;
import java.util.List;
import scifs.jvm.patch.Bridge;
import scifs.jvm.runtime.object.Jdk;

/**
 * Describes direct method handles and their types in words from which another JVM can look them up.
 */
public final class DirectHandles {
  private DirectHandles() {}

  @Bridge("java/lang/invoke/MethodHandles$Lookup.<init>(Ljava/lang/Class;)")
  static native Lookup lookupIn(Class<?> host);

  @Bridge("java/lang/invoke/MethodHandles$Lookup.<init>(Ljava/lang/Class;Ljava/lang/Class;I)")
  private static native Lookup createLookup(Class<?> host, Class<?> previous, int modes);

  /** Returns the modes, and the keys of the lookup's class and of its previous one, if any. */
  public static String describe(Lookup lookup) {
    Class<?> previous = lookup.previousLookupClass();
    Class<?> host = lookup.lookupClass();
    List<Class<?>> classes = previous == null ? List.of(host) : List.of(host, previous);
    return lookup.lookupModes() + " " + ClassKeys.ofAll(classes);
  }

  public static Lookup lookup(String description) {
    String[] parts = description.split(" ", 2);
    Class<?>[] classes = ClassKeys.resolveAll(parts[1]);
    Class<?> previous = classes.length > 1 ? classes[1] : null;
    return createLookup(classes[0], previous, Integer.parseInt(parts[0]));
  }

  /** Returns the JDK's own lookup, which has access to everything. */
  public static Lookup trustedLookup() {
    U.ensureClassInitialized(Lookup.class);
    return (Lookup) Jdk.get(Lookup.class, Lookup.class, "IMPL_LOOKUP");
  }

  /** Returns the keys of the result and of the parameters. */
  public static String describe(MethodType type) {
    List<Class<?>> types = new ArrayList<>(type.parameterList());
    types.add(0, type.returnType());
    return ClassKeys.ofAll(types);
  }

  public static MethodType methodType(String description) {
    List<Class<?>> types = List.of(ClassKeys.resolveAll(description));
    return MethodType.methodType(types.get(0), types.subList(1, types.size()));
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
      return Words.join(describe(owner, info), String.valueOf(handle.isVarargsCollector()));
    } catch (IllegalArgumentException notDirect) {
      return null;
    }
  }

  static String describe(Class<?> owner, MethodHandleInfo info) {
    String kind = String.valueOf(info.getReferenceKind());
    return Words.join(kind, ClassKeys.of(owner), info.getName(), describe(info.getMethodType()));
  }

  public static MethodHandle resolve(String description) throws ReflectiveOperationException {
    String[] words = Words.split(description);
    return find(trustedLookup(), words[0]).withVarargs(Boolean.parseBoolean(words[1]));
  }

  static MethodHandle find(Lookup lookup, String description) throws ReflectiveOperationException {
    String[] words = Words.split(description);
    Class<?> owner = ClassKeys.resolve(words[1]);
    String name = words[2];
    MethodType type = methodType(words[3]);
    Class<?> caller = lookup == trustedLookup() ? owner : lookup.lookupClass();
    return switch (Integer.parseInt(words[0])) {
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

package scifs.jvm.runtime;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandleInfo;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.MethodType;
import java.lang.invoke.VarHandle;
import java.lang.reflect.AccessibleObject;
import java.lang.reflect.Constructor;
import java.lang.reflect.Executable;
import java.lang.reflect.Member;
import java.lang.reflect.Modifier;
import java.nio.ByteOrder;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.OnReturn;

/** The {@link Symbols} of reflective objects, which programs often keep in static fields. */
public final class Members {
  private Members() {}

  @Bridge("java/lang/invoke/MethodHandles$Lookup.<init>(Ljava/lang/Class;)")
  static native Lookup lookupIn(Class<?> host);

  private static Lookup trusted() {
    Heap.U.ensureClassInitialized(Lookup.class);
    return (Lookup) Jdk.get(Lookup.class, Lookup.class, "IMPL_LOOKUP");
  }

  static MethodType methodType(String descriptor) {
    return MethodType.fromMethodDescriptorString(descriptor, ClassLoader.getSystemClassLoader());
  }

  /** Records the accessibility of a shared member in place of its symbol's hash. */
  @SuppressWarnings("deprecation")
  static void storeAccessibility(AccessibleObject member, long address) {
    Heap.U.putInt(address + Addresses.HASH, member.isAccessible() ? 1 : 0);
  }

  static void loadAccessibility(AccessibleObject member, long address) {
    boolean isAccessible = Heap.U.getInt(address + Addresses.HASH) != 0;
    Heap.U.putBoolean(member, Jdk.offset(AccessibleObject.class, "override"), isAccessible);
  }

  @OnReturn("java/lang/reflect/AccessibleObject.setAccessible0")
  public static boolean afterSettingAccessibility(boolean isAccessible, AccessibleObject member) {
    long address = Addresses.find(member);
    if (address > 0 && isAccessible != (Heap.U.getInt(address + Addresses.HASH) != 0)) {
      storeAccessibility(member, address);
      FinalFields.onChange(member);
    }
    return isAccessible;
  }

  static String describe(Member member) {
    StringBuilder words = new StringBuilder(ClassKeys.of(member.getDeclaringClass()));
    // Each copy of a member has its own accessibility.
    words.append(' ').append(System.identityHashCode(member) + Heap.jvmName().hashCode());
    words.append(' ').append(member instanceof Constructor ? "<init>" : member.getName());
    if (member instanceof Executable executable) {
      words.append(' ');
      for (Class<?> parameter : executable.getParameterTypes()) {
        words.append(ClassKeys.of(parameter)).append(' ');
      }
    }
    return words.toString();
  }

  static Object resolveMember(String description) throws ReflectiveOperationException {
    String[] words = description.split(" ", 4);
    Class<?> owner = ClassKeys.resolve(words[0]);
    AccessibleObject member;
    if (words.length == 3) {
      member = owner.getDeclaredField(words[2]);
    } else if (words[2].equals("<init>")) {
      member = owner.getDeclaredConstructor(ClassKeys.resolveAll(words[3]));
    } else {
      member = owner.getDeclaredMethod(words[2], ClassKeys.resolveAll(words[3]));
    }
    return member;
  }

  /** Returns the symbol of a direct method handle, or null for any other. */
  static String describe(MethodHandle handle) {
    try {
      MethodHandleInfo info = trusted().revealDirect(handle);
      int kind = info.getReferenceKind();
      boolean isVirtual =
          kind == MethodHandleInfo.REF_invokeVirtual
              || kind == MethodHandleInfo.REF_invokeInterface;
      Class<?> owner = isVirtual ? handle.type().parameterType(0) : info.getDeclaringClass();
      return "handle " + describe(owner, info);
    } catch (IllegalArgumentException notDirect) {
      return null;
    }
  }

  /** Returns four words for {@link #find}. */
  static String describe(Class<?> owner, MethodHandleInfo info) {
    String descriptor = info.getMethodType().toMethodDescriptorString();
    return info.getReferenceKind()
        + " "
        + ClassKeys.of(owner)
        + " "
        + info.getName()
        + " "
        + descriptor;
  }

  static MethodHandle resolveMethodHandle(String description) throws ReflectiveOperationException {
    return find(trusted(), description.split(" "), 0);
  }

  static MethodHandle find(Lookup lookup, String[] words, int start)
      throws ReflectiveOperationException {
    Class<?> owner = ClassKeys.resolve(words[start + 1]);
    String name = words[start + 2];
    MethodType type = methodType(words[start + 3]);
    Class<?> caller = lookup == trusted() ? owner : lookup.lookupClass();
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

  // A var handle does not know its field's name, so it gets its symbol when it is created.

  @OnReturn("java/lang/invoke/MethodHandles$Lookup.findVarHandle")
  public static VarHandle nameField(
      VarHandle handle, Lookup lookup, Class<?> owner, String name, Class<?> type) {
    return name(handle, owner, "field " + name + " ", type);
  }

  @OnReturn("java/lang/invoke/MethodHandles$Lookup.findStaticVarHandle")
  public static VarHandle nameStatic(
      VarHandle handle, Lookup lookup, Class<?> owner, String name, Class<?> type) {
    return name(handle, owner, "static " + name + " ", type);
  }

  @OnReturn("java/lang/invoke/MethodHandles$Lookup.unreflectVarHandle")
  public static VarHandle nameReflected(
      VarHandle handle, Lookup lookup, java.lang.reflect.Field field) {
    String kind = Modifier.isStatic(field.getModifiers()) ? "static " : "field ";
    return name(handle, field.getDeclaringClass(), kind + field.getName() + " ", field.getType());
  }

  @OnReturn("java/lang/invoke/MethodHandles.arrayElementVarHandle")
  public static VarHandle nameElement(VarHandle handle, Class<?> array) {
    return name(handle, array, "element - ", array);
  }

  @OnReturn("java/lang/invoke/MethodHandles.byteArrayViewVarHandle")
  public static VarHandle nameView(VarHandle handle, Class<?> array, ByteOrder order) {
    return name(handle, array, "view " + order + " ", array);
  }

  private static VarHandle name(VarHandle handle, Class<?> owner, String details, Class<?> type) {
    // The JDK's handles for its own fields are constants.
    if (Marks.isActive() && (owner.isArray() || owner.getClassLoader() != null)) {
      Identities.list(
          handle, "variable " + ClassKeys.of(owner) + " " + details + ClassKeys.of(type));
    }
    return handle;
  }

  static VarHandle resolveVarHandle(String description) throws ReflectiveOperationException {
    String[] words = description.split(" ");
    Class<?> owner = ClassKeys.resolve(words[0]);
    Class<?> type = ClassKeys.resolve(words[3]);
    return switch (words[1]) {
      case "field" -> trusted().findVarHandle(owner, words[2], type);
      case "static" -> trusted().findStaticVarHandle(owner, words[2], type);
      case "element" -> MethodHandles.arrayElementVarHandle(owner);
      default -> {
        boolean isBig = words[2].equals(ByteOrder.BIG_ENDIAN.toString());
        yield MethodHandles.byteArrayViewVarHandle(
            owner, isBig ? ByteOrder.BIG_ENDIAN : ByteOrder.LITTLE_ENDIAN);
      }
    };
  }
}

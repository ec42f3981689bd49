package scifs.jvm.runtime.symbol;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.AccessibleObject;
import java.lang.reflect.Constructor;
import java.lang.reflect.Executable;
import java.lang.reflect.Member;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.ClassKeys;
import scifs.jvm.runtime.type.Words;

/** The symbols of fields, methods and constructors, which programs often keep in static fields. */
public final class Members {
  private Members() {}

  /** Records the accessibility of a shared member in place of its symbol's hash. */
  @SuppressWarnings("deprecation")
  public static void storeAccessibility(AccessibleObject member, long address) {
    U.putInt(address + Header.HASH, member.isAccessible() ? 1 : 0);
  }

  public static boolean isAccessibleAt(long address) {
    return U.getInt(address + Header.HASH) != 0;
  }

  public static void loadAccessibility(AccessibleObject member, long address) {
    U.putBoolean(member, Jdk.offset(AccessibleObject.class, "override"), isAccessibleAt(address));
  }

  /** Returns the owner's key, a number, the name and, unless it is a field, the method's type. */
  static String describe(Member member) {
    String owner = ClassKeys.of(member.getDeclaringClass());
    // Each copy of a member has its own accessibility.
    String copy = String.valueOf(System.identityHashCode(member) + Heap.jvmName().hashCode());
    if (!(member instanceof Executable executable)) {
      return Words.join(owner, copy, member.getName());
    }
    List<Class<?>> types = new ArrayList<>();
    types.add(member instanceof Method method ? method.getReturnType() : void.class);
    types.addAll(List.of(executable.getParameterTypes()));
    String name = member instanceof Constructor ? "<init>" : member.getName();
    return Words.join(owner, copy, name, ClassKeys.ofAll(types));
  }

  static AccessibleObject resolve(String description) throws ReflectiveOperationException {
    String[] words = Words.split(description);
    Class<?> owner = ClassKeys.resolve(words[0]);
    String name = words[2];
    if (words.length == 3) {
      return owner.getDeclaredField(name);
    }
    Class<?>[] types = ClassKeys.resolveAll(words[3]);
    Class<?>[] parameters = Arrays.copyOfRange(types, 1, types.length);
    if (name.equals("<init>")) {
      return owner.getDeclaredConstructor(parameters);
    }
    // A bridge method differs from the one that it calls only in its result.
    for (Method method : owner.getDeclaredMethods()) {
      if (method.getName().equals(name)
          && method.getReturnType() == types[0]
          && Arrays.equals(method.getParameterTypes(), parameters)) {
        return method;
      }
    }
    throw new NoSuchMethodException(owner.getName() + "." + name);
  }
}

package scifs.jvm.runtime.symbol;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.AccessibleObject;
import java.lang.reflect.Constructor;
import java.lang.reflect.Executable;
import java.lang.reflect.Member;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.ClassKeys;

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

  /**
   * Returns the owner's key, a number, the name and, unless it is a field, the parameters' keys.
   */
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

  static AccessibleObject resolve(String description) throws ReflectiveOperationException {
    String[] words = description.split(" ", 4);
    Class<?> owner = ClassKeys.resolve(words[0]);
    String name = words[2];
    if (words.length == 3) {
      return owner.getDeclaredField(name);
    }
    Class<?>[] parameters = ClassKeys.resolveAll(words[3]);
    if (name.equals("<init>")) {
      return owner.getDeclaredConstructor(parameters);
    }
    return owner.getDeclaredMethod(name, parameters);
  }
}

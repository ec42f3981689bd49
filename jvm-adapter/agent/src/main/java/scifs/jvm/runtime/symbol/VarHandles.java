package scifs.jvm.runtime.symbol;

import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.VarHandle;
import java.lang.reflect.Modifier;
import java.nio.ByteOrder;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.ClassKeys;
import scifs.jvm.runtime.type.DirectHandles;

/** Gives a var handle its symbol when it is created, because it does not know its field's name. */
public final class VarHandles {
  private VarHandles() {}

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
      String symbol = "variable " + ClassKeys.of(owner) + " " + details + ClassKeys.of(type);
      Identities.list(handle, symbol);
    }
    return handle;
  }

  static VarHandle resolve(String description) throws ReflectiveOperationException {
    String[] words = description.split(" ");
    Class<?> owner = ClassKeys.resolve(words[0]);
    Class<?> type = ClassKeys.resolve(words[3]);
    return switch (words[1]) {
      case "field" -> DirectHandles.trustedLookup().findVarHandle(owner, words[2], type);
      case "static" -> DirectHandles.trustedLookup().findStaticVarHandle(owner, words[2], type);
      case "element" -> MethodHandles.arrayElementVarHandle(owner);
      default -> {
        boolean isBig = words[2].equals(ByteOrder.BIG_ENDIAN.toString());
        yield MethodHandles.byteArrayViewVarHandle(
            owner, isBig ? ByteOrder.BIG_ENDIAN : ByteOrder.LITTLE_ENDIAN);
      }
    };
  }
}

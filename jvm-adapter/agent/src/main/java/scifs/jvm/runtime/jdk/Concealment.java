package scifs.jvm.runtime.jdk;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.invoke.MethodType;
import java.lang.reflect.Member;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.patch.Redirect;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Shape;

/** Hides what the rewriter has injected from reflection and from stack traces. */
public final class Concealment {
  private Concealment() {}

  @Redirect("java/lang/Class.getSuperclass")
  public static Class<?> getSuperclass(Class<?> type) {
    Class<?> parent = type.getSuperclass();
    return parent == SharedObject.class ? Object.class : parent;
  }

  @OnReturn("jdk/internal/reflect/Reflection.filterFields")
  public static java.lang.reflect.Field[] filterFields(java.lang.reflect.Field[] fields) {
    return filter(fields);
  }

  @OnReturn("jdk/internal/reflect/Reflection.filterMethods")
  public static Method[] filterMethods(Method[] methods, Class<?> owner) {
    String changes = changesOf(owner);
    if (!changes.isEmpty()) {
      for (Method method : methods) {
        restoreModifiers(method, changes);
      }
    }
    return filter(methods);
  }

  /** Shows a method as synchronized or native if it was before it was rewritten. */
  private static void restoreModifiers(Method method, String changes) {
    MethodType type = MethodType.methodType(method.getReturnType(), method.getParameterTypes());
    String key = " " + method.getName() + type.toMethodDescriptorString() + "=";
    int position = changes.indexOf(key);
    if (position >= 0) {
      int start = position + key.length();
      int original = Integer.parseInt(changes, start, changes.indexOf(' ', start), 10);
      int modifiers = method.getModifiers() | original & (Modifier.SYNCHRONIZED | Modifier.NATIVE);
      U.putInt(method, Jdk.offset(Method.class, "modifiers"), modifiers);
    }
  }

  /** Keeps the default serialVersionUID of a class. */
  @Redirect("java/io/ObjectStreamClass.hasStaticInitializer")
  public static boolean hasOwnInitializer(Class<?> type) {
    return hasStaticInitializer(type) && !changesOf(type).contains(" <clinit>(");
  }

  @Bridge("java/io/ObjectStreamClass.hasStaticInitializer")
  private static native boolean hasStaticInitializer(Class<?> type);

  private static String changesOf(Class<?> type) {
    // The JDK's classes have no such list.
    if (type.getClassLoader() == null) {
      return "";
    }
    String changes = Shape.of(type).constant(Names.CHANGES);
    return changes == null ? "" : changes;
  }

  @OnReturn({
    "java/lang/StackTraceElement.of(Ljava/lang/Throwable;I) before 19",
    "java/lang/StackTraceElement.of([Ljava/lang/StackTraceElement;) since 19"
  })
  public static StackTraceElement[] filterFrames(StackTraceElement[] frames) {
    if (Boolean.getBoolean("scifs.debug")) {
      return frames;
    }
    for (int i = 0; i + 1 < frames.length; i++) {
      if (frames[i].getMethodName().startsWith(Names.PART)) {
        long lineNumber = Jdk.offset(StackTraceElement.class, "lineNumber");
        U.putInt(frames[i + 1], lineNumber, frames[i].getLineNumber());
      }
    }
    return filter(withoutBoundsCheck(frames));
  }

  /** Drops the frames of the JDK's method with which a barrier checks an index. */
  private static StackTraceElement[] withoutBoundsCheck(StackTraceElement[] frames) {
    int end = 0;
    for (int i = 0; i < frames.length; i++) {
      if (frames[i].getClassName().equals("jdk.internal.util.Preconditions")) {
        end = i + 1;
      } else if (!isInjected(frames[i])) {
        break;
      }
    }
    boolean isFromBarrier = end > 0 && end < frames.length && isInjected(frames[end]);
    return isFromBarrier ? Arrays.copyOfRange(frames, end, frames.length) : frames;
  }

  private static <T> T[] filter(T[] items) {
    T[] kept = items.clone();
    int count = 0;
    for (T item : items) {
      if (!isInjected(item)) {
        kept[count++] = item;
      }
    }
    return count == items.length ? items : Arrays.copyOf(kept, count);
  }

  private static boolean isInjected(Object item) {
    if (item instanceof StackTraceElement frame) {
      return frame.getMethodName().startsWith(Names.PREFIX)
          || frame.getClassName().startsWith("scifs.jvm.");
    }
    return ((Member) item).getName().startsWith(Names.PREFIX);
  }

  /** Restores the JVM's wording for a null receiver of an accessor. */
  @OnReturn("java/lang/NullPointerException.getMessage")
  public static String describeNullPointer(String message) {
    if (message == null || !message.contains(Names.PREFIX)) {
      return message;
    }
    String accessor = "[\\w.$]*\\$scifs\\$([^(]+)\\$\\p{XDigit}+";
    return message
        .replaceAll("^Cannot invoke \"" + accessor + "\\(\\)\"", "Cannot read field \"$1\"")
        .replaceAll("^Cannot invoke \"" + accessor + "\\([^)]+\\)\"", "Cannot assign field \"$1\"")
        .replaceAll("the return value of \"" + accessor + "\\(\\)\"", "\"$1\"")
        .replaceAll("the return value of \"[\\w.$]*\\$scifs\\$element[^\"]*\"", "an array element");
  }
}

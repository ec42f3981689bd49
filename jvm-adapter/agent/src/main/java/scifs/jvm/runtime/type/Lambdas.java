package scifs.jvm.runtime.type;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandleInfo;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.MethodType;
import java.util.ArrayList;
import java.util.List;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.object.Jdk;

/** Generates the class of a lambda again in another JVM, from the arguments of its call site. */
public final class Lambdas {
  private Lambdas() {}

  @OnReturn("java/lang/invoke/InnerClassLambdaMetafactory.spinInnerClass")
  public static Class<?> remember(Class<?> generated, Object factory) {
    Shape.of(generated).lambdaFactory = factory;
    return generated;
  }

  private static Object get(Object factory, String field) {
    return Jdk.get(factory, factory.getClass().getSuperclass(), field);
  }

  static Class<?> hostOf(Object factory) {
    return (Class<?>) get(factory, "targetClass");
  }

  /** Returns words that are separated by spaces. Marker interfaces and bridges come last. */
  static String describe(Object factory) {
    Class<?> implementationClass = (Class<?>) get(factory, "implClass");
    MethodHandleInfo implementation = (MethodHandleInfo) get(factory, "implInfo");
    long serializableOffset = Jdk.offset(factory.getClass().getSuperclass(), "isSerializable");
    StringBuilder words = new StringBuilder(hostOf(factory).getName());
    words.append(' ').append(DirectHandles.describe(implementationClass, implementation));
    words.append(' ').append(get(factory, "interfaceMethodName"));
    for (String type : List.of("factoryType", "interfaceMethodType", "dynamicMethodType")) {
      words.append(' ').append(((MethodType) get(factory, type)).toMethodDescriptorString());
    }
    words.append(' ').append(U.getBoolean(factory, serializableOffset));
    for (Class<?> marker : (Class<?>[]) get(factory, "altInterfaces")) {
      words.append(' ').append(marker.getName());
    }
    for (MethodType bridge : (MethodType[]) get(factory, "altMethods")) {
      words.append(' ').append(bridge.toMethodDescriptorString());
    }
    return words.toString();
  }

  /** Generates the class that {@link #describe} has described. */
  static Class<?> link(String description) throws ReflectiveOperationException {
    String[] words = description.split(" ");
    Lookup lookup = DirectHandles.lookupIn(ClassKeys.resolve(words[0]));
    MethodHandle implementation = DirectHandles.find(lookup, words, 1);
    int next = 1 + DirectHandles.WORDS;
    String interfaceMethodName = words[next++];
    MethodType factoryType = DirectHandles.methodType(words[next++]);
    MethodType interfaceMethodType = DirectHandles.methodType(words[next++]);
    MethodType dynamicMethodType = DirectHandles.methodType(words[next++]);
    boolean isSerializable = Boolean.parseBoolean(words[next++]);
    List<Class<?>> markers = new ArrayList<>();
    List<MethodType> bridges = new ArrayList<>();
    for (int i = next; i < words.length; i++) {
      if (words[i].startsWith("(")) {
        bridges.add(DirectHandles.methodType(words[i]));
      } else {
        markers.add(ClassKeys.resolve(words[i]));
      }
    }
    Object factory =
        createFactory(
            lookup,
            factoryType,
            interfaceMethodName,
            interfaceMethodType,
            implementation,
            dynamicMethodType,
            isSerializable,
            markers.toArray(new Class<?>[0]),
            bridges.toArray(new MethodType[0]));
    return generate(factory);
  }

  @Bridge("java/lang/invoke/InnerClassLambdaMetafactory.<init>")
  private static native Object createFactory(
      Lookup caller,
      MethodType factoryType,
      String interfaceMethodName,
      MethodType interfaceMethodType,
      MethodHandle implementation,
      MethodType dynamicMethodType,
      boolean isSerializable,
      Class<?>[] markers,
      MethodType[] bridges);

  @Bridge("java/lang/invoke/InnerClassLambdaMetafactory.spinInnerClass")
  private static native Class<?> generate(Object factory);
}

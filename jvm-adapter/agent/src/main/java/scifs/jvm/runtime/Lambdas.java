package scifs.jvm.runtime;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandleInfo;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.MethodType;
import java.util.ArrayList;
import java.util.List;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.OnReturn;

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
    MethodHandleInfo implementation = (MethodHandleInfo) get(factory, "implInfo");
    long serializable = Jdk.offset(factory.getClass().getSuperclass(), "isSerializable");
    StringBuilder words = new StringBuilder(hostOf(factory).getName());
    words
        .append(' ')
        .append(Members.describe((Class<?>) get(factory, "implClass"), implementation));
    words.append(' ').append(get(factory, "interfaceMethodName"));
    for (String type : List.of("factoryType", "interfaceMethodType", "dynamicMethodType")) {
      words.append(' ').append(((MethodType) get(factory, type)).toMethodDescriptorString());
    }
    words.append(' ').append(Heap.U.getBoolean(factory, serializable));
    for (Class<?> marker : (Class<?>[]) get(factory, "altInterfaces")) {
      words.append(' ').append(marker.getName());
    }
    for (MethodType bridge : (MethodType[]) get(factory, "altMethods")) {
      words.append(' ').append(bridge.toMethodDescriptorString());
    }
    return words.toString();
  }

  static Class<?> link(String description) throws ReflectiveOperationException {
    String[] words = description.split(" ");
    Class<?> host = ClassKeys.resolve(words[0]);
    List<Class<?>> markers = new ArrayList<>();
    List<MethodType> bridges = new ArrayList<>();
    for (int i = 10; i < words.length; i++) {
      if (words[i].startsWith("(")) {
        bridges.add(Members.methodType(words[i]));
      } else {
        markers.add(ClassKeys.resolve(words[i]));
      }
    }
    Lookup lookup = Members.lookupIn(host);
    return generate(
        createFactory(
            lookup,
            Members.methodType(words[6]),
            words[5],
            Members.methodType(words[7]),
            Members.find(lookup, words, 1),
            Members.methodType(words[8]),
            Boolean.parseBoolean(words[9]),
            markers.toArray(new Class<?>[0]),
            bridges.toArray(new MethodType[0])));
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

package scifs.jvm.runtime.type;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandleInfo;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.MethodType;
import java.util.ArrayList;
import java.util.Iterator;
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

  /** Returns {@link Words}, of which the types of the bridge methods come last. */
  static String describe(Object factory) {
    Class<?> implementationClass = (Class<?>) get(factory, "implClass");
    MethodHandleInfo implementation = (MethodHandleInfo) get(factory, "implInfo");
    long serializableOffset = Jdk.offset(factory.getClass().getSuperclass(), "isSerializable");
    List<String> words = new ArrayList<>();
    words.add(ClassKeys.of((Class<?>) get(factory, "targetClass")));
    words.add(DirectHandles.describe(implementationClass, implementation));
    words.add((String) get(factory, "interfaceMethodName"));
    for (String type : List.of("factoryType", "interfaceMethodType", "dynamicMethodType")) {
      words.add(DirectHandles.describe((MethodType) get(factory, type)));
    }
    words.add(ClassKeys.ofAll(List.of((Class<?>[]) get(factory, "altInterfaces"))));
    words.add(String.valueOf(U.getBoolean(factory, serializableOffset)));
    for (MethodType bridge : (MethodType[]) get(factory, "altMethods")) {
      words.add(DirectHandles.describe(bridge));
    }
    return Words.join(words);
  }

  /** Generates the class that {@link #describe} has described. */
  static Class<?> link(String description) throws ReflectiveOperationException {
    Iterator<String> words = List.of(Words.split(description)).iterator();
    Lookup lookup = DirectHandles.lookupIn(ClassKeys.resolve(words.next()));
    MethodHandle implementation = DirectHandles.find(lookup, words.next());
    String interfaceMethodName = words.next();
    MethodType factoryType = DirectHandles.methodType(words.next());
    MethodType interfaceMethodType = DirectHandles.methodType(words.next());
    MethodType dynamicMethodType = DirectHandles.methodType(words.next());
    Class<?>[] markers = ClassKeys.resolveAll(words.next());
    boolean isSerializable = Boolean.parseBoolean(words.next());
    List<MethodType> bridges = new ArrayList<>();
    while (words.hasNext()) {
      bridges.add(DirectHandles.methodType(words.next()));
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
            markers,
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

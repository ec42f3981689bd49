package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static scifs.jvm.runtime.heap.Heap.U;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import scifs.jvm.gateway.Route;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;

/**
 * A shared heap in ordinary native memory, and the barriers that a {@link Sandbox} replaces. As an
 * extension, it starts each test with an empty state.
 */
public final class FakeRuntime implements BeforeEachCallback {
  /** The slow paths that rewritten code has taken, in order. */
  static final List<String> EVENTS = new ArrayList<>();

  /** The values of shared reference fields, by their addresses. */
  static final Map<Long, Object> REFERENCES = new HashMap<>();

  private static final int OBJECT_BYTES = 1024;
  private static final Map<String, Long> STATICS = new HashMap<>();
  private static final Set<String> CLAIMED = new HashSet<>();

  /** Stands for the ownership of a shared monitor. */
  private record Token(Object object) {}

  @Override
  public void beforeEach(ExtensionContext context) {
    assertTrue(Marks.isActive() || Marks.initialize());
    EVENTS.clear();
    REFERENCES.clear();
    STATICS.clear();
    CLAIMED.clear();
  }

  /** Returns zeroed memory that is aligned like a shared object, and is never freed. */
  private static long allocate() {
    long address = U.allocateMemory(OBJECT_BYTES);
    U.setMemory(address, OBJECT_BYTES, (byte) 0);
    return address;
  }

  /**
   * Makes an instance the mirror of a new object whose fields are zero, and returns its address.
   */
  static long share(Object instance) {
    long address = allocate();
    ((SharedObject) instance).$scifs$address = address;
    return address;
  }

  /** Makes an empty array the mirror of a new one, and returns the address of the elements. */
  static long shareArray(Object array, int length) {
    long address = allocate();
    U.putInt(address + Header.LENGTH, length);
    assertTrue(Marks.setData(array, address + Header.BYTES, false));
    return address + Header.BYTES;
  }

  // In place of References.

  public static Object get(Object holder, long slot) {
    return REFERENCES.get(slot);
  }

  public static void put(Object holder, long slot, Object value) {
    REFERENCES.put(slot, value);
  }

  public static Object getVolatile(Object holder, long slot) {
    EVENTS.add("getVolatile");
    return get(holder, slot);
  }

  public static void putVolatile(Object holder, long slot, Object value) {
    EVENTS.add("putVolatile");
    put(holder, slot, value);
  }

  public static boolean isCurrent(Object cached, long slot) {
    return cached == REFERENCES.get(slot);
  }

  /** Caches the value in the holder's first field. */
  public static Object reload(Object holder, long slot) {
    EVENTS.add("reload");
    Object value = get(holder, slot);
    U.putReference(holder, U.objectFieldOffset(holder.getClass().getDeclaredFields()[0]), value);
    return value;
  }

  // In place of FinalFields.

  public static Object load(Object holder, long slot) {
    EVENTS.add("load");
    return get(holder, slot);
  }

  public static void onChange(Object object) {
    EVENTS.add("onChange");
  }

  // In place of Statics.

  public static long address(long known, Class<?> owner) {
    return known != 0 ? known : STATICS.computeIfAbsent(owner.getName(), name -> allocate());
  }

  public static boolean claim(Class<?> owner) {
    return CLAIMED.add(owner.getName());
  }

  public static void complete(Class<?> owner) {
    EVENTS.add("complete " + owner.getName());
  }

  public static void fail(Class<?> owner) {
    EVENTS.add("fail " + owner.getName());
  }

  // In place of Monitors.

  public static Object enterFromApplication(Object object) {
    EVENTS.add("enter " + object);
    return new Token(object);
  }

  public static void exit(Object token) {
    assertFalse(Thread.holdsLock(token), "the JVM's monitor must be released first");
    EVENTS.add("exit " + ((Token) token).object());
  }

  // In place of NativeCode.

  public static Route route(Class<?> declaring, Object link) {
    return (owner, method, arguments) -> {
      List<Object> values = Arrays.asList(arguments).subList(1, arguments.length);
      EVENTS.add(owner.getName() + "." + method + " " + values);
      return 7L;
    };
  }
}

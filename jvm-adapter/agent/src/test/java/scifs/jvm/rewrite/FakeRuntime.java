package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.Array;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import scifs.jvm.gateway.Route;
import scifs.jvm.runtime.heap.Bits;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.Phase;
import scifs.jvm.runtime.object.SharedObject;

/**
 * A shared heap in ordinary native memory, and the barriers that a {@link Sandbox} replaces. As an
 * extension, it starts each test with an empty state.
 */
public final class FakeRuntime implements BeforeEachCallback {
  /** The calls that rewritten code has made, in order. */
  static final List<String> EVENTS = new ArrayList<>();

  /** Sees each event while the call is in progress, and so can act in the middle of a method. */
  static Consumer<String> observer;

  private static final int OBJECT_BYTES = 1024;

  /** The references that the shared heap has, by their addresses. */
  private static final Map<Long, Object> REFERENCES = new HashMap<>();

  /** The address of the static fields of each class, by the name that it has in all sandboxes. */
  private static final Map<String, Long> STATICS = new HashMap<>();

  private static final Map<Class<?>, SharedObject> MIRRORS = new HashMap<>();
  private static final Set<String> CLAIMED = new HashSet<>();

  /** Stands for the ownership of a shared monitor. */
  private record Token(Object object) {}

  @Override
  public void beforeEach(ExtensionContext context) {
    assertTrue(Marks.isActive() || Marks.initialize());
    EVENTS.clear();
    REFERENCES.clear();
    STATICS.clear();
    MIRRORS.clear();
    CLAIMED.clear();
    observer = event -> {};
  }

  private static void report(String event) {
    EVENTS.add(event);
    observer.accept(event);
  }

  /** Returns zeroed memory that is aligned like a shared object, and is never freed. */
  private static long allocate() {
    long address = U.allocateMemory(OBJECT_BYTES);
    U.setMemory(address, OBJECT_BYTES, (byte) 0);
    return address;
  }

  /** Gives an instance an address, which it returns. Its volatile fields are zero there. */
  static long share(Object instance) {
    long address = allocate();
    ((SharedObject) instance).$scifs$address = address;
    return address;
  }

  /** Shares an array that keeps its own elements, and returns their address in the heap. */
  static long shareArray(Object array) {
    return setAddress(array, Array.getLength(array));
  }

  /** Makes an empty array stand for a paged one, and returns the address of the elements. */
  static long pageArray(Object array, int length) {
    assertEquals(0, Array.getLength(array));
    return setAddress(array, length);
  }

  private static long setAddress(Object array, int length) {
    long address = allocate();
    U.putInt(address + Header.LENGTH, length);
    assertTrue(Marks.setAddress(array, address, Header.BYTES, Phase.SHARED));
    return address + Header.BYTES;
  }

  /** Gives a field a value in the heap that the mirror has yet to resolve. */
  static void leaveUnresolved(Object instance, int offset, Object value) {
    SharedObject mirror = (SharedObject) instance;
    REFERENCES.put(mirror.$scifs$address + offset, value);
    mirror.$scifs$gaps |= Names.gapBit(offset);
  }

  /** Gives an element of a shared array a value in the heap that the array has yet to resolve. */
  static void leaveElementUnresolved(Object[] array, int index, Object value) {
    REFERENCES.put(addressOf(array, index), value);
  }

  private static long addressOf(Object[] array, int index) {
    return Marks.data(Marks.ofArray(array)) + (long) index * Long.BYTES;
  }

  // In place of References.

  public static Object resolve(SharedObject mirror, int offset) {
    report("resolve field " + offset);
    return REFERENCES.get(mirror.$scifs$address + offset);
  }

  public static Object resolve(Object[] array, int index) {
    report("resolve element " + index);
    return REFERENCES.get(addressOf(array, index));
  }

  public static void afterStore(SharedObject mirror, int offset, Object value) {
    report("store field " + offset + " = " + value);
  }

  public static void afterStore(Object[] array, int index, Object value) {
    report("store element " + index + " = " + value);
  }

  // In place of Changes.

  public static void afterStore(SharedObject mirror) {
    report("store");
  }

  // In place of Elements.

  public static void afterStore(Object array, int index, int shift) {
    report("store element " + index + " of size " + (1 << shift));
  }

  public static void afterSweep(Object array, int first, int last, int shift) {
    if (Marks.ofArray(array) < 0 && Array.getLength(array) > 0) {
      report("sweep from " + first + " to " + last + " of size " + (1 << shift));
    }
  }

  // In place of Volatiles.

  public static long get(SharedObject mirror, int offset, int shift) {
    report("getVolatile");
    return Bits.getVolatile(null, mirror.$scifs$address + offset, shift);
  }

  public static void put(SharedObject mirror, int offset, int shift, long bits) {
    report("putVolatile");
    Bits.put(null, mirror.$scifs$address + offset, shift, bits);
  }

  public static Object getReference(SharedObject mirror, int offset) {
    report("getVolatile");
    return REFERENCES.get(mirror.$scifs$address + offset);
  }

  public static void putReference(SharedObject mirror, int offset, Object value) {
    report("putVolatile");
    REFERENCES.put(mirror.$scifs$address + offset, value);
  }

  // In place of Epochs.

  public static boolean open(Object object) {
    report("open");
    return ((SharedObject) object).$scifs$address <= 0;
  }

  public static void close() {
    report("close");
  }

  public static void poll() {
    report("poll");
  }

  // In place of Statics.

  public static SharedObject mirror(SharedObject known, Class<?> owner) {
    return known != null ? known : MIRRORS.computeIfAbsent(owner, FakeRuntime::attach);
  }

  private static SharedObject attach(Class<?> owner) {
    SharedObject mirror = new SharedObject();
    mirror.$scifs$address = STATICS.computeIfAbsent(owner.getName(), name -> allocate());
    return mirror;
  }

  public static boolean claim(Class<?> owner) {
    return CLAIMED.add(owner.getName());
  }

  public static void complete(Class<?> owner) {
    report("complete " + owner.getName());
  }

  public static void fail(Class<?> owner) {
    report("fail " + owner.getName());
  }

  // In place of Monitors.

  public static Object enterFromApplication(Object object) {
    report("enter " + object);
    return new Token(object);
  }

  public static void entered(Object token) {
    assertTrue(Thread.holdsLock(token), "the JVM's monitor must be locked first");
    report("entered " + ((Token) token).object());
  }

  public static void exit(Object token) {
    assertFalse(Thread.holdsLock(token), "the JVM's monitor must be released first");
    report("exit " + ((Token) token).object());
  }

  // In place of NativeCode.

  /** Every sandbox runs its own native code, as rank 0 does. */
  public static void initializeOnFirstRank(Class<?> type) {}

  public static Route route(Class<?> declaring, Object link) {
    return (owner, method, arguments) -> {
      List<Object> values = Arrays.asList(arguments).subList(1, arguments.length);
      report(owner.getName() + "." + method + " " + values);
      return 7L;
    };
  }
}

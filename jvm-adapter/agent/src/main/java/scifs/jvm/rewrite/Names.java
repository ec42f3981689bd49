package scifs.jvm.rewrite;

import java.util.List;

/** The names that rewritten code and the runtime agree on. */
public final class Names {
  /** Starts the name of every injected member. Reflection and stack traces omit these. */
  public static final String PREFIX = "$scifs$";

  /** A constant that describes a shareable class's instance fields; see {@link ClassInfo}. */
  public static final String LAYOUT = PREFIX + "layout";

  public static final String STATIC_LAYOUT = PREFIX + "staticLayout";

  /**
   * A constant that lists the methods that are no longer synchronized or native, and {@code
   * <clinit>} if that was added. Each is followed by its descriptor, an equals sign and its
   * original modifiers if it had any, and a space.
   */
  public static final String CHANGES = PREFIX + "changes";

  /** Starts the name of a method that holds some of its caller's instructions. */
  public static final String PART = PREFIX + "part";

  public static final String THREAD_STATE = PREFIX + "state";
  public static final String THREAD_CONTEXT = PREFIX + "context";
  public static final String CALL_SITE_STATE = PREFIX + "site";
  public static final String CLASS_VALUES = PREFIX + "values";
  public static final String RECIPE = PREFIX + "recipe";
  public static final String SURFACE_ARRAYS = PREFIX + "arrays";
  public static final String OVERFLOW_NOTE = PREFIX + "caught";
  public static final String ANCHOR = PREFIX + "anchor";
  public static final String CLASS_SHAPE = PREFIX + "shape";

  /** The field of a string that says whether it can be interned, and the values that it stores. */
  public static final String STRING_STATE = PREFIX + "interning";

  public static final byte STRING_UNKNOWN = 0;
  public static final byte STRING_CONSTRUCTED = 1;

  /** The bytes before the first field or element of a shared object. */
  public static final int HEADER_BYTES = 32;

  public static final String OBJECT = "java/lang/Object";
  static final String THREAD = "java/lang/Thread";
  static final String STRING = "java/lang/String";
  static final String STACK_OVERFLOW = "java/lang/StackOverflowError";
  static final String WEAK_REFERENCE = "java/lang/ref/WeakReference";
  static final String IMAGE_SURFACE = "sun/awt/image/BufImgSurfaceData";
  public static final String UNSAFE = "jdk/internal/misc/Unsafe";
  public static final String RUNTIME = "scifs/jvm/runtime/";

  // The classes of the runtime that generated code calls.
  public static final String ADDRESSES = RUNTIME + "object/Addresses";
  static final String MARKS = RUNTIME + "object/Marks";
  public static final String SHARED_OBJECT = RUNTIME + "object/SharedObject";
  public static final String CONSTANTS = RUNTIME + "symbol/Constants";
  public static final String HASHES = RUNTIME + "symbol/Hashes";
  public static final String RECIPES = RUNTIME + "symbol/Recipes";
  public static final String ARRAY_COPIES = RUNTIME + "barrier/ArrayCopies";
  public static final String ELEMENTS = RUNTIME + "barrier/Elements";
  public static final String NATIVE_ACCESS = RUNTIME + "barrier/NativeAccess";
  public static final String EPOCHS = RUNTIME + "monitor/Epochs";
  static final String PAGED = RUNTIME + "barrier/Paged";
  static final String VOLATILES = RUNTIME + "barrier/Volatiles";
  static final String CHANGED_BLOCKS = RUNTIME + "mirror/Changes";
  static final String REFERENCE_METHODS = RUNTIME + "mirror/ReferenceMethods";
  public static final String UPDATE = RUNTIME + "mirror/Update";
  static final String LATE_FIELDS = RUNTIME + "barrier/LateFields";
  public static final String LOAN = RUNTIME + "barrier/Loan";
  public static final String MONITORS = RUNTIME + "barrier/Monitors";
  public static final String NEW_ARRAYS = RUNTIME + "barrier/NewArrays";
  public static final String RAW = RUNTIME + "barrier/Raw";
  public static final String REFERENCES = RUNTIME + "barrier/References";
  public static final String SHARED_UNSAFE = RUNTIME + "barrier/SharedUnsafe";
  public static final String STATICS = RUNTIME + "barrier/Statics";
  public static final String UNSAFE_ACCESS = RUNTIME + "barrier/UnsafeAccess";

  /** The package that forwards calls. It is rewritten like the JDK. */
  public static final String GATEWAY = "scifs/jvm/gateway/";

  /** The field of a bound object that says where its calls go, or null if they all stay here. */
  public static final String LINK = PREFIX + "link";

  /** A constant that marks a class whose own fields exist only in the JVM of the object's link. */
  public static final String BOUND = PREFIX + "bound";

  /** The field of a direct buffer or a memory segment that describes its memory. */
  public static final String REGION = PREFIX + "region";

  /** The field of a file descriptor that has the state of read-ahead and write-behind. */
  public static final String FILE = PREFIX + "file";

  /** Starts the new name of one of the application's native methods. */
  public static final String NATIVE_PREFIX = PREFIX + "native$";

  /** Precedes the name of a forwarded method that has no receiver. */
  public static final String STATIC_METHOD = "static ";

  public static final String ADDRESS = PREFIX + "address";
  static final String GAPS = PREFIX + "gaps";
  static final String STATICS_MIRROR = PREFIX + "statics";

  private Names() {}

  /** Returns the bit of the field {@link #GAPS} for the reference at an offset in the heap. */
  public static int gapBit(int offset) {
    return 1 << (offset / Long.BYTES % Integer.SIZE);
  }

  /** Returns whether the JDK gives this name to a hidden class outside its own packages. */
  public static boolean isGeneratedByJdk(String name) {
    return Policy.isLambda(name)
        || name.startsWith("jdk/MHProxy")
        || name.endsWith("$$InjectedInvoker")
        || name.endsWith("$$StringConcat")
        || name.endsWith("$$TypeSwitch");
  }

  /** Returns the packages that rewritten code calls from outside {@code java.base}. */
  public static List<String> exportedPackages() {
    return List.of(
        "scifs.jvm.gateway",
        "scifs.jvm.job",
        "scifs.jvm.runtime.barrier",
        "scifs.jvm.runtime.jdk",
        "scifs.jvm.runtime.mirror",
        "scifs.jvm.runtime.monitor",
        "scifs.jvm.runtime.object",
        "scifs.jvm.runtime.symbol");
  }
}

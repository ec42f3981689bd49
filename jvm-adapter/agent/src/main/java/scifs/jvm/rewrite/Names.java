package scifs.jvm.rewrite;

/** The names that rewritten code and the runtime agree on. */
public final class Names {
  /** Starts the name of every injected member. Reflection and stack traces omit these. */
  public static final String PREFIX = "$scifs$";

  /** A constant that describes a shareable class's instance fields; see {@link ClassInfo}. */
  public static final String LAYOUT = PREFIX + "layout";

  public static final String STATIC_LAYOUT = PREFIX + "staticLayout";

  /**
   * A constant that lists the methods that are no longer synchronized, and {@code <clinit>} if that
   * was added. Each is followed by its descriptor and a space.
   */
  public static final String CHANGES = PREFIX + "changes";

  public static final String THREAD_STATE = PREFIX + "state";
  public static final String THREAD_CONTEXT = PREFIX + "context";
  public static final String CLASS_SHAPE = PREFIX + "shape";

  /** The bytes before the first field or element of a shared object. */
  public static final int HEADER_BYTES = 24;

  public static final String OBJECT = "java/lang/Object";
  public static final String UNSAFE = "jdk/internal/misc/Unsafe";
  public static final String RUNTIME = "scifs/jvm/runtime/";
  public static final String SHARED_OBJECT = RUNTIME + "SharedObject";
  public static final String RAW = RUNTIME + "Raw";
  public static final String SHARED_UNSAFE = RUNTIME + "SharedUnsafe";

  static final String ADDRESS = PREFIX + "address";
  static final String STATICS = PREFIX + "statics";

  private Names() {}
}

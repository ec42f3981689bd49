package scifs.jvm.runtime.object;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.util.ArrayList;
import java.util.List;
import scifs.jvm.patch.FilterArgument;
import scifs.jvm.rewrite.Names;

/**
 * Keeps the string pools of all JVMs in agreement.
 *
 * <p>The address and the identity hash of an interned string follow from its contents, and those of
 * an ordinary string do not. Neither can change later. Once a string has been found ordinary, it
 * must therefore never enter the pool, and {@code intern} puts a copy there instead.
 */
public final class Interning {
  /** The JVM has created the string, or {@code intern} has returned. It may be in the pool. */
  private static final byte UNKNOWN = Names.STRING_UNKNOWN;

  /** A constructor has created the string, and it has not been passed to the pool. */
  private static final byte CONSTRUCTED = Names.STRING_CONSTRUCTED;

  /** One thread is passing the string to the pool. */
  private static final byte OFFERED = 2;

  /** The string is not in the pool, and never will be. */
  private static final byte ORDINARY = 3;

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class State {
    static final long OFFSET = Jdk.offset(String.class, Names.STRING_STATE);

    /** The members of the pool that have won against a string that was being offered. */
    static final List<String> WINNERS = new ArrayList<>();
  }

  private Interning() {}

  /** Returns the string that {@code intern} passes to the JVM's pool in place of its receiver. */
  @FilterArgument("java/lang/String.intern()")
  public static String offer(String string) {
    if (!Marks.isActive()) {
      return string;
    }
    byte state = U.getByteVolatile(string, State.OFFSET);
    boolean mayEnter = state == UNKNOWN || state == CONSTRUCTED;
    return mayEnter && U.compareAndSetByte(string, State.OFFSET, state, OFFERED)
        ? string
        : new String(string);
  }

  /** Returns whether a string is interned. The answer holds for the rest of the string's life. */
  public static boolean decide(String string) {
    while (true) {
      byte state = U.getByteVolatile(string, State.OFFSET);
      if (state == ORDINARY) {
        return false;
      }
      // The JVM has no lookup that does not also intern, so this interns a copy.
      String pooled = state == CONSTRUCTED ? null : new String(string).intern();
      if (pooled == string) {
        return true;
      }
      if (state == OFFERED) {
        // The pool is weak. If it lost this member, the offer that is under way could succeed.
        synchronized (State.WINNERS) {
          State.WINNERS.add(pooled);
        }
      }
      boolean isDecided = U.compareAndSetByte(string, State.OFFSET, state, ORDINARY);
      // No offer can have succeeded since the lookup as long as its result is in the pool.
      Reference.reachabilityFence(pooled);
      if (isDecided) {
        return false;
      }
    }
  }
}

package scifs.jvm.runtime.barrier;

import java.io.FileOutputStream;
import java.lang.reflect.AccessibleObject;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.mirror.Promotion;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.monitor.Handovers;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.object.States;
import scifs.jvm.runtime.symbol.Symbols;
import scifs.jvm.runtime.type.ClassPool;
import scifs.jvm.runtime.type.Shape;

/**
 * Decides whether {@code synchronized} locks the JVM's monitor or one of the {@link
 * SharedMonitors}.
 *
 * <p>Rewritten code passes an object to {@link #enter}, locks the result with the JVM's monitor,
 * and passes it to {@link #entered}, and to {@link #exit} afterwards. The result is the object
 * itself if that is local.
 */
public final class Monitors {
  private Monitors() {}

  @CalledByC1
  public static Object enter(Object object) {
    if (object instanceof SharedObject s && s.$scifs$address == 0) {
      return object;
    }
    return enterSlowly(object, false);
  }

  /** Also locks classes, literals and constants in all JVMs at once, unlike the JDK's own code. */
  @CalledByC1
  public static Object enterFromApplication(Object object) {
    if (object instanceof SharedObject s && s.$scifs$address == 0 && !mayBeSymbol(object)) {
      return object;
    }
    return enterSlowly(object, true);
  }

  /** Follows the JVM's locking, before which the object may have become shared. */
  @CalledByC1
  public static void entered(Object token) {
    boolean mayBeLate =
        token instanceof SharedObject
            ? !Addresses.isLocal(token)
            : token.getClass() == Object.class && !Epochs.isCurrent();
    if (mayBeLate) {
      Handovers.adoptIfLate(token);
    }
  }

  @CalledByC1
  public static void exit(Object token) {
    if (token instanceof SharedObject s && s.$scifs$address == 0) {
      return;
    }
    SharedMonitors.exit(token);
  }

  @ForceInline
  private static boolean mayBeSymbol(Object object) {
    return object instanceof String
        || object instanceof Number
        || object instanceof Character
        || object instanceof AccessibleObject
        || object instanceof FileOutputStream;
  }

  @DontInline
  private static Object enterSlowly(Object object, boolean isApplication) {
    // The JVM throws the exception for null.
    if (object == null || !Marks.isActive()) {
      return object;
    }
    long address = monitorAddress(object, isApplication);
    return address == 0 ? object : SharedMonitors.enter(object, address);
  }

  /** Returns zero if the object's monitor is the JVM's. */
  private static long monitorAddress(Object object, boolean isApplication) {
    if (object instanceof SharedObject s) {
      long state = s.$scifs$address;
      boolean isJobWide =
          state == States.LISTED_WITH_MONITOR
              || state <= 0 && isApplication && isSymbol(object, state);
      if (isJobWide) {
        return Promotion.share(object);
      }
      // The check after the JVM's locking takes care of a frozen object.
      return state > 0 ? Handovers.monitorOf(object) : 0;
    }
    if (Jdk.isArray(object)) {
      // The JVM's monitor would displace the mark word, in which an array keeps its address.
      return Promotion.share(object);
    }
    if (object.getClass() != Object.class || isApplication && isConstant(object)) {
      // The heap only describes classes, method handles and the like, so they have no handover.
      return isApplication ? Promotion.share(object) : 0;
    }
    return Handovers.monitorOf(object);
  }

  private static boolean isConstant(Object object) {
    Identities.Entry entry = Identities.findIfListed(object);
    return entry != null && entry.symbol != null;
  }

  /** Returns whether other JVMs may have an equivalent of a local object, and lock that. */
  private static boolean isSymbol(Object object, long state) {
    if (state == States.LISTED && object instanceof ClassLoader loader) {
      return ClassPool.installed() != null && ClassPool.installed().decideOnMonitor(loader);
    }
    if (state != States.LISTED && !mayBeSymbol(object)) {
      return false;
    }
    Shape shape = Shape.of(object.getClass());
    // This determines whether the class is bound.
    shape.layout();
    return object instanceof String || Symbols.describe(object, shape) != null;
  }
}

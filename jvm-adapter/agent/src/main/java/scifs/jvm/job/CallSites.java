package scifs.jvm.job;

import java.lang.invoke.CallSite;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodType;
import java.lang.invoke.MutableCallSite;
import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.Customization;

/**
 * Gives a shared call site one target in all JVMs. The fields of {@code CallSite} stay local,
 * because the JIT depends on them, and then serve only to hold the type.
 */
public final class CallSites {
  private static final String PACKAGE = "java/lang/invoke/";

  private static final class State {
    final MethodType type;

    /** Is loaded only when it is needed, because it is often bound to its own site. */
    volatile MethodHandle target;

    State(MethodHandle target) {
      this.type = target.type();
      this.target = target;
    }
  }

  private CallSites() {}

  static void initialize() {
    new Customization(CallSite.class) {
      @Override
      public void beforePromotion(Object site) {
        State state = new State((MethodHandle) Jdk.get(site, CallSite.class, "target"));
        Jdk.set(site, CallSite.class, Names.CALL_SITE_STATE, state);
      }

      @Override
      public void afterMaterialization(Object mirror) {
        Jdk.copyFields(new MutableCallSite(stateOf(mirror).type), mirror, CallSite.class);
      }
    }.install();
  }

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Offsets {
    static final long STATE = Jdk.offset(CallSite.class, Names.CALL_SITE_STATE);
  }

  private static State stateOf(Object site) {
    return (State) Unsafe.getUnsafe().getReference(site, Offsets.STATE);
  }

  @ForceInline
  public static boolean isShared(CallSite site) {
    return Addresses.isShared(site);
  }

  @Intercept(
      value = {
        PACKAGE + "ConstantCallSite.getTarget",
        PACKAGE + "MutableCallSite.getTarget",
        PACKAGE + "VolatileCallSite.getTarget"
      },
      when = "isShared")
  public static MethodHandle getTarget(CallSite site) {
    return stateOf(site).target;
  }

  @Intercept(
      value = {PACKAGE + "CallSite.setTargetNormal", PACKAGE + "CallSite.setTargetVolatile"},
      when = "isShared")
  public static void setTarget(CallSite site, MethodHandle target) {
    checkTargetChange(site, target);
    stateOf(site).target = target;
  }

  /** Repeats a change of a local site that another thread has shared meanwhile. */
  @OnReturn({PACKAGE + "CallSite.setTargetNormal", PACKAGE + "CallSite.setTargetVolatile"})
  public static void afterSettingTarget(CallSite site, MethodHandle target) {
    if (Addresses.isSharedAfterPublication(site)
        && Jdk.get(site, CallSite.class, "target") == target
        && stateOf(site).target != target) {
      stateOf(site).target = target;
    }
  }

  @Bridge(PACKAGE + "CallSite.checkTargetChange(Ljava/lang/invoke/MethodHandle;)")
  private static native void checkTargetChange(CallSite site, MethodHandle target);
}

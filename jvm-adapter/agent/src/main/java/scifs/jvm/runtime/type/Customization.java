package scifs.jvm.runtime.type;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;

/** Extra steps for a class of which the JVM keeps some state, such as threads and exceptions. */
public abstract class Customization {
  private static final List<Customization> ALL = new CopyOnWriteArrayList<>();

  private final Class<?> base;

  /** Creates a customization of a class and its subclasses. */
  protected Customization(Class<?> base) {
    this.base = base;
  }

  /** Makes this take effect. No instance to which it applies may have been shared yet. */
  public final void install() {
    ALL.add(this);
  }

  /** Returns null for an ordinary class. */
  static Customization of(Class<?> type) {
    for (Customization customization : ALL) {
      if (customization.appliesTo(type)) {
        return customization;
      }
    }
    return null;
  }

  /** An override can select classes that must not be loaded in advance. */
  protected boolean appliesTo(Class<?> type) {
    return base.isAssignableFrom(type);
  }

  /**
   * Saves local state in fields. It runs under the heap's lock, in any thread, possibly more than
   * once.
   */
  public void beforePromotion(Object object) {}

  /** Restores local state in a new mirror, which has its copied fields but no address yet. */
  public void afterMaterialization(Object mirror) {}
}

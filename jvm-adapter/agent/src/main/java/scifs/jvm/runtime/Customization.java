package scifs.jvm.runtime;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;

/** Extra steps for a class of which the JVM keeps some state, such as threads and exceptions. */
public abstract class Customization {
  private static final List<Customization> ALL = new CopyOnWriteArrayList<>(SpecialClasses.all());

  private final Class<?> base;

  protected Customization(Class<?> base) {
    this.base = base;
  }

  /** Applies this to all subclasses of the base class. None may have been shared yet. */
  public final void install() {
    ALL.add(this);
  }

  /** Returns null for an ordinary class. */
  static Customization of(Class<?> type) {
    for (Customization customization : ALL) {
      if (customization.base.isAssignableFrom(type)) {
        return customization;
      }
    }
    return Images.customization(type);
  }

  /** Saves local state in fields. It runs under {@link Heap#LOCK}, possibly more than once. */
  protected void beforePromotion(Object object) {}

  /** Restores local state in a new mirror, which has its copied fields but no address yet. */
  protected void afterMaterialization(Object mirror) {}
}

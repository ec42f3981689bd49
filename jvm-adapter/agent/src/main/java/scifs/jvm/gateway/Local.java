package scifs.jvm.gateway;

import java.util.function.Consumer;

/** Lets a shared object refer to one that must stay in its JVM. This class is bound. */
final class Local<T> {
  private final T value;

  Local(T value) {
    this.value = value;
  }

  /** Only the JVM that created this object may call it, or the value is shared after all. */
  T get() {
    return value;
  }

  /** Passes the value to an action, in the value's JVM. */
  void use(Consumer<T> action) {
    action.accept(value);
  }
}

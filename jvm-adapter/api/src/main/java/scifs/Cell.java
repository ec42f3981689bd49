package scifs;

import java.util.concurrent.atomic.AtomicReference;

/**
 * A variable that {@link Cluster#atomically} can update together with others. Its values should be
 * immutable, because a transaction cannot undo changes inside them.
 *
 * <p>Outside a transaction, each access is a transaction of its own.
 *
 * @param <T> the type of the value, which may be null
 */
public final class Cell<T> {
  /** A value, and the number of the commit that has stored it. */
  record Version(long stamp, Object value) {}

  final AtomicReference<Version> version;

  /** Creates a cell. A transaction may do so, and store it in another cell. */
  public Cell(T value) {
    version = new AtomicReference<>(new Version(0, value));
  }

  /** Returns the value as the current transaction sees it. */
  @SuppressWarnings("unchecked")
  public T get() {
    Transaction current = Transaction.current();
    return current == null ? Transaction.run(this::get, false) : (T) current.read(this);
  }

  /** Replaces the value. Other threads see it once the current transaction has committed. */
  public void set(T value) {
    Transaction current = Transaction.current();
    if (current == null) {
      Cluster.atomically(() -> set(value));
    } else {
      current.write(this, value);
    }
  }
}

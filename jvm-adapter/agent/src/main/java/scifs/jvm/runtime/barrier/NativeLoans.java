package scifs.jvm.runtime.barrier;

import java.util.ArrayList;
import java.util.List;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;

/**
 * Lends the shared arguments of one call to the application's native code. Unlike the JDK's, such a
 * method may declare an array as an {@code Object}, or take an array of arrays.
 */
public final class NativeLoans {
  /** Bounds the search through nested arrays, which may form a cycle. */
  private static final int DEPTH_MAX = 3;

  /** An array of references of which native code got a copy, with these elements. */
  private static final class Replaced {
    final Object[] original;
    final Object[] lent;
    final Object[] copy;

    Replaced(Object[] original, Object[] lent) {
      this.original = original;
      this.lent = lent;
      copy = lent.clone();
    }
  }

  private static volatile boolean hasWarned;

  /** Holds a {@link Loan}, a {@link FieldLoan} or a {@link Replaced} each. Most calls need none. */
  private List<Object> loans;

  public NativeLoans() {}

  /** Returns what the native method gets in place of an argument. */
  public Object lend(Object argument) {
    return lend(argument, 0);
  }

  private Object lend(Object argument, int depth) {
    if (argument instanceof Object[] elements && depth < DEPTH_MAX) {
      return lendElements(elements, depth);
    }
    if (argument == null || !Addresses.isShared(argument)) {
      return argument;
    }
    if (argument instanceof SharedObject mirror) {
      add(new FieldLoan(mirror));
    } else if (argument.getClass().isArray()) {
      Loan loan = Loan.of(argument);
      add(loan);
      return loan.array();
    }
    return argument;
  }

  private Object lendElements(Object[] original, int depth) {
    Object[] lent = (Object[]) ArrayCopies.localCopy(original, 0, original.length);
    boolean needsCopy = Addresses.isShared(original);
    for (int i = 0; i < lent.length; i++) {
      Object element = lent[i];
      lent[i] = lend(element, depth + 1);
      needsCopy |= lent[i] != element;
    }
    if (!needsCopy) {
      return original;
    }
    Replaced replaced = new Replaced(original, lent);
    add(replaced);
    return replaced.copy;
  }

  private void add(Object loan) {
    if (loans == null) {
      loans = new ArrayList<>();
    }
    loans.add(loan);
  }

  /** Stores what the native method has changed. */
  public void writeBack() {
    warnAboutBadAddress();
    if (loans == null) {
      return;
    }
    for (Object loan : loans) {
      if (loan instanceof Loan array) {
        array.writeBack();
      } else if (loan instanceof FieldLoan fields) {
        fields.writeBack();
      } else {
        writeBack((Replaced) loan);
      }
    }
  }

  /** Libraries report only "Bad address", or retry forever. */
  private static void warnAboutBadAddress() {
    if (!hasWarned && Native.hasBadAddress()) {
      hasWarned = true;
      System.err.println(
          "scifs: a system call in native code failed with EFAULT, probably because this user's"
              + " system calls cannot fetch the pages of a direct buffer; set"
              + " SCIFS_USER_MODE_ONLY=0, or give the user access to /dev/userfaultfd");
    }
  }

  private static void writeBack(Replaced array) {
    for (int i = 0; i < array.copy.length; i++) {
      if (array.copy[i] != array.lent[i]) {
        References.put(array.original, i, array.copy[i]);
      }
    }
  }
}

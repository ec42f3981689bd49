import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/** Usage: Hoard MIB static|local. Fills a list of arrays, and checks them. */
public class Hoard {
  private static final List<long[]> SHARED = new ArrayList<>();

  public static void main(String[] arguments) {
    boolean isStatic = arguments[1].equals("static");
    List<long[]> parts = isStatic ? SHARED : new ArrayList<>();
    // SciFS would create large arrays in the shared heap even for a local list.
    int length = isStatic ? 1 << 15 : 1 << 7;
    long count = (Long.parseLong(arguments[0]) << 20) / Long.BYTES / length;
    while (parts.size() < count) {
      long[] part = new long[length];
      Arrays.fill(part, parts.size());
      parts.add(part);
    }
    long wrong = 0;
    for (int index = 0; index < parts.size(); index++) {
      for (long value : parts.get(index)) {
        wrong += value == index ? 0 : 1;
      }
    }
    System.out.println(wrong + " wrong");
  }
}

package bench;

import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;

/** Times the ray tracer of {@code examples/java} on two threads. */
public final class RayTracer {
  public static void main(String[] args) throws Exception {
    // A class in the unnamed package cannot be imported.
    Method render =
        Class.forName("Render").getMethod("render", int.class, int.class, int.class, Map.class);
    Map<Long, List<String>> rowsByProcess = new TreeMap<>();
    Set<Integer> checksums = new HashSet<>();
    double nanos =
        Timing.steadyState(
            4000,
            () -> {
              rowsByProcess.clear();
              checksums.add(
                  Arrays.hashCode((int[]) render.invoke(null, 640, 360, 2, rowsByProcess)));
            });
    if (checksums.size() != 1) {
      throw new IllegalStateException("the frames differ");
    }
    new Result("frame", nanos, checksums.iterator().next(), rowsByProcess.size()).print();
  }
}

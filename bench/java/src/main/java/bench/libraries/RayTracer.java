package bench.libraries;

import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/** Renders the scene of {@code examples/java}. */
public final class RayTracer extends Workload {
  private final Method render;
  private final int threads;
  private int processes;

  public RayTracer(int threads) throws ReflectiveOperationException {
    // A class in the unnamed package cannot be imported.
    render =
        Class.forName("Render").getMethod("render", int.class, int.class, int.class, Map.class);
    this.threads = threads;
  }

  @Override
  public long round() throws ReflectiveOperationException {
    Map<Long, List<String>> rowsByProcess = new TreeMap<>();
    int[] pixels = (int[]) render.invoke(null, 640, 360, threads, rowsByProcess);
    processes = Math.max(processes, rowsByProcess.size());
    return Arrays.hashCode(pixels);
  }

  @Override
  public int processes() {
    return processes;
  }
}

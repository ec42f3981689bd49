package programs;

import java.lang.invoke.MethodHandles;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Supplier;

/** The classes that {@link LoaderCases} defines from their class files. They use only the JDK. */
public final class Plugins {
  private Plugins() {}

  public static final class Counter implements Supplier<String> {
    private static int total;
    private int calls;

    static {
      System.out.println("initializing a counter");
    }

    @Override
    public synchronized String get() {
      return ++total + "/" + ++calls;
    }
  }

  public static final class Cell {
    static long writes;
    int value;
  }

  public static final class Writer implements Supplier<String> {
    private final Cell cell = new Cell();

    @Override
    public String get() {
      cell.value += 10;
      return cell.value + "/" + ++Cell.writes;
    }
  }

  public interface Greeter {
    String greet();
  }

  public static final class Lambdas implements Supplier<Supplier<String>> {
    @Override
    public Supplier<String> get() {
      Cell cell = new Cell();
      Greeter greeter = () -> "cell " + cell.value;
      return greeter::greet;
    }
  }

  public static final class Starter implements Callable<List<Long>> {
    @Override
    public List<Long> call() throws InterruptedException {
      List<Long> pids = new CopyOnWriteArrayList<>();
      for (int i = 0; i < 2; i++) {
        Thread thread = new Thread(() -> pids.add(ProcessHandle.current().pid()));
        thread.start();
        thread.join();
      }
      return pids;
    }
  }

  public static final class Appender implements Callable<Boolean> {
    @Override
    @SuppressWarnings("unchecked")
    public Boolean call() throws IllegalAccessException {
      return MethodHandles.classData(MethodHandles.lookup(), "_", List.class).add("appended");
    }
  }
}

package programs;

import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.io.IOException;
import java.io.Serializable;
import java.time.DayOfWeek;
import java.util.Arrays;
import java.util.Comparator;
import java.util.concurrent.TimeUnit;
import java.util.function.BiFunction;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.IntFunction;
import java.util.function.IntSupplier;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;

/** Lambdas, records, enums and exceptions. */
public final class LanguageCases {
  public static void main(String[] args) throws Exception {
    Suite.run(LanguageCases.class, args);
  }

  record Point(int x, double y, String label) {}

  record Pair<A, B>(A first, B second) {}

  enum Color {
    RED,
    GREEN {
      @Override
      String describe() {
        return "special";
      }
    },
    BLUE;
    int uses;

    String describe() {
      return name() + uses;
    }
  }

  static class Account {
    int balance;

    int deposit(int amount) {
      return balance += amount;
    }

    IntSupplier reader() {
      return () -> balance;
    }
  }

  static class AppException extends Exception {
    private static final long serialVersionUID = 1;
    int code;

    AppException(String message, Throwable cause, int code) {
      super(message, cause);
      this.code = code;
    }
  }

  interface Marker {}

  public static void lambdaCaptures() {
    Account account = new Account();
    long wide = Long.parseLong("5000000000");
    double real = wide / 4e9;
    char letter = "x".charAt(0);
    Supplier<String> lambda = compute(() -> () -> "" + wide + letter + real + account.deposit(1));
    print(lambda.get(), compute(lambda::get), account.balance);
  }

  public static void lambdaIdentity() {
    Account account = new Account();
    IntSupplier reader = account.reader();
    remotely(() -> account.deposit(3));
    print(
        compute(() -> reader) == reader,
        compute(reader::hashCode) == reader.hashCode(),
        compute(reader::getAsInt));
  }

  public static void methodReferences() {
    Account account = new Account();
    Function<Integer, Integer> bound = compute(() -> account::deposit);
    BiFunction<Account, Integer, Integer> unbound = compute(() -> Account::deposit);
    Supplier<Account> constructor = compute(() -> Account::new);
    IntFunction<int[]> arrayConstructor = compute(() -> int[]::new);
    Function<String, Integer> library = compute(() -> Integer::parseInt);
    print(
        bound.apply(2),
        unbound.apply(account, 3),
        constructor.get().balance,
        arrayConstructor.apply(2),
        library.apply("9"));
  }

  public static void methodReferencesToLibraryMethodsOnSharedData() {
    int[] array = compute(() -> new int[] {3, 1, 2});
    Consumer<int[]> sort = Arrays::sort;
    Function<char[], String> string = String::new;
    UnaryOperator<int[]> copy = int[]::clone;
    sort.accept(array);
    print(
        compute(() -> array[0]),
        string.apply(compute(() -> new char[] {'o', 'k'})),
        copy.apply(array));
  }

  public static void lambdasComposedByTheLibrary() {
    Function<Integer, Integer> twice = x -> x * 2;
    Function<Integer, String> composed = twice.andThen(twice).andThen(Object::toString);
    Predicate<String> filled = Predicate.not(String::isEmpty);
    Comparator<Point> order =
        Comparator.comparingInt(Point::x).thenComparing(Point::label).reversed();
    remotely(() ->
        print(
            composed.apply(3),
            filled.test(""),
            order.compare(new Point(1, 0, "a"), new Point(1, 0, "b"))));
  }

  public static void lambdasWithMarkerInterfaces() {
    Object lambda = compute(() -> (IntSupplier & Marker & Serializable) () -> 5);
    print(
        lambda instanceof Marker,
        lambda instanceof Serializable,
        ((IntSupplier) lambda).getAsInt());
  }

  public static void records() {
    Point point = compute(() -> new Point(1, 2.5, "p"));
    Point same = new Point(1, 2.5, "p");
    print(point, point.x(), point.equals(same), point == same, point.hashCode() == same.hashCode());
    print(compute(() -> new Pair<>(point, same)).equals(new Pair<>(same, point)));
  }

  public static void recordsWithMutableComponents() {
    Pair<int[], Account> pair = new Pair<>(new int[1], new Account());
    int hash = pair.hashCode();
    remotely(() -> pair.first()[0] = pair.second().deposit(4));
    print(
        pair.first(),
        pair.second().balance,
        compute(pair::hashCode) == hash,
        compute(() -> new Pair<>(pair.first(), pair.second())).equals(pair));
  }

  public static void enums() {
    Color color = compute(() -> Color.valueOf("GREEN"));
    print(
        color == Color.GREEN,
        color,
        color.ordinal(),
        color.describe(),
        color.getDeclaringClass(),
        color.compareTo(Color.BLUE));
    print(
        compute(Color::values),
        compute(() -> Color.class.getEnumConstants()[2]) == Color.BLUE,
        compute(color::hashCode) == color.hashCode());
    print(
        compute(() ->
            switch (color) {
              case RED -> 1;
              case GREEN -> 2;
              case BLUE -> 3;
            }));
  }

  public static void enumsWithMutableState() {
    parallel(
        4,
        id -> {
          synchronized (Color.RED) {
            Color.RED.uses++;
          }
        });
    print(Color.RED.describe());
  }

  public static void libraryEnums() {
    print(
        compute(() -> TimeUnit.SECONDS) == TimeUnit.SECONDS,
        compute(() -> DayOfWeek.MONDAY).plus(1),
        compute(() -> Thread.State.NEW));
  }

  public static void applicationException() {
    AppException e = compute(() -> new AppException("outer", new IOException("inner"), 7));
    remotely(() -> e.code++);
    try {
      throw e;
    } catch (AppException caught) {
      print(caught == e, caught, caught.code, caught.getCause());
    }
  }

  static void thrower() {
    throw new IllegalStateException("from afar");
  }

  public static void stackTraceNamesTheOrigin() {
    Throwable e = failure(() -> remotely(LanguageCases::thrower));
    StackTraceElement top = e.getStackTrace()[0];
    print(e, top.getClassName(), top.getMethodName(), top.getFileName(), top.getLineNumber() > 0);
  }

  public static void exceptionChangedAfterPublication() {
    Exception e = new RuntimeException("shared");
    Error cause = new AssertionError("cause");
    remotely(() -> e.initCause(cause));
    remotely(() -> e.addSuppressed(new IOException("suppressed")));
    print(e.getCause() == cause, e.getSuppressed(), compute(() -> e) == e);
  }

  public static void exceptionsRaisedByTheJvm() {
    int zero = Integer.parseInt("0");
    print(
        compute(() -> failure(() -> print(1 / zero))),
        compute(() -> failure(() -> Integer.parseInt("x"))));
  }

  public static void tryWithResources() {
    Account closes = new Account();
    Throwable e =
        compute(() ->
            failure(() -> {
              try (java.io.Closeable resource =
                  () -> {
                    throw new IOException("close " + closes.deposit(1));
                  }) {
                throw new AppException("body " + (resource != null), null, 0);
              }
            }));
    print(e, e.getSuppressed(), closes.balance);
  }

  static int recurse(Account account) {
    return recurse(account) + account.balance;
  }

  public static void stackOverflow() {
    Account account = new Account();
    print(compute(() -> thrown(() -> recurse(account))), account.deposit(1));
  }
}

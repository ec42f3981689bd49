package programs;

import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.io.Serializable;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.util.Arrays;
import java.util.Base64;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.Random;
import java.util.zip.CRC32C;

/** Arrays of every type, and the JDK methods that take them. */
public final class ArrayCases {
  static class Grid {
    int[][] cells = new int[4][3];
    double[] weights;
  }

  private static String[] arguments;

  public static void main(String[] args) throws Exception {
    arguments = args;
    Suite.run(ArrayCases.class, args);
  }

  public static void mainArguments() {
    print(
        compute(() -> arguments.getClass()),
        compute(() -> arguments),
        compute(() -> arguments) == arguments);
    print(thrown(() -> ArrayCases.class.getMethod("main", String[].class)));
  }

  public static void allElementTypes() {
    boolean[] z = new boolean[3];
    byte[] b = {1, 2, 3};
    char[] c = {'a', 'b', 'c'};
    short[] s = {1, 2, 3};
    int[] i = {1, 2, 3};
    long[] j = {1, 2, 3};
    float[] f = {1, 2, 3};
    double[] d = {1, 2, 3};
    String[] t = {"a", null, "c"};
    remotely(() -> {
      z[1] = true;
      b[1] = -128;
      c[1] += 10;
      s[1] = -32768;
      i[1] = Integer.MIN_VALUE;
      j[1] <<= 60;
      f[1] /= 0;
      d[1] = -0.0;
      t[1] = t[0] + t[2];
    });
    print(z, b, c, s, i, j, f, d, t);
    print(z[1], b[1], c[1], s[1], i[1], j[1], f[1], d[1], t[1]);
  }

  public static void newArraysAreZeroed() {
    long sum = 0;
    for (int round = 0; round < 20; round++) {
      long[] array = compute(() -> new long[5000]);
      for (int i = 0; i < array.length; i++) {
        sum += array[i];
        array[i] = -1;
      }
    }
    print(sum, compute(() -> new Object[2]), compute(() -> new int[0]));
  }

  public static void matrixRowsFromDifferentThreads() {
    Grid grid = new Grid();
    parallel(4, row -> Arrays.setAll(grid.cells[row], column -> row * 10 + column));
    int[] first = grid.cells[0];
    remotely(() -> grid.cells[3] = grid.cells[0]);
    first[1] = 99;
    print(compute(() -> Arrays.deepToString(grid.cells)), grid.cells[3] == first);
  }

  public static void raggedAndPartialDimensions() {
    long[][][] cube = compute(() -> new long[2][2][]);
    cube[1][0] = new long[] {1, 2};
    remotely(() -> cube[0] = new long[][] {{3}, cube[1][0]});
    cube[0][1][1]++;
    print((Object) cube);
  }

  public static void interleavedBytesFromDifferentThreads() {
    byte[] bytes = new byte[403];
    parallel(
        4,
        id -> {
          for (int i = id; i < bytes.length; i += 4) {
            bytes[i] = (byte) (i + id);
          }
        });
    print(Arrays.hashCode(bytes));
  }

  public static void largeArray() {
    int[] array = new int[700_000];
    parallel(4, id -> Arrays.fill(array, id * 175_000, (id + 1) * 175_000, id + 1));
    print(Arrays.stream(array).sum());
  }

  public static void loopSeesPublicationInItsBody() {
    int[] array = new int[6];
    Grid grid = compute(Grid::new);
    for (int i = 1; i < array.length; i++) {
      array[i] += array[i - 1] + 1;
      if (i == 2) {
        grid.cells[0] = array;
        remotely(() -> grid.cells[0][3] = 100);
      }
    }
    print(array, compute(() -> grid.cells[0][5]));
  }

  public static void covariance() {
    Object[] objects = compute(() -> new String[] {"a", "b"});
    print(
        objects.getClass(),
        objects instanceof String[],
        objects instanceof CharSequence[],
        objects instanceof Integer[]);
    print(thrown(() -> objects[0] = 1), compute(() -> thrown(() -> objects[0] = new Grid())));
    Object[] rows = compute(() -> new int[2][1]);
    rows[0] = new int[] {7};
    print(thrown(() -> rows[1] = new long[1]), compute(() -> ((int[][]) rows)[0][0]));
  }

  public static void arraysAsObjects() {
    Object o = compute(() -> new int[] {1, 2});
    print(
        o.getClass(),
        o instanceof int[],
        o instanceof long[],
        o instanceof Object[],
        o instanceof Cloneable,
        o instanceof Serializable);
    print(((int[]) o).length, thrown(() -> print((float[]) o)), o.toString().startsWith("[I@"));
  }

  public static void boundsChecks() {
    int[] array = compute(() -> new int[3]);
    Object[] objects = compute(() -> new Object[1]);
    print(
        thrown(() -> array[3] = 1), thrown(() -> print(array[-1])), thrown(() -> objects[1] = "x"));
    print(
        thrown(() -> print(new int[array[0] - 1])), thrown(() -> compute(Grid::new).weights[0]++));
  }

  public static void boundsCheckMessage() {
    int[] array = compute(() -> new int[3]);
    print(failure(() -> array[5]++));
  }

  public static void storesBeforeAnExceptionRemain() {
    int[] array = new int[4];
    print(
        compute(() ->
            thrown(() -> {
              for (int i = 0; i <= array.length; i++) {
                array[i] = i + 1;
              }
            })),
        array);
  }

  public static void arraycopy() {
    int[] shared = compute(() -> new int[] {1, 2, 3, 4, 5, 6});
    int[] local = {7, 8, 9};
    System.arraycopy(local, 0, shared, 0, 2);
    remotely(() -> System.arraycopy(shared, 0, shared, 1, 4));
    remotely(() -> System.arraycopy(shared, 3, shared, 2, 3));
    System.arraycopy(shared, 3, local, 0, 3);
    print(shared, local);
    print(
        thrown(() -> System.arraycopy(shared, 5, local, 0, 2)),
        thrown(() -> System.arraycopy(shared, 0, local, 0, -1)),
        thrown(() -> System.arraycopy(shared, 0, new long[6], 0, 1)));
  }

  public static void arraycopyOfReferences() {
    Grid grid = new Grid();
    Object[] shared = compute(() -> new Object[2]);
    System.arraycopy(new Grid[] {grid}, 0, shared, 1, 1);
    remotely(() -> ((Grid) shared[1]).cells[0][0] = 5);
    String[] strings = compute(() -> new String[3]);
    print(
        grid.cells[0][0],
        thrown(() -> System.arraycopy(new Object[] {"a", 1, "c"}, 0, strings, 0, 3)),
        compute(() -> strings[0] + strings[2]));
  }

  public static void clones() {
    int[][] matrix = compute(() -> new int[][] {{1, 2}, {3}});
    int[][] shallow = matrix.clone();
    int[] row = compute(() -> matrix[0].clone());
    row[0] = 10;
    remotely(() -> shallow[1][0] = 30);
    print(matrix, row, shallow != matrix, shallow[0] == matrix[0], shallow.getClass());
  }

  public static void arraysUtilities() {
    int[] array = compute(() -> new int[] {5, 3, 9, 1, 7});
    Arrays.sort(array);
    print(compute(() -> Arrays.toString(array)), compute(() -> Arrays.binarySearch(array, 7)));
    remotely(() -> Arrays.parallelPrefix(array, Integer::sum));
    print(
        Arrays.copyOf(array, 6),
        Arrays.copyOfRange(array, 1, 3),
        Arrays.equals(array, array.clone()),
        Arrays.mismatch(array, new int[] {1, 4, 0}),
        Arrays.compare(array, new int[] {2}));
  }

  /** The JIT replaces these methods, which then read and write the arrays without barriers. */
  public static void intrinsicsUseSharedInputsAndOutputs() throws Exception {
    byte[] text = compute(() -> "0123456789abcdef".repeat(6).getBytes(StandardCharsets.US_ASCII));
    byte[] copy = compute(() -> text.clone());
    byte[] encoded = compute(() -> new byte[128]);
    char[] chars = compute(() -> new char[text.length]);
    MessageDigest digest = MessageDigest.getInstance("SHA-256");
    CRC32C checksum = new CRC32C();
    long sum = 0;
    for (int round = 0; round < 3; round++) {
      int changed = 30 * round;
      remotely(() -> text[changed] = 'X');
      for (int i = 0; i < 10_000; i++) {
        digest.update(text);
        checksum.update(text);
        sum += Arrays.mismatch(text, changed, text.length, copy, changed, text.length);
        sum += Arrays.equals(text, copy) ? 1 : ByteBuffer.wrap(text).getInt(changed);
        Base64.getEncoder().encode(text, encoded);
        new String(text, StandardCharsets.US_ASCII).getChars(0, text.length, chars, 0);
      }
      remotely(() -> print(Arrays.hashCode(encoded), new String(chars)));
    }
    print(sum, checksum.getValue(), digest.digest());
  }

  public static void sortObjects() {
    String[] words = {"pear", "fig", "banana", "kiwi"};
    remotely(() -> Arrays.sort(words, Comparator.comparing(String::length)));
    print(words, Arrays.copyOf(words, 2).getClass(), Arrays.deepHashCode(words));
  }

  public static void parallelSort() {
    double[] array = compute(() -> new Random(1).doubles(20_000).toArray());
    Arrays.parallelSort(array);
    print(compute(() -> Arrays.hashCode(array)));
  }

  public static void asListWritesThrough() {
    String[] array = {"a", "b", "c"};
    List<String> view = Arrays.asList(array);
    remotely(() -> view.set(0, "x"));
    remotely(() -> array[2] = "z");
    print(view, array);
  }

  public static void viewCreatedBeforePublication() {
    byte[] bytes = new byte[4];
    ByteBuffer view = ByteBuffer.wrap(bytes);
    remotely(() -> bytes[3] = 7);
    view.put(0, (byte) 1);
    print(view.getInt(0), compute(() -> bytes[0]));
  }

  static String overload(int[] a) {
    return "int[]";
  }

  static String overload(long[] a) {
    return "long[]";
  }

  static String overload(int[][] a) {
    return "int[][]";
  }

  static String overload(String[] a) {
    return "String[]";
  }

  static String overload(Object[] a) {
    return "Object[]";
  }

  static String overload(Object a) {
    return "Object";
  }

  public static void overloads() {
    int[][] matrix = new int[1][1];
    remotely(() ->
        print(
            overload(matrix),
            overload(matrix[0]),
            overload(new long[0]),
            overload(new String[0]),
            overload(new Grid[0]),
            overload(new byte[0])));
  }

  public static void varargs() {
    Object[] values = compute(() -> new Object[] {1, "two", 3.5});
    print(String.format(Locale.ROOT, "%d %s %.2f", values), List.of(values), Objects.hash(values));
  }
}

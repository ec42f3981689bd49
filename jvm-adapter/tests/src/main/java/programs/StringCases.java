package programs;

import static java.nio.charset.StandardCharsets.UTF_8;
import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;

/** Strings, interning and boxes. */
public final class StringCases {
  public static void main(String[] args) throws Exception {
    Suite.run(StringCases.class, args);
  }

  static class Holder {
    String text;
    Object any;
  }

  public static void contents() {
    for (String text : new String[] {"", "ascii", "caf\u00e9", "\u20ac\ud83d\ude00", "\0\ud800"}) {
      String remote = compute(() -> text + text.length());
      print(remote.chars().toArray(), remote.hashCode(), remote.equals(text + text.length()));
    }
  }

  public static void longString() {
    String text = compute(() -> "abc\u20ac".repeat(50_000));
    print(text.length(), text.hashCode(), compute(() -> text.lastIndexOf('b')));
  }

  public static void literalsAreIdentical() {
    Holder holder = new Holder();
    remotely(() -> holder.text = "literal");
    print(holder.text == "literal", compute(() -> holder.text == "literal"));
    holder.any = "other";
    print(compute(() -> holder.any == "other"));
  }

  public static void copiesAreDistinct() {
    Holder holder = new Holder();
    String copy = new String("literal");
    holder.text = copy;
    remotely(() -> holder.any = holder.text);
    print(
        compute(() -> holder.text == "literal"),
        holder.any == copy,
        holder.text == holder.any,
        compute(() -> new String("literal")) == copy);
  }

  public static void interning() {
    String[] interned = new String[4];
    parallel(4, id -> interned[id] = ("dyn" + interned.length).intern());
    print(
        interned[0] == interned[1],
        interned[2] == interned[3],
        interned[1] == ("dyn" + interned.length).intern());
    print(compute(() -> new String("literal").intern()) == "literal");
  }

  public static void interningAfterSharing() {
    String[] copies = "shared word,shared word,shared word".split(",");
    remotely(() -> String.join("", copies));
    String remote = compute(() -> copies[0].intern());
    String own = copies[1].intern();
    print(remote == own, compute(() -> copies[2].intern() == own), own == own.intern());
  }

  public static void stringsThatAreInternedAfterSharingAreOneLock() {
    String[] keys = "account 7,account 7".split(",");
    remotely(() -> String.join("", keys));
    int[] balance = {0};
    Suite.Worker deposit =
        id -> {
          for (int i = 0; i < 20; i++) {
            synchronized (keys[id].intern()) {
              int seen = balance[0];
              Thread.sleep(1);
              balance[0] = seen + 1;
            }
          }
        };
    Thread other = Suite.spawn(() -> deposit.run(0));
    print(Suite.thrown(() -> deposit.run(1)));
    Suite.join(other);
    print(balance[0]);
  }

  public static void interningKeepsTheIdentityHash() {
    String text = "hashed ".repeat(2);
    int hash = System.identityHashCode(text);
    text.intern();
    print(System.identityHashCode(text) == hash);
  }

  public static void newStringIsItsOwnInternedOne() {
    String text = "unseen ".repeat(2);
    print(text.intern() == text, compute(() -> "unseen ".repeat(2).intern()) == text);
  }

  public static void identityHashes() {
    String text = new String("text");
    Long box = 1234567L;
    print(
        compute(() -> System.identityHashCode(text)) == System.identityHashCode(text),
        compute(() -> System.identityHashCode(box)) == System.identityHashCode(box));
  }

  public static void fromSharedArrays() {
    char[] chars = compute(() -> new char[] {'a', 'b', 'c'});
    byte[] bytes = compute(() -> "bytes".getBytes(UTF_8));
    int[] codePoints = compute(() -> new int[] {72, 105});
    String snapshot = new String(chars);
    remotely(() -> chars[0] = 'x');
    print(
        snapshot,
        new String(chars, 0, 2),
        String.valueOf(chars),
        new String(bytes, UTF_8),
        new String(codePoints, 0, 2));
  }

  public static void intoSharedArrays() {
    char[] chars = "......".toCharArray();
    remotely(() -> "hello".getChars(1, 4, chars, 2));
    remotely(() -> Character.toChars(65, chars, 0));
    String[] parts = compute(() -> "a,b,c".split(","));
    print(chars, String.join("+", parts));
  }

  public static void switchOnString() {
    String key = compute(() -> "B".repeat(2));
    print(
        switch (key) {
          case "Aa" -> 1;
          case "BB" -> 2;
          default -> 3;
        });
  }

  public static void concatenationCallsToString() {
    Holder holder =
        new Holder() {
          @Override
          public String toString() {
            return "<" + text + ">";
          }
        };
    remotely(() -> holder.text = "set");
    print("x" + holder + 1 + 'c' + 2.5f + null, compute(() -> String.format("%s", holder)));
  }

  public static void allBoxes() {
    Object[] boxes =
        compute(() ->
            new Object[] {true, (byte) -1, 'c', (short) -300, 70_000, 1L << 40, 1.5f, Double.NaN});
    for (Object box : boxes) {
      print(box.getClass(), box, box.hashCode(), compute(() -> box).equals(box));
    }
  }

  public static void cachedBoxesAreIdentical() {
    print(
        compute(() -> 127) == Integer.valueOf(127),
        compute(() -> -128L) == Long.valueOf(-128),
        compute(() -> true) == Boolean.TRUE,
        compute(() -> 'a') == Character.valueOf('a'),
        compute(() -> (byte) 5) == Byte.valueOf((byte) 5));
  }

  public static void uncachedBoxesKeepTheirIdentity() {
    Integer box = 100_000;
    Holder holder = compute(Holder::new);
    holder.any = box;
    print(
        holder.any == box,
        holder.any == holder.any,
        compute(() -> holder.any) == box,
        compute(() -> 100_000) == box);
  }

  public static void literalAsLock() {
    int[] counter = {0};
    parallel(
        4,
        id -> {
          for (int i = 0; i < 10; i++) {
            synchronized ("lock") {
              int seen = counter[0];
              Thread.sleep(1);
              counter[0] = seen + 1;
            }
          }
        });
    print(counter[0]);
  }
}

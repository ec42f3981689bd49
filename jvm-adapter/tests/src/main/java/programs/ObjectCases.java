package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.lang.ref.WeakReference;
import java.util.Objects;

/** Fields, identity, inheritance and construction. */
public final class ObjectCases {
  public static void main(String[] args) throws Exception {
    Suite.run(ObjectCases.class, args);
  }

  static class Primitives {
    boolean z;
    byte b;
    char c;
    short s;
    int i;
    long j;
    float f;
    double d;
    Object o;

    @Override
    public String toString() {
      return z + " " + b + " " + (int) c + " " + s + " " + i + " " + j + " " + f + " " + d + " "
          + o;
    }
  }

  static class Node implements Cloneable {
    int value;
    Node next;

    Node(int value, Node next) {
      this.value = value;
      this.next = next;
    }

    @Override
    public Node clone() throws CloneNotSupportedException {
      return (Node) super.clone();
    }
  }

  interface Named {
    default String name() {
      return "named";
    }
  }

  abstract static class Base {
    int hidden = 1;
    private int secret = 2;
    final String seenByConstructor = describe();

    abstract String describe();
  }

  static class Derived extends Base implements Named {
    int hidden = 3;
    private int secret = 4;

    @Override
    String describe() {
      return hidden + "/" + super.hidden + "/" + secret + "/" + ((Base) this).secret;
    }
  }

  static class Outer {
    int count;

    class Inner extends Base {
      @Override
      String describe() {
        return "count " + ++count;
      }
    }
  }

  static class Leaky {
    static Leaky last;
    int before = 1;
    final int after;

    Leaky() {
      last = this;
      remotely(() -> last.before += 10);
      after = before + 1;
    }
  }

  public static void allFieldTypes() {
    Primitives p = compute(Primitives::new);
    print(p);
    remotely(() -> {
      p.z = true;
      p.b = -128;
      p.c = 0xffff;
      p.s = -32768;
      p.i = Integer.MIN_VALUE;
      p.j = Long.MAX_VALUE;
      p.f = -0.0f;
      p.d = Double.MIN_VALUE;
      p.o = "text";
    });
    print(p);
    p.b--;
    p.c++;
    p.s >>= 3;
    p.j += 2;
    p.o = null;
    print(compute(p::toString));
  }

  public static void adjacentBytesFromDifferentThreads() {
    Primitives p = new Primitives();
    parallel(
        4,
        id -> {
          for (int i = 0; i < 100; i++) {
            switch (id) {
              case 0 -> p.b++;
              case 1 -> p.c++;
              case 2 -> p.s++;
              default -> p.z = !p.z;
            }
          }
        });
    print(p);
  }

  public static void nanPayloads() {
    Primitives p = new Primitives();
    p.f = Float.intBitsToFloat(0x7fc00123);
    remotely(() -> p.d = Double.longBitsToDouble(0x7ff8000000000456L));
    print(compute(() -> Float.floatToRawIntBits(p.f)), Double.doubleToRawLongBits(p.d));
  }

  public static void identity() {
    Node a = new Node(1, null);
    Object plain = new Object();
    Node b = compute(() -> new Node(2, a));
    print(b.next == a, b == a, compute(() -> a) == a, compute(() -> b.next == a), a.equals(b.next));
    print(compute(() -> plain) == plain, Objects.equals(compute(() -> plain), plain));
  }

  public static void identityHashes() {
    for (Object o : new Object[] {new Object(), new Node(1, null), new int[1], new Node[1]}) {
      int before = o.hashCode();
      String text = o.toString();
      print(
          compute(o::hashCode) == before,
          compute(() -> System.identityHashCode(o)) == before,
          o.hashCode() == before,
          compute(o::toString).equals(text));
    }
    Object late = new Object();
    print(compute(late::hashCode) == late.hashCode());
  }

  public static void aliasHeldAcrossPublication() {
    Node tail = new Node(1, null);
    Node head = new Node(0, tail);
    tail.value++;
    remotely(() -> head.next.value *= 10);
    tail.value++;
    print(tail.value, compute(() -> head.next.value));
  }

  public static void storeIntoSharedObjectPublishes() {
    Node shared = compute(() -> new Node(0, null));
    Node local = new Node(5, new Node(6, null));
    shared.next = local;
    remotely(() -> shared.next.next.value = 60);
    print(local.next.value, shared.next == local);
  }

  public static void cycle() {
    Node a = new Node(1, null);
    a.next = new Node(2, new Node(3, a));
    print(compute(() -> a.next.next.next == a));
    remotely(() -> a.next = a);
    print(a.next == a);
  }

  public static void longChain() {
    Node head =
        compute(() -> {
          Node list = null;
          for (int i = 0; i < 50_000; i++) {
            list = new Node(i, list);
          }
          return list;
        });
    long sum = 0;
    for (Node node = head; node != null; node = node.next) {
      sum += node.value;
    }
    print(sum);
  }

  public static void inheritanceAndHiddenFields() {
    Derived derived = compute(Derived::new);
    Base base = derived;
    remotely(() -> base.hidden = 10);
    derived.secret = 40;
    print(compute(base::describe), base.seenByConstructor, compute(derived::name));
  }

  public static void typeTests() {
    Object o = compute(Derived::new);
    print(o.getClass(), o.getClass() == Derived.class, o.getClass().getSuperclass());
    print(o instanceof Base, o instanceof Named, o instanceof Node, o instanceof Cloneable);
    print(thrown(() -> print((Node) o)), compute(o::getClass) == Derived.class);
    print(compute(Object::new).getClass(), compute(() -> int[].class), compute(() -> int.class));
  }

  public static void cloneIsShallowAndIndependent() throws Exception {
    Node original = compute(() -> new Node(1, new Node(2, null)));
    Node local = original.clone();
    Node remote = compute(original::clone);
    local.value = 10;
    remotely(() -> remote.value = 20);
    print(
        original.value, local.value, remote.value, local == original, remote.next == original.next);
  }

  public static void outerInstanceIsStoredBeforeSuperConstructor() {
    Outer outer = new Outer();
    Outer.Inner inner = compute(() -> outer.new Inner());
    print(inner.seenByConstructor, inner.describe(), compute(inner::describe), outer.count);
  }

  public static void capturedVariablesAreStoredBeforeSuperConstructor() {
    Node node = new Node(7, null);
    long offset = Long.parseLong("100");
    Base base =
        compute(() ->
            new Base() {
              @Override
              String describe() {
                return "value " + (node.value++ + offset);
              }
            });
    print(base.seenByConstructor, base.describe(), node.value);
  }

  public static void thisEscapesFromConstructor() {
    Leaky leaky = new Leaky();
    print(leaky.before, compute(() -> Leaky.last.after), Leaky.last == leaky);
  }

  public static void nullReferences() {
    Node node = compute(() -> new Node(1, null));
    print(thrown(() -> node.next.value++), compute(() -> thrown(() -> node.next.next = node)));
  }

  public static void weakReferencesToReachableObjects() {
    Node node = new Node(3, null);
    WeakReference<Node> weak = new WeakReference<>(node);
    WeakReference<Node> viaRemote = new WeakReference<>(compute(() -> node));
    System.gc();
    print(weak.get() == node, viaRemote.get() == node, node.value);
  }

  public static void objectsSurviveLocalCollections() {
    Node head = compute(() -> new Node(1, new Node(2, null)));
    int hash = head.next.hashCode();
    System.gc();
    remotely(System::gc);
    print(head.next.value, head.next.hashCode() == hash, compute(() -> head.next) == head.next);
  }
}

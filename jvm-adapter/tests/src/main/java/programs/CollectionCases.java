package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.io.StringReader;
import java.util.AbstractList;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.EnumMap;
import java.util.EnumSet;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Hashtable;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.LinkedList;
import java.util.List;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Properties;
import java.util.Queue;
import java.util.Random;
import java.util.Set;
import java.util.Stack;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.Vector;
import java.util.WeakHashMap;
import java.util.function.Supplier;
import java.util.stream.IntStream;

/** Shared instances of the {@code java.util} collections. */
public final class CollectionCases {
  public static void main(String[] args) throws Exception {
    Suite.run(CollectionCases.class, args);
  }

  enum Size {
    SMALL,
    MEDIUM,
    LARGE
  }

  static class Item {
    int count;
  }

  record Key(int id) {}

  static class Lru extends LinkedHashMap<String, Integer> {
    private static final long serialVersionUID = 1;
    int evictions;

    Lru() {
      super(4, 0.75f, true);
    }

    @Override
    protected boolean removeEldestEntry(Map.Entry<String, Integer> eldest) {
      evictions += size() > 2 ? 1 : 0;
      return size() > 2;
    }
  }

  public static void collections() {
    List<Supplier<Collection<Integer>>> factories =
        List.of(
            ArrayList::new,
            LinkedList::new,
            Vector::new,
            Stack::new,
            ArrayDeque::new,
            PriorityQueue::new,
            HashSet::new,
            LinkedHashSet::new,
            TreeSet::new);
    for (var factory : factories) {
      Collection<Integer> collection = factory.get();
      collection.add(500);
      remotely(() -> IntStream.range(0, 40).forEach(i -> collection.add(i * 37 % 41)));
      collection.removeIf(i -> i % 4 != 0);
      print(
          collection.getClass().getName(), compute(collection::toString), collection.contains(500));
    }
  }

  public static void maps() {
    List<Supplier<Map<String, Integer>>> factories =
        List.of(HashMap::new, LinkedHashMap::new, TreeMap::new, Hashtable::new);
    for (var factory : factories) {
      Map<String, Integer> map = compute(factory::get);
      IntStream.range(0, 50).forEach(i -> map.merge("k" + i % 20, i, Integer::sum));
      remotely(() -> map.values().removeIf(value -> value % 4 != 0));
      remotely(() -> map.replaceAll((key, value) -> value + key.length()));
      print(map.getClass().getName(), map, map.hashCode(), map.equals(new HashMap<>(map)));
    }
  }

  public static void typeTests() {
    Object list = compute(ArrayList::new);
    print(
        list.getClass() == ArrayList.class,
        list instanceof AbstractList,
        list instanceof java.util.RandomAccess,
        list instanceof LinkedList);
  }

  public static void elementsKeepTheirIdentity() {
    Item item = new Item();
    List<Item> list = compute(ArrayList::new);
    list.add(item);
    remotely(() -> list.get(0).count++);
    print(item.count, list.get(0) == item, compute(() -> list.indexOf(item)));
  }

  public static void keysHashedByIdentity() {
    Object[] keys = {new Item(), new Object(), Size.LARGE, String.class, new int[0]};
    for (Map<Object, Integer> map :
        List.<Map<Object, Integer>>of(new HashMap<>(), new IdentityHashMap<>())) {
      Arrays.stream(keys).forEach(key -> map.put(key, map.size()));
      print(compute(() -> Arrays.stream(keys).map(map::get).toList()));
    }
  }

  public static void weakHashMap() {
    Item key = new Item();
    Map<Item, String> map = new WeakHashMap<>();
    remotely(() -> map.put(key, "kept"));
    System.gc();
    print(map.get(key));
  }

  public static void collidingKeysFormTrees() {
    Map<Long, Integer> map = new HashMap<>();
    remotely(() -> IntStream.range(0, 100).forEach(i -> map.put((long) i << 32 | i, i)));
    print(map.size(), map.remove(77L << 32 | 77), compute(() -> map.get(78L << 32 | 78)));
  }

  public static void nested() {
    Map<Key, List<int[]>> map = new HashMap<>();
    parallel(
        4,
        id -> {
          synchronized (map) {
            map.computeIfAbsent(new Key(id % 2), key -> new ArrayList<>()).add(new int[] {id});
          }
        });
    print(map.get(new Key(1)).stream().mapToInt(array -> array[0]).sum(), map.size());
  }

  public static void viewsWriteThrough() {
    List<Integer> list = new ArrayList<>(List.of(1, 2, 3, 4, 5));
    List<Integer> middle = list.subList(1, 4);
    List<Integer> readOnly = Collections.unmodifiableList(list);
    TreeMap<String, Integer> map = new TreeMap<>(Map.of("a", 1, "b", 2, "c", 3));
    Set<String> keys = map.keySet();
    remotely(middle::clear);
    remotely(() -> map.tailMap("b").entrySet().iterator().next().setValue(20));
    remotely(() -> keys.remove("a"));
    print(
        list,
        compute(readOnly::toString),
        compute(() -> thrown(readOnly::clear)),
        map.descendingMap());
  }

  public static void iteratorsCrossThreads() {
    List<String> list = new LinkedList<>(List.of("a", "b", "c"));
    Iterator<String> iterator = list.iterator();
    print(iterator.next(), compute(iterator::next));
    iterator.remove();
    remotely(() -> list.add("d"));
    print(list, thrown(iterator::next));
  }

  public static void immutableCollections() {
    List<Integer> list = compute(() -> List.of(1, 2, 3));
    Set<String> set = compute(() -> Set.of("a", "b", "c", "d", "e"));
    Map<String, Integer> map = compute(() -> Map.of("a", 1, "b", 2, "c", 3));
    print(
        list,
        thrown(list::clear),
        set.containsAll(List.of("a", "b", "c", "d", "e")),
        map.get("a"),
        map.get("b"),
        map.get("c"));
    print(
        compute(() -> Set.of(1)),
        compute(() -> List.of(1)).size(),
        compute(() -> Map.entry(1, 2)),
        compute(() -> Collections.nCopies(2, "x")),
        compute(() -> Collections.singletonMap(1, 2)));
    print(
        compute(Collections::emptyList) == Collections.emptyList(),
        compute(set::toString).equals(set.toString()));
  }

  public static void enumCollections() {
    EnumMap<Size, String> map = new EnumMap<>(Size.class);
    EnumSet<Size> set = compute(() -> EnumSet.of(Size.LARGE));
    remotely(() -> map.put(Size.MEDIUM, "m"));
    set.add(Size.SMALL);
    print(map, compute(() -> EnumSet.complementOf(set)));
  }

  public static void subclassOfLibraryClass() {
    Lru cache = new Lru();
    cache.put("a", 1);
    remotely(() -> cache.put("b", 2));
    remotely(() -> cache.get("a"));
    cache.put("c", 3);
    print(cache, compute(() -> cache.evictions));
  }

  public static void subclassOfAbstractList() {
    int[] backing = {1, 2};
    List<Integer> list =
        new AbstractList<>() {
          @Override
          public Integer get(int index) {
            return backing[index];
          }

          @Override
          public int size() {
            return backing.length;
          }
        };
    remotely(() -> backing[1] = 20);
    print(compute(list::toString), new ArrayList<>(list));
  }

  public static void comparators() {
    TreeSet<String> set =
        new TreeSet<>(
            Comparator.comparing(String::length).thenComparing(Comparator.reverseOrder()));
    Queue<Integer> queue = compute(() -> new PriorityQueue<>(Collections.reverseOrder()));
    remotely(() -> Collections.addAll(set, "bb", "a", "cc", "ddd"));
    queue.addAll(List.of(2, 9, 4));
    print(set, compute(queue::poll), queue.peek());
  }

  public static void algorithms() {
    List<Integer> list = compute(() -> new ArrayList<>(List.of(5, 1, 4, 2, 3)));
    Collections.sort(list);
    print(compute(() -> Collections.binarySearch(list, 4)));
    remotely(() -> Collections.shuffle(list, new Random(3)));
    Collections.rotate(list, 2);
    print(compute(list::toString), Collections.max(list));
  }

  public static void toArrayAndClone() {
    ArrayList<String> list = compute(() -> new ArrayList<>(List.of("a", "b")));
    String[] target = compute(() -> new String[3]);
    Object copy = list.clone();
    print(list.toArray(target) == target, compute(() -> target[1]), list.toArray(String[]::new));
    remotely(list::clear);
    print(list, copy);
  }

  public static void synchronizedCollections() {
    List<Integer> list = Collections.synchronizedList(new ArrayList<>());
    Vector<Integer> vector = new Vector<>();
    Map<Integer, Integer> table = new Hashtable<>();
    parallel(
        4,
        id -> {
          for (int i = 0; i < 25; i++) {
            list.add(i);
            vector.add(i);
            table.merge(i % 3, 1, Integer::sum);
          }
        });
    print(list.size(), vector.size(), table);
  }

  public static void bitSetAndProperties() {
    BitSet bits = new BitSet();
    Properties properties = new Properties();
    remotely(() -> bits.set(198, 202));
    remotely(() -> properties.load(new StringReader("key=value")));
    bits.flip(200);
    print(compute(bits::toString), properties.getProperty("key"));
  }
}

package scenarios;

import static com.google.common.collect.testing.features.CollectionFeature.ALLOWS_NULL_VALUES;
import static com.google.common.collect.testing.features.CollectionFeature.FAILS_FAST_ON_CONCURRENT_MODIFICATION;
import static com.google.common.collect.testing.features.CollectionFeature.GENERAL_PURPOSE;
import static com.google.common.collect.testing.features.CollectionFeature.KNOWN_ORDER;
import static com.google.common.collect.testing.features.CollectionFeature.SERIALIZABLE;
import static com.google.common.collect.testing.features.CollectionFeature.SUPPORTS_ITERATOR_REMOVE;
import static programs.Suite.compute;
import static programs.Suite.print;

import com.google.common.collect.testing.ConcurrentMapTestSuiteBuilder;
import com.google.common.collect.testing.FeatureSpecificTestSuiteBuilder;
import com.google.common.collect.testing.ListTestSuiteBuilder;
import com.google.common.collect.testing.MapTestSuiteBuilder;
import com.google.common.collect.testing.QueueTestSuiteBuilder;
import com.google.common.collect.testing.SetTestSuiteBuilder;
import com.google.common.collect.testing.SortedMapTestSuiteBuilder;
import com.google.common.collect.testing.TestStringListGenerator;
import com.google.common.collect.testing.TestStringMapGenerator;
import com.google.common.collect.testing.TestStringQueueGenerator;
import com.google.common.collect.testing.TestStringSetGenerator;
import com.google.common.collect.testing.TestStringSortedMapGenerator;
import com.google.common.collect.testing.features.CollectionSize;
import com.google.common.collect.testing.features.Feature;
import com.google.common.collect.testing.features.ListFeature;
import com.google.common.collect.testing.features.MapFeature;
import com.google.common.collect.testing.testers.CollectionAddAllTester;
import com.google.common.collect.testing.testers.CollectionAddTester;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.LinkedList;
import java.util.List;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.Set;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.Vector;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Stream;
import junit.framework.Test;
import junit.framework.TestResult;
import junit.framework.TestSuite;
import programs.Suite;

/** The collection suites of guava-testlib, run on shared collections. */
public final class GuavaSuites {
  public static void main(String[] args) throws Exception {
    Suite.run(GuavaSuites.class, args);
  }

  /** One collection in this many is built on another JVM. A static field shares all of them. */
  private static final int REMOTE_PERIOD = 61;

  /** One test in this many runs. */
  private static final int STRIDE = Integer.getInteger("stride", 1);

  private static final Feature<?>[] NULLABLE_MAP = {
    MapFeature.ALLOWS_NULL_KEYS,
    MapFeature.ALLOWS_NULL_VALUES,
    MapFeature.ALLOWS_ANY_NULL_QUERIES,
    MapFeature.FAILS_FAST_ON_CONCURRENT_MODIFICATION
  };

  private static volatile Object published;
  private static int created;

  public static void arrayList() {
    check(list(ArrayList::new).withFeatures(SERIALIZABLE));
  }

  public static void linkedList() {
    check(list(LinkedList::new));
  }

  public static void vector() {
    check(list(Vector::new));
  }

  public static void arrayDeque() {
    check(queue(ArrayDeque::new).withFeatures(KNOWN_ORDER));
  }

  public static void priorityQueue() {
    check(queue(PriorityQueue::new));
  }

  public static void linkedBlockingQueue() {
    check(queue(LinkedBlockingQueue::new).withFeatures(KNOWN_ORDER));
  }

  public static void hashSet() {
    check(set(HashSet::new).withFeatures(ALLOWS_NULL_VALUES));
  }

  public static void linkedHashSet() {
    check(set(LinkedHashSet::new).withFeatures(ALLOWS_NULL_VALUES, KNOWN_ORDER));
  }

  public static void treeSet() {
    check(set(TreeSet::new));
  }

  public static void hashMap() {
    check(
        MapTestSuiteBuilder.using(maps(HashMap::new))
            .withFeatures(SERIALIZABLE)
            .withFeatures(NULLABLE_MAP)
            .withFeatures(MapFeature.GENERAL_PURPOSE, SUPPORTS_ITERATOR_REMOVE));
  }

  public static void linkedHashMap() {
    check(
        MapTestSuiteBuilder.using(maps(LinkedHashMap::new))
            .withFeatures(NULLABLE_MAP)
            .withFeatures(MapFeature.GENERAL_PURPOSE, SUPPORTS_ITERATOR_REMOVE, KNOWN_ORDER));
  }

  public static void treeMap() {
    var generator =
        new TestStringSortedMapGenerator() {
          @Override
          protected SortedMap<String, String> create(Map.Entry<String, String>[] entries) {
            return share(() -> putAll(new TreeMap<>(Comparator.naturalOrder()), entries));
          }
        };
    check(
        SortedMapTestSuiteBuilder.using(generator)
            .withFeatures(
                MapFeature.GENERAL_PURPOSE,
                MapFeature.ALLOWS_NULL_VALUES,
                MapFeature.FAILS_FAST_ON_CONCURRENT_MODIFICATION,
                SUPPORTS_ITERATOR_REMOVE,
                KNOWN_ORDER));
  }

  public static void concurrentHashMap() {
    // Unlike other maps, its entry set supports additions.
    check(
        ConcurrentMapTestSuiteBuilder.using(maps(ConcurrentHashMap::new))
            .withFeatures(MapFeature.GENERAL_PURPOSE, SUPPORTS_ITERATOR_REMOVE)
            .suppressing(
                CollectionAddTester.getAddUnsupportedNotPresentMethod(),
                CollectionAddAllTester.getAddAllUnsupportedNonePresentMethod(),
                CollectionAddAllTester.getAddAllUnsupportedSomePresentMethod()));
  }

  private static ListTestSuiteBuilder<String> list(Function<List<String>, List<String>> copy) {
    var generator =
        new TestStringListGenerator() {
          @Override
          protected List<String> create(String[] elements) {
            return share(() -> copy.apply(Arrays.asList(elements)));
          }
        };
    return ListTestSuiteBuilder.using(generator)
        .withFeatures(
            ListFeature.GENERAL_PURPOSE, ALLOWS_NULL_VALUES, FAILS_FAST_ON_CONCURRENT_MODIFICATION);
  }

  private static QueueTestSuiteBuilder<String> queue(Function<List<String>, Queue<String>> copy) {
    var generator =
        new TestStringQueueGenerator() {
          @Override
          protected Queue<String> create(String[] elements) {
            return share(() -> copy.apply(Arrays.asList(elements)));
          }
        };
    return QueueTestSuiteBuilder.using(generator).withFeatures(GENERAL_PURPOSE);
  }

  private static SetTestSuiteBuilder<String> set(Function<List<String>, Set<String>> copy) {
    var generator =
        new TestStringSetGenerator() {
          @Override
          protected Set<String> create(String[] elements) {
            return share(() -> copy.apply(Arrays.asList(elements)));
          }
        };
    return SetTestSuiteBuilder.using(generator)
        .withFeatures(GENERAL_PURPOSE, FAILS_FAST_ON_CONCURRENT_MODIFICATION);
  }

  private static TestStringMapGenerator maps(Supplier<Map<String, String>> empty) {
    return new TestStringMapGenerator() {
      @Override
      protected Map<String, String> create(Map.Entry<String, String>[] entries) {
        return share(() -> putAll(empty.get(), entries));
      }
    };
  }

  private static <M extends Map<String, String>> M putAll(
      M map, Map.Entry<String, String>[] entries) {
    for (var entry : entries) {
      map.put(entry.getKey(), entry.getValue());
    }
    return map;
  }

  private static <T> T share(Supplier<T> factory) {
    T collection = created++ % REMOTE_PERIOD == 0 ? compute(factory::get) : factory.get();
    published = collection;
    return collection;
  }

  private static List<Test> leaves(Test test) {
    if (!(test instanceof TestSuite suite)) {
      return List.of(test);
    }
    return Collections.list(suite.tests()).stream().flatMap(part -> leaves(part).stream()).toList();
  }

  private static void check(FeatureSpecificTestSuiteBuilder<?, ?> builder) {
    builder.withFeatures(CollectionSize.ANY);
    builder.named("shared");
    TestResult result = new TestResult();
    List<Test> tests = leaves(builder.createTestSuite());
    for (int i = 0; i < tests.size(); i += STRIDE) {
      tests.get(i).run(result);
    }
    print(result.runCount(), "tests,", result.failureCount() + result.errorCount(), "failures");
    Stream.concat(
            Collections.list(result.failures()).stream(),
            Collections.list(result.errors()).stream())
        .limit(5)
        .forEach(problem -> {
          print("FAILED", problem);
          problem.thrownException().printStackTrace();
        });
  }
}

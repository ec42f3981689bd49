package scifs.jvm.runtime.mirror;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.ref.Reference;
import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.junit.jupiter.api.Test;

class WeakTableTest {
  private static final Object REFERENT = new Object();
  private static final int COUNT = 1000;

  private final List<Reference<Object>> dropped = new ArrayList<>();
  private final WeakTable<Reference<Object>> table =
      new WeakTable<>() {
        @Override
        void onDropped(Reference<Object> entry) {
          dropped.add(entry);
        }
      };

  private Reference<Object> add(int hash) {
    Reference<Object> entry = new WeakReference<>(REFERENT);
    table.add(entry, hash);
    return entry;
  }

  private Set<Reference<Object>> withHash(int hash) {
    Set<Reference<Object>> found = new HashSet<>();
    for (int i = table.first(hash); i != WeakTable.END; i = table.next(i)) {
      found.add(table.at(i));
    }
    return found;
  }

  @Test
  void entriesOfOneBucketAreFoundByTheirHashes() {
    List<Set<Reference<Object>>> pairs = new ArrayList<>();
    for (int i = 0; i < COUNT; i++) {
      pairs.add(Set.of(add(-i << 16), add(-i << 16)));
    }
    for (int i = 0; i < COUNT; i++) {
      assertEquals(pairs.get(i), withHash(-i << 16));
    }
  }

  @Test
  void clearedEntriesAreDroppedOnceAndDoNotPileUp() {
    Reference<Object> kept = add(0);
    for (int i = 0; i < COUNT; i++) {
      add(i).clear();
      assertTrue(table.size() < COUNT / 10);
    }
    table.purge();
    assertEquals(Set.of(kept), withHash(0));
    assertEquals(COUNT, dropped.size());
    assertEquals(COUNT, Set.copyOf(dropped).size());
  }
}

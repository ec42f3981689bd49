package scifs.jvm.runtime.heap;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import org.junit.jupiter.api.Test;

final class AddressMapTest {
  @Test
  void agreesWithTheJdksMapWhileItGrowsAndShrinks() {
    Random random = new Random(1);
    long[] addresses = random.longs(2000, 1, 1L << 40).map(number -> number * 16).toArray();
    AddressMap<Integer> actual = new AddressMap<>();
    Map<Long, Integer> expected = new TreeMap<>();
    for (double shareOfPuts : new double[] {0.7, 0.01, 0.95, 0}) {
      for (int step = 0; step < 30_000; step++) {
        long address = addresses[random.nextInt(addresses.length)];
        assertEquals(expected.get(address), actual.get(address));
        if (random.nextDouble() < shareOfPuts) {
          expected.put(address, step);
          actual.put(address, step);
        } else {
          expected.remove(address);
          actual.remove(address);
        }
      }
      assertEquals(
          List.copyOf(expected.keySet()),
          Arrays.stream(actual.addresses()).sorted().boxed().toList());
    }
  }
}

package bench;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import scifs.Cluster;

/** Sums 64 MiB that the other node holds: by calling that node, and by fetching them. */
public final class RemoteSum {
  private static final int ELEMENTS = 8 << 20;
  private static final int WARM_UP_ROUNDS = 3;
  private static final int ROUNDS = 7;

  public static void main(String[] args) throws Exception {
    List<Double> calls = new ArrayList<>();
    List<Double> fetches = new ArrayList<>();
    for (int round = 1; round <= WARM_UP_ROUNDS + ROUNDS; round++) {
      long value = round;
      // Rank 0 would keep its copy of an array that it has fetched before.
      long[] data = Cluster.callAt(1, () -> filled(value));
      double call = Timing.nanos(() -> check(Cluster.callAt(data, () -> sum(data)), value));
      double fetch = Timing.nanos(() -> check(sum(data), value));
      if (round > WARM_UP_ROUNDS) {
        calls.add(call);
        fetches.add(fetch);
      }
    }
    new Result("call", Timing.median(calls), 0, Cluster.size()).print();
    new Result("fetch", Timing.median(fetches), 0, Cluster.size()).print();
  }

  private static long[] filled(long value) {
    long[] data = new long[ELEMENTS];
    Arrays.fill(data, value);
    return data;
  }

  private static long sum(long[] data) {
    long sum = 0;
    for (int i = 0; i < data.length; i++) {
      sum += data[i];
    }
    return sum;
  }

  private static void check(long sum, long value) {
    if (sum != value * ELEMENTS) {
      throw new IllegalStateException("wrong sum " + sum);
    }
  }
}

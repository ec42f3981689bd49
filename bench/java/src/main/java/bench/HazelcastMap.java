package bench;

import com.hazelcast.config.Config;
import com.hazelcast.config.InMemoryFormat;
import com.hazelcast.config.NearCacheConfig;
import com.hazelcast.config.NetworkConfig;
import com.hazelcast.core.Hazelcast;
import com.hazelcast.core.HazelcastInstance;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/**
 * The workload of {@link SharedMap} on two embedded Hazelcast members, each in its own process.
 * Reads from the near cache may be stale.
 */
public final class HazelcastMap {
  private static final String LOOPBACK = "127.0.0.1";

  /** Runs the first member, which starts the second one with its address as the argument. */
  public static void main(String[] args) throws Exception {
    boolean first = args.length == 0;
    HazelcastInstance member = Hazelcast.newHazelcastInstance(config(List.of(args)));
    int port = member.getCluster().getLocalMember().getSocketAddress().getPort();
    Process second = first ? Main.java(HazelcastMap.class, LOOPBACK + ":" + port).start() : null;
    try {
      if (first) {
        lead(member);
      } else {
        follow(member);
      }
    } finally {
      if (first) {
        second.destroyForcibly();
      }
      member.getLifecycleService().terminate();
    }
  }

  private static void lead(HazelcastInstance member) throws InterruptedException {
    // Partitions are assigned on first use, so they are balanced only if both members have joined.
    while (member.getCluster().getMembers().size() < 2) {
      Thread.sleep(50);
    }
    for (String name : List.of("partitioned", "near-cache")) {
      Map<Integer, Long> map = member.getMap(name);
      map.putAll(SharedMap.initialEntries());
      member.getQueue("maps").put(name);
      double rate = SharedMap.rate(map, 0) + member.<Double>getQueue("rates").take();
      new Result(name, 1 / rate, map.size(), 2).print();
    }
  }

  private static void follow(HazelcastInstance member) throws InterruptedException {
    for (String name;
        (name = member.<String>getQueue("maps").poll(30, TimeUnit.SECONDS)) != null; ) {
      member.getQueue("rates").put(SharedMap.rate(member.getMap(name), 1));
    }
  }

  private static Config config(List<String> peers) {
    System.setProperty("hazelcast.logging.type", "none");
    Config config =
        new Config()
            .setClusterName(
                "scifs-bench-"
                    + (peers.isEmpty()
                            ? ProcessHandle.current()
                            : ProcessHandle.current().parent().orElseThrow())
                        .pid());
    config.setProperty("hazelcast.phone.home.enabled", "false");
    config.setProperty("hazelcast.socket.bind.any", "false");
    config.setProperty("hazelcast.wait.seconds.before.join", "0");
    NetworkConfig network = config.getNetworkConfig();
    network.getInterfaces().setEnabled(true).addInterface(LOOPBACK);
    network.getJoin().getAutoDetectionConfig().setEnabled(false);
    network.getJoin().getMulticastConfig().setEnabled(false);
    network.getJoin().getTcpIpConfig().setEnabled(true).setMembers(peers);
    // SciFS keeps no backup copies either.
    config.getMapConfig("partitioned").setBackupCount(0);
    NearCacheConfig nearCache =
        new NearCacheConfig().setInMemoryFormat(InMemoryFormat.OBJECT).setCacheLocalEntries(true);
    nearCache.getEvictionConfig().setSize(2 * SharedMap.KEYS);
    config.getMapConfig("near-cache").setBackupCount(0).setNearCacheConfig(nearCache);
    return config;
  }
}

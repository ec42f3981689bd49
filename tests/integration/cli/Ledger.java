import java.io.IOException;
import java.nio.channels.FileChannel;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import scifs.Cluster;

/**
 * Keeps a list of numbered entries under a named root. {@code check} verifies it and prints its
 * length. {@code add HEAP} extends it from all ranks for ever, and prints the length after each sync.
 */
public final class Ledger {
  private static final int SYNC_INTERVAL = 8;

  private volatile Entry last;

  private static final class Entry {
    long number;
    String name;
    long[] values;
    Entry previous;
  }

  private Ledger() {}

  public static void main(String[] args) throws IOException {
    Ledger ledger = Cluster.bindIfAbsent("ledger", new Ledger());
    if (args[0].equals("check")) {
      System.out.println(ledger.check());
      return;
    }
    for (int rank = 1; rank < Cluster.size(); rank++) {
      Cluster.startAt(new Thread(ledger::addForEver), rank);
    }
    try (FileChannel heap = FileChannel.open(Path.of(args[1]), StandardOpenOption.READ)) {
      for (long round = 1; ; round++) {
        long number = ledger.add();
        if (round % SYNC_INTERVAL == 0) {
          heap.force(true);
          System.out.println(number);
        }
      }
    }
  }

  private void addForEver() {
    while (true) {
      add();
      java.util.concurrent.locks.LockSupport.parkNanos(2_000_000);
    }
  }

  private synchronized long add() {
    Entry entry = new Entry();
    entry.number = last == null ? 1 : last.number + 1;
    entry.name = "entry " + entry.number;
    entry.values = new long[] {entry.number, -entry.number};
    entry.previous = last;
    last = entry;
    return entry.number;
  }

  private synchronized long check() {
    long length = last == null ? 0 : last.number;
    Entry entry = last;
    for (long number = length; number > 0; number--, entry = entry.previous) {
      if (entry.number != number
          || !entry.name.equals("entry " + number)
          || entry.values[0] != number
          || entry.values[1] != -number) {
        throw new IllegalStateException("entry " + number + " is damaged");
      }
    }
    return length;
  }
}

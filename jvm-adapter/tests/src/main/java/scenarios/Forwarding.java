package scenarios;

import static programs.Suite.compute;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.io.ByteArrayOutputStream;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.lang.ref.WeakReference;
import java.nio.ByteBuffer;
import java.nio.channels.Channels;
import java.nio.channels.FileChannel;
import java.nio.channels.Pipe;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.TimeUnit;
import java.util.zip.Deflater;
import javax.imageio.stream.FileCacheImageOutputStream;
import javax.imageio.stream.ImageOutputStream;
import programs.Suite;
import scifs.Cluster;

/** Deferred errors, cached files and the collection of forwarded objects. */
public final class Forwarding {
  private static final Path DIRECTORY = Path.of(System.getProperty("directory"));
  private static final int FILE_BYTES_MAX = 1 << 30;
  private static volatile Connection garbage;

  public static void main(String[] args) throws Exception {
    Suite.run(Forwarding.class, args);
  }

  /** Returns a stream whose fifth write of 100 bytes exceeds the limit of this process. */
  private static OutputStream nearlyFull(String name) throws Exception {
    String limit = "--fsize=" + FILE_BYTES_MAX;
    new ProcessBuilder("prlimit", limit, "--pid", "" + Suite.pid()).inheritIO().start().waitFor();
    FileOutputStream out = new FileOutputStream(DIRECTORY.resolve(name).toFile());
    out.getChannel().position(FILE_BYTES_MAX - 400);
    return out;
  }

  private static void writeFiveTimes(OutputStream out) throws IOException {
    for (int i = 0; i < 5; i++) {
      out.write(new byte[100]);
    }
  }

  /** Asks after each read what is available, as the JDK's readers do. */
  public static void pollingReaders() throws Exception {
    Path path = Files.write(DIRECTORY.resolve("polled"), new byte[200_000]);
    remotely(() -> {
      try (InputStream stream = new FileInputStream(path.toFile());
          InputStream ofChannel = Files.newInputStream(path)) {
        for (InputStream in : List.of(stream, ofChannel)) {
          int reads = 0;
          while (in.available() > 0 && in.read(new byte[10]) > 0) {
            reads++;
          }
          print(reads);
        }
      }
    });
  }

  /** Asks after each read for the position, as a program does that shows its progress. */
  public static void readerWithProgress() throws Exception {
    Path path = Files.write(DIRECTORY.resolve("progress"), new byte[200_000]);
    remotely(() -> {
      try (FileInputStream in = new FileInputStream(path.toFile())) {
        int reads = 0;
        while (in.read(new byte[10]) > 0 && in.getChannel().position() == 10 * (reads + 1)) {
          reads++;
        }
        print(reads);
      }
    });
  }

  /** A reader whose buffers divide the window is often at its very end. */
  public static void readerAtEndOfWindow() throws Exception {
    Path path = Files.write(DIRECTORY.resolve("consumed"), new byte[40]);
    remotely(() -> {
      try (FileInputStream in = new FileInputStream(path.toFile())) {
        long sum = 0;
        for (int i = 0; i < 4; i++) {
          in.getChannel().position();
          in.read(new byte[10]);
        }
        for (int i = 0; i < 20_000; i++) {
          sum += in.getChannel().position();
        }
        print(sum);
      }
    });
  }

  /** The encoders and decoders of images seek in their scratch files all the time. */
  public static void seekingImageStream() {
    remotely(() -> {
      ByteArrayOutputStream bytes = new ByteArrayOutputStream();
      try (ImageOutputStream out = new FileCacheImageOutputStream(bytes, null)) {
        for (int i = 0; i < 20_000; i++) {
          out.seek(i);
          out.write(i);
        }
      }
      print(bytes.size(), bytes.toByteArray()[259]);
    });
  }

  /** While rank 0 is stopped, the daemon drops the requests that do not fit its queue. */
  public static void droppedRequests() throws Exception {
    int writers = 200;
    int writes = 3;
    int bytes = 760;
    Pipe pipe = Pipe.open();
    String pause = "sleep 1; kill -STOP $0; sleep 2; kill -CONT $0";
    ProcessBuilder stopper = new ProcessBuilder("sh", "-c", pause, "" + Suite.pid());
    Thread writing =
        Suite.spawn(() -> {
          // Calls that wait for each other need a connection each, which the writes then reuse.
          CountDownLatch calls = new CountDownLatch(writers);
          CyclicBarrier ready = new CyclicBarrier(writers, () -> startAndWait(stopper));
          Thread[] threads = new Thread[writers];
          for (int i = 0; i < writers; i++) {
            threads[i] =
                Suite.thread(() -> {
                  Cluster.callAt(0, () -> meet(calls));
                  pipe.sink().write(ByteBuffer.allocate(bytes));
                  ready.await();
                  for (int write = 1; write < writes; write++) {
                    pipe.sink().write(ByteBuffer.allocate(bytes));
                  }
                });
            Cluster.startAt(threads[i], Cluster.node());
          }
          for (Thread thread : threads) {
            thread.join();
          }
          pipe.sink().close();
        });
    print(Channels.newInputStream(pipe.source()).readAllBytes().length / bytes);
    writing.join();
  }

  private static Void meet(CountDownLatch calls) throws InterruptedException {
    calls.countDown();
    calls.await();
    return null;
  }

  /** Waits without {@code Thread.sleep}, which would ask the stopped JVM for its changes. */
  private static void startAndWait(ProcessBuilder command) {
    try {
      command.start();
      new CountDownLatch(1).await(1500, TimeUnit.MILLISECONDS);
    } catch (IOException | InterruptedException e) {
      throw new IllegalStateException(e);
    }
  }

  public static void deferredErrors() throws Exception {
    OutputStream flushed = nearlyFull("flushed");
    remotely(() -> print(thrown(() -> writeFiveTimes(flushed)), thrown(flushed::flush)));
    OutputStream closed = nearlyFull("closed");
    remotely(() -> print(thrown(() -> writeFiveTimes(closed)), thrown(closed::close)));
    FileOutputStream synced = (FileOutputStream) nearlyFull("synced");
    print(compute(() -> thrown(() -> writeFiveTimes(synced))), thrown(synced.getFD()::sync));
  }

  public static void lastLine() {
    remotely(() -> print("nobody is told if this is lost"));
  }

  public static void unreportedError() throws Exception {
    OutputStream out = nearlyFull("abandoned");
    remotely(() -> writeFiveTimes(out));
  }

  /** Breaks the promise of --cache, to see where the reads come from. */
  public static void cachedFile() throws Exception {
    Path path = Files.write(DIRECTORY.resolve("cached"), new byte[] {1, 2, 3, 4, 5, 6});
    try (FileChannel channel = FileChannel.open(path)) {
      Suite.Source<byte[]> read =
          () -> {
            byte[] bytes = new byte[6];
            for (int i = 0; i < bytes.length; i++) {
              channel.read(ByteBuffer.wrap(bytes, i, 1), i);
            }
            return bytes;
          };
      print(compute(read), compute(() -> channel.map(FileChannel.MapMode.READ_ONLY, 2, 2).get()));
      Files.write(path, new byte[6], StandardOpenOption.WRITE);
      print(compute(() -> channel.read(ByteBuffer.allocate(10), 4)), compute(read)[5]);
    }
  }

  /** Refers to its key, which refers to it, as in any server. */
  private static final class Connection {
    final byte[] buffer = new byte[32 << 10];
    final Deflater deflater = new Deflater();
    SelectionKey key;
  }

  private static void register(Selector selector, Pipe pipe) throws IOException {
    Connection connection = new Connection();
    pipe.source().configureBlocking(false);
    connection.key = pipe.source().register(selector, SelectionKey.OP_READ, connection);
    garbage = connection;
  }

  /** The connections take up several times the size of the shared heap. */
  public static void closedObjectsAreCollected() throws Exception {
    try (Selector selector = Selector.open()) {
      // From here on, only the selector's own table leads to this connection.
      Pipe open = Pipe.open();
      register(selector, open);
      // Connections enter the shared heap only once another JVM has used one.
      compute(
          () -> garbage.buffer.length + garbage.deflater.getAdler() + garbage.key.interestOps());
      WeakReference<Object> first = null;
      // A channel outlives its key by a few collections, and their number varies between runs.
      for (int i = 0; i < 3000 || i < 30_000 && !first.refersTo(null); i++) {
        Pipe pipe = Pipe.open();
        first = first == null ? new WeakReference<>(pipe.source()) : first;
        register(selector, pipe);
        pipe.source().close();
        pipe.sink().close();
        selector.selectNow();
      }
      System.gc();
      Connection survivor = (Connection) open.source().keyFor(selector).attachment();
      print(first.get(), survivor.deflater.getAdler(), compute(survivor.key::interestOps));
    }
  }
}

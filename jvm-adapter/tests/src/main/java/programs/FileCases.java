package programs;

import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.spawn;
import static programs.Suite.thrown;

import java.io.File;
import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.io.PrintWriter;
import java.io.RandomAccessFile;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.IntBuffer;
import java.nio.MappedByteBuffer;
import java.nio.channels.AsynchronousFileChannel;
import java.nio.channels.ByteChannel;
import java.nio.channels.FileChannel;
import java.nio.channels.FileLock;
import java.nio.file.DirectoryStream;
import java.nio.file.FileSystem;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.nio.file.StandardWatchEventKinds;
import java.nio.file.WatchService;
import java.nio.file.attribute.FileTime;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.locks.ReentrantLock;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import java.util.zip.CRC32;
import java.util.zip.ZipEntry;
import java.util.zip.ZipFile;
import java.util.zip.ZipOutputStream;

/** Files, buffers and child processes work from every JVM. */
public final class FileCases {
  private static Path directory;

  public static void main(String[] args) throws Exception {
    directory = Files.createTempDirectory("scifs-files");
    try {
      Suite.run(FileCases.class, args);
    } finally {
      try (Stream<Path> paths = Files.walk(directory)) {
        for (Path path : paths.sorted(Comparator.reverseOrder()).toList()) {
          Files.delete(path);
        }
      }
    }
  }

  private static File file(String name) {
    return directory.resolve(name).toFile();
  }

  private static byte[] noise(int length) {
    byte[] bytes = new byte[length];
    new Random(length).nextBytes(bytes);
    return bytes;
  }

  private static long checksum(ByteBuffer bytes) {
    CRC32 crc = new CRC32();
    crc.update(bytes);
    return crc.getValue();
  }

  private static Path noiseFile(String name, int length) throws IOException {
    return Files.write(directory.resolve(name), noise(length));
  }

  public static void workersShareAWriter() throws Exception {
    try (PrintWriter writer = new PrintWriter(file("log"))) {
      parallel(
          4,
          worker -> {
            for (int i = 0; i < 3000; i++) {
              writer.println("worker " + worker + " line " + i);
              if (i % 3 == 0) {
                writer.flush();
              }
            }
          });
      print(writer.checkError());
    }
    List<String> lines = Files.readAllLines(file("log").toPath());
    print(lines.size(), Set.copyOf(lines).size());
  }

  @SuppressWarnings("try")
  public static void writesAreVisibleWithoutFlushOrClose() throws Exception {
    try (FileOutputStream out = new FileOutputStream(file("order"))) {
      for (int round = 0; round < 3; round++) {
        remotely(() -> {
          for (int i = 0; i < 10; i++) {
            out.write('r');
          }
        });
        print(file("order").length());
        out.write('h');
      }
      print(Files.readString(file("order").toPath()));
      out.close();
      print(compute(() -> failure(() -> out.write(1))));
    }
  }

  public static void readersShareOnePosition() throws Exception {
    byte[] expected = noise(3_000_000);
    try (FileInputStream in =
        new FileInputStream(noiseFile("position", expected.length).toFile())) {
      byte[] actual = new byte[expected.length];
      for (int start = 0; start < 2_000_000; start += 200_000) {
        int offset = start;
        remotely(() -> {
          for (int i = 0; i < 100; i++) {
            in.read(actual, offset + i * 1999, 1999);
          }
          actual[offset + 199_900] = (byte) in.read();
        });
        in.read(actual, offset + 199_901, 99);
      }
      print(in.getChannel().position(), compute(in::available));
      remotely(() -> System.arraycopy(in.readAllBytes(), 0, actual, 2_000_000, 1_000_000));
      print(Arrays.equals(expected, actual), compute(in::read));
    }
  }

  /** Programs read a header, and then as much as is available. */
  public static void allOfAFileIsAvailable() throws Exception {
    Path path = noiseFile("available", 300_000);
    List<Suite.Source<InputStream>> openers =
        List.of(() -> new FileInputStream(path.toFile()), () -> Files.newInputStream(path));
    for (Suite.Source<InputStream> opener : openers) {
      remotely(() -> {
        InputStream in = opener.get();
        for (int i = 0; i < 10; i++) {
          in.read();
        }
        print(in.available(), in.skip(5), in.available());
        while (in.available() > 0) {
          in.read(new byte[4096]);
        }
        Files.write(path, new byte[7], StandardOpenOption.APPEND);
        print(in.available());
        in.close();
        print(thrown(in::available));
      });
    }
  }

  /** The reads pass through several windows, and another JVM moves the position in between. */
  public static void positionFollowsEachRead() throws Exception {
    FileInputStream in = new FileInputStream(noiseFile("progress", 500_000).toFile());
    for (long start : new long[] {7, 490_000}) {
      in.getChannel().position(start);
      remotely(() -> {
        long sum = 0;
        for (int i = 0; i < 100; i++) {
          in.read(new byte[4096]);
          sum += in.getChannel().position();
        }
        print(sum);
      });
    }
    in.getChannel().position(0);
    remotely(() -> {
      print(in.read(), in.getChannel().position());
      Thread.currentThread().interrupt();
      print(thrown(() -> in.getChannel().position()), Thread.interrupted());
      print(thrown(() -> in.getChannel().position()));
    });
  }

  /** After the seek, the windows are small again, and rank 0 fills them without being ordered. */
  public static void windowsAreReusedAfterASeek() throws Exception {
    try (RandomAccessFile file =
        new RandomAccessFile(noiseFile("reused", 2_000_000).toFile(), "r")) {
      for (long start : new long[] {0, 5}) {
        remotely(() -> {
          file.seek(start);
          byte[] bytes = new byte[8192];
          long hash = 0;
          for (int count = file.read(bytes); count > 0; count = file.read(bytes)) {
            hash = 31 * hash + Arrays.hashCode(bytes) + file.getFilePointer();
          }
          print(hash, file.getFilePointer());
        });
        print(file.getFilePointer());
      }
    }
  }

  public static void longReadStopsInTheMiddle() throws Exception {
    byte[] expected = noise(24_000_000);
    try (InputStream in = new FileInputStream(noiseFile("long", expected.length).toFile())) {
      CRC32 crc = new CRC32();
      remotely(() -> {
        byte[] bytes = new byte[100_001];
        for (int i = 0; i < 150; i++) {
          crc.update(bytes, 0, in.read(bytes));
        }
      });
      crc.update(in.readAllBytes());
      print(crc.getValue() == checksum(ByteBuffer.wrap(expected)));
    }
  }

  public static void readerSeesALaterWrite() throws Exception {
    Path path = Files.write(directory.resolve("changing"), new byte[100_000]);
    try (InputStream in = Files.newInputStream(path);
        RandomAccessFile out = new RandomAccessFile(path.toFile(), "rw")) {
      Suite.Source<String> readTen =
          () -> {
            byte[] bytes = new byte[10];
            for (int i = 0; i < bytes.length; i++) {
              bytes[i] = (byte) in.read();
            }
            return Arrays.toString(bytes);
          };
      print(compute(readTen));
      remotely(() -> {
        out.seek(10);
        for (int i = 1; i <= 8; i++) {
          out.write(i);
        }
      });
      print(compute(readTen));
    }
  }

  /** Prints what another JVM reads after a change, from a stream and from a mapping. */
  private static void readAcross(Path path, Suite.Action change) throws Exception {
    Files.writeString(path, "a".repeat(100));
    try (FileInputStream in = new FileInputStream(path.toFile())) {
      ByteBuffer mapped = in.getChannel().map(FileChannel.MapMode.READ_ONLY, 0, 100);
      remotely(() -> {
        print(in.read(), in.read(), in.read(), in.read(), mapped.get(4));
        change.run();
        print(in.read(), Files.size(path) == 0 ? "empty" : mapped.get(4));
      });
    }
  }

  public static void readerSeesEveryKindOfWrite() throws Exception {
    Path path = directory.resolve("rewritten");
    ProcessBuilder child = new ProcessBuilder("sh", "-c", "echo bbbbbb 1<>$0", path.toString());
    readAcross(path, () -> child.start().waitFor());
    readAcross(path, () -> new FileOutputStream(path.toFile()).close());
    readAcross(path, () -> Files.newOutputStream(path).close());
    try (RandomAccessFile file = new RandomAccessFile(path.toFile(), "rw");
        FileChannel source = FileChannel.open(noiseFile("replacement", 100));
        AsynchronousFileChannel channel =
            AsynchronousFileChannel.open(path, StandardOpenOption.WRITE)) {
      readAcross(path, () -> file.writeBytes("cccccc"));
      readAcross(path, () -> source.transferTo(0, 50, file.getChannel().position(0)));
      readAcross(path, () -> channel.write(ByteBuffer.wrap(noise(50)), 0).get());
    }
  }

  public static void concurrentReadersGetEachRecordOnce() throws Exception {
    ByteBuffer numbers = ByteBuffer.allocate(10_000 * Long.BYTES);
    while (numbers.hasRemaining()) {
      numbers.putLong(numbers.position());
    }
    long[] sums = new long[4];
    try (FileChannel in =
        FileChannel.open(Files.write(directory.resolve("records"), numbers.array()))) {
      parallel(
          sums.length,
          worker -> {
            ByteBuffer record = ByteBuffer.allocate(Long.BYTES);
            for (int i = 1; in.read(record.clear()) > 0; i++) {
              sums[worker] += record.getLong(0);
              if (i % 20 == 0) {
                Thread.sleep(1);
              }
            }
          });
    }
    print(Arrays.stream(sums).sum());
  }

  public static void ownMappingSeesRemoteWrites() throws Exception {
    try (RandomAccessFile file = new RandomAccessFile(noiseFile("seen", 100).toFile(), "rw")) {
      ByteBuffer mapped = file.getChannel().map(FileChannel.MapMode.READ_ONLY, 0, 100);
      remotely(() -> {
        for (int i = 0; i < 10; i++) {
          file.write(i);
        }
      });
      print(mapped.get(9));
    }
  }

  public static void closedChannelTakesNoWrites() throws Exception {
    FileChannel channel = new RandomAccessFile(file("closed"), "rw").getChannel();
    channel.map(FileChannel.MapMode.READ_ONLY, 0, 10);
    channel.close();
    remotely(() -> {
      for (int i = 0; i < 4; i++) {
        print(thrown(() -> channel.write(ByteBuffer.allocate(1))));
      }
    });
  }

  public static void channelOfTheStandardOutput() {
    ByteBuffer line = ByteBuffer.wrap("through a channel\n".getBytes());
    print(compute(() -> new FileOutputStream(FileDescriptor.out).getChannel().write(line)));
  }

  public static void copyFromADirectPathKeepsTheMode() throws Exception {
    Path tool = Path.of(System.getProperty("java.home"), "bin/java");
    print(Files.isExecutable(compute(() -> Files.copy(tool, directory.resolve("tool")))));
  }

  public static void fileSystemIsFoundByItsUri() throws Exception {
    URI uri = URI.create("jar:" + directory.resolve("found.zip").toUri());
    try (FileSystem zip = FileSystems.newFileSystem(uri, Map.of("create", "true"))) {
      print(compute(() -> FileSystems.getFileSystem(uri) == zip));
    }
  }

  public static void errorsReachTheCaller() throws Exception {
    remotely(() -> {
      print(thrown(() -> new FileInputStream(file("absent"))));
      print(thrown(() -> Files.size(file("absent").toPath())));
      try (OutputStream full = new FileOutputStream("/dev/full")) {
        for (int i = 0; i < 4; i++) {
          print(failure(() -> full.write(new byte[10])));
        }
        print(thrown(() -> full.write(new byte[10], 5, 6)), thrown(() -> full.write(null)));
      }
      StackTraceElement[] trace = failure(() -> file("a/b").createNewFile()).getStackTrace();
      print(Stream.of(trace).anyMatch(frame -> frame.getClassName().contains("FileCases")));
    });
  }

  static final class CountingStream extends FileInputStream {
    int calls;

    CountingStream(File file) throws IOException {
      super(file);
    }

    @Override
    public int read() throws IOException {
      calls++;
      return super.read() + 1;
    }
  }

  public static void subclassOfAStream() throws Exception {
    Files.write(file("counted").toPath(), new byte[] {1, 2, 3});
    try (CountingStream opened = compute(() -> new CountingStream(file("counted")));
        CountingStream own = new CountingStream(file("counted"))) {
      print(opened.read(), compute(opened::read), opened.calls);
      print(own.read(), compute(own::read), own.calls);
    }
  }

  public static void randomAccessAndDescriptors() throws Exception {
    try (RandomAccessFile file = compute(() -> new RandomAccessFile(file("random"), "rw"))) {
      remotely(() -> {
        file.writeUTF("text");
        file.writeLong(42);
        FileDescriptor descriptor = file.getFD();
        new FileOutputStream(descriptor).write(7);
        descriptor.sync();
        print(file.length(), file.getFilePointer());
        file.setLength(20);
        file.seek(0);
      });
      print(file.readUTF(), compute(file::readLong), file.read(), file.length());
      print(compute(() -> thrown(() -> file.readFully(new byte[100]))));
    }
  }

  public static void channelsAndLocks() throws Exception {
    Path source = noiseFile("source", 500_000);
    try (FileChannel in = FileChannel.open(source);
        FileChannel out =
            FileChannel.open(
                directory.resolve("target"), StandardOpenOption.CREATE, StandardOpenOption.WRITE)) {
      FileLock lock = compute(out::lock);
      print(lock.isValid(), thrown(out::tryLock));
      remotely(() -> {
        ByteBuffer[] parts = {ByteBuffer.allocate(10), ByteBuffer.allocateDirect(300_000)};
        print(in.read(parts), checksum(parts[1].flip()));
        print(out.write(new ByteBuffer[] {parts[0].flip(), parts[1].flip()}));
        print(in.transferTo(300_010, 1_000_000, out));
        try (FileChannel nothing =
            FileChannel.open(Path.of("/dev/null"), StandardOpenOption.WRITE)) {
          print(in.transferTo(0, 1000, nothing));
        }
        out.force(true);
        lock.release();
      });
      print(lock.isValid(), Files.mismatch(source, directory.resolve("target")));
      remotely(() -> {
        Thread.currentThread().interrupt();
        print(thrown(() -> in.read(ByteBuffer.allocate(1))), Thread.interrupted());
      });
      print(in.isOpen());
    }
  }

  public static void asynchronousChannel() throws Exception {
    Path path = noiseFile("asynchronous", 1000);
    remotely(() -> {
      try (AsynchronousFileChannel channel = AsynchronousFileChannel.open(path)) {
        for (int i = 0; i < 20; i++) {
          ByteBuffer buffer = ByteBuffer.allocate(100);
          print(channel.read(buffer, i).get(), checksum(buffer.flip()));
        }
      }
    });
  }

  public static void directoriesAndAttributes() throws Exception {
    remotely(() -> {
      Path tree = Files.createDirectories(directory.resolve("tree/a"));
      try (WatchService watcher = tree.getFileSystem().newWatchService()) {
        tree.register(watcher, StandardWatchEventKinds.ENTRY_CREATE);
        Path leaf = Files.writeString(tree.resolve("leaf"), "text");
        print(watcher.take().pollEvents().get(0).context());
        Files.setLastModifiedTime(leaf, FileTime.fromMillis(5000));
        Files.setPosixFilePermissions(leaf, PosixFilePermissions.fromString("r--r-----"));
        Path link = Files.createSymbolicLink(tree.resolve("link"), leaf);
        print(link.toRealPath().getFileName(), leaf.toFile().lastModified());
        print(PosixFilePermissions.toString(Files.getPosixFilePermissions(leaf)));
        print(Files.getAttribute(leaf, "size"), Files.getOwner(leaf).equals(Files.getOwner(tree)));
        Files.move(Files.copy(leaf, tree.resolve("copy")), tree.resolve("moved"));
        Files.copy(Path.of("/proc/version"), tree.resolve("version"));
      }
      try (Stream<Path> paths = Files.walk(tree)) {
        print(paths.map(path -> path.getFileName().toString()).sorted().toList());
      }
      File temporary = File.createTempFile("abc", null, tree.toFile());
      print(tree.toFile().list().length, temporary.delete(), temporary.exists());
    });
  }

  public static void parallelLines() throws Exception {
    Path path = directory.resolve("lines");
    Files.write(path, IntStream.range(0, 50_000).mapToObj(Integer::toString).toList());
    try (Stream<String> lines = Files.lines(path)) {
      print(lines.parallel().mapToLong(Long::parseLong).sum());
    }
  }

  public static void archives() throws Exception {
    try (ZipOutputStream zip = new ZipOutputStream(new FileOutputStream(file("zip")))) {
      zip.putNextEntry(new ZipEntry("entry"));
      remotely(() -> zip.write(noise(50_000)));
    }
    try (ZipFile zip = compute(() -> new ZipFile(file("zip")))) {
      print(Arrays.equals(zip.getInputStream(zip.getEntry("entry")).readAllBytes(), noise(50_000)));
    }
  }

  public static void directBuffers() throws Exception {
    ByteBuffer buffer = ByteBuffer.allocateDirect(100_000);
    IntBuffer numbers = buffer.slice(4000, 400).asIntBuffer();
    buffer.put(0, (byte) 1);
    remotely(() -> numbers.put(buffer.get(0) + 1).put(3));
    print(buffer.getInt(4000), buffer.getInt(4004), numbers.position(), buffer.isDirect());
    try (FileChannel in = FileChannel.open(noiseFile("direct", 90_000))) {
      print(in.read(buffer), compute(() -> checksum(buffer.flip())));
    }
  }

  public static void mappings() throws Exception {
    Path path = noiseFile("mapped", 300_000);
    try (FileChannel channel = FileChannel.open(path)) {
      MappedByteBuffer own = channel.map(FileChannel.MapMode.READ_ONLY, 100, 200_000);
      ByteBuffer slice = compute(() -> own.slice(5000, 1000));
      print(checksum(slice.duplicate()), compute(() -> checksum(own.load().duplicate())));
      print(compute(() -> checksum(channel.map(FileChannel.MapMode.READ_ONLY, 0, 300_000))));
      try (RandomAccessFile writer = new RandomAccessFile(path.toFile(), "rw")) {
        writer.seek(5100);
        writer.writeInt(1234);
      }
      print(slice.getInt(0), compute(() -> slice.getInt(0)));
    }
  }

  public static void childProcesses() throws Exception {
    Process cat = compute(() -> new ProcessBuilder("sh", "-c", "cat; exit 3").start());
    remotely(() -> {
      try (OutputStream in = cat.getOutputStream()) {
        in.write("text".getBytes());
      }
      print(new String(cat.getInputStream().readAllBytes()), cat.onExit().get().exitValue());
      ProcessBuilder echo = new ProcessBuilder("sh", "-c", "echo $NAME $PPID");
      echo.environment().put("NAME", "value");
      echo.redirectOutput(file("echo")).start().waitFor();
    });
    print(Files.readString(file("echo").toPath()).equals("value " + Suite.pid() + "\n"));

    Process sleeper = new ProcessBuilder("sleep", "100").start();
    print(compute(() -> ProcessHandle.current().children().anyMatch(sleeper.toHandle()::equals)));
    Thread waiter = spawn(() -> print(thrown(sleeper::waitFor), Thread.interrupted()));
    Thread.sleep(200);
    waiter.interrupt();
    waiter.join();
    print(compute(() -> sleeper.destroyForcibly().waitFor()));
  }

  /** Notes whether it is used with the lock and the thread-local variable of its caller. */
  private static final class Witness extends OutputStream implements ByteChannel {
    private final ThreadLocal<String> user = new ThreadLocal<>();
    private final ReentrantLock lock = new ReentrantLock();
    private final Set<String> seen = new TreeSet<>();
    private final CRC32 written = new CRC32();

    /** Returns what the callbacks of an action have seen. */
    String during(Suite.Action action) throws Throwable {
      user.set("caller");
      lock.lock();
      try {
        seen.clear();
        action.run();
        return seen + " " + written.getValue();
      } finally {
        lock.unlock();
      }
    }

    boolean look() {
      seen.add(user.get() + " " + lock.isHeldByCurrentThread());
      return true;
    }

    @Override
    public boolean isOpen() {
      return look();
    }

    @Override
    public int read(ByteBuffer buffer) {
      look();
      buffer.put((byte) 7);
      return 1;
    }

    @Override
    public int write(ByteBuffer buffer) {
      look();
      int count = buffer.remaining();
      written.update(buffer);
      return count;
    }

    @Override
    public void write(int value) {
      look();
      written.update(value);
    }
  }

  public static void filterOfADirectoryRunsOnTheIteratingThread() throws Exception {
    Path parent = Files.createDirectory(directory.resolve("filtered"));
    Files.createFile(parent.resolve("entry"));
    Witness witness = new Witness();
    try (DirectoryStream<Path> early = Files.newDirectoryStream(parent, path -> witness.look())) {
      print(compute(() -> witness.during(() -> early.forEach(path -> {}))));
    }
    DirectoryStream.Filter<Path> failing =
        path -> {
          throw new IOException(witness.user.get());
        };
    remotely(() -> {
      try (DirectoryStream<Path> own = Files.newDirectoryStream(parent, failing)) {
        witness.during(() -> print(failure(() -> own.forEach(path -> {})).getCause()));
      }
    });
  }

  public static void transferCallsItsChannelOnTheCallingThread() throws Exception {
    Path path = noiseFile("transferred", 50_000);
    Witness witness = new Witness();
    try (FileChannel file =
            FileChannel.open(path, StandardOpenOption.READ, StandardOpenOption.WRITE);
        InputStream in = new FileInputStream(path.toFile())) {
      print(compute(() -> witness.during(() -> file.transferFrom(witness, 10, 3))));
      print(compute(() -> witness.during(() -> file.transferTo(0, 50_000, witness))));
      print(compute(() -> witness.during(() -> in.transferTo(witness))));
    }
  }
}

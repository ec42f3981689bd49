package programs;

import static java.nio.charset.StandardCharsets.UTF_8;
import static programs.Suite.compute;
import static programs.Suite.print;
import static programs.Suite.remotely;

import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.io.OutputStream;
import java.io.PrintStream;
import java.io.RandomAccessFile;
import java.io.Serializable;
import java.io.StringReader;
import java.io.StringWriter;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.MessageDigest;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.HexFormat;
import java.util.Random;
import java.util.zip.CRC32;
import java.util.zip.Deflater;
import java.util.zip.Inflater;

/** Input and output with shared arrays and objects. */
public final class IoCases {
  public static void main(String[] args) throws Exception {
    Suite.run(IoCases.class, args);
  }

  static class Document implements Serializable {
    private static final long serialVersionUID = 1;
    String title;
    int[] pages;
    Document self;
    ArrayList<String> tags = new ArrayList<>();
    transient int cached;
  }

  @SuppressWarnings("serial") // The default serialVersionUID is a hash of the class's members.
  static class Unversioned implements Serializable {
    static int instances;
    int value;
  }

  private static byte[] sharedBytes() {
    return compute(() -> "shared bytes".getBytes(UTF_8));
  }

  public static void files() throws Exception {
    Path path = Files.createTempFile("scifs", null);
    try {
      byte[] target = compute(() -> new byte[8]);
      try (OutputStream out = new FileOutputStream(path.toFile())) {
        out.write(sharedBytes(), 1, 10);
      }
      try (InputStream in = new FileInputStream(path.toFile())) {
        print(in.read(target, 2, 4), compute(target::clone));
      }
      try (RandomAccessFile file = new RandomAccessFile(path.toFile(), "r")) {
        file.readFully(target);
      }
      print(compute(() -> new String(target, UTF_8)));
      Files.write(path, sharedBytes());
      try (FileChannel channel = FileChannel.open(path)) {
        channel.read(ByteBuffer.wrap(target), 4);
      }
      print(compute(() -> new String(target, UTF_8)));
    } finally {
      Files.delete(path);
    }
  }

  public static void standardOutput() {
    byte[] bytes = sharedBytes();
    System.out.write(bytes, 0, 6);
    System.out.println(compute(() -> new char[] {'!', '?'}));
    remotely(() -> System.out.printf("%s %d%n", "remote", bytes.length));
  }

  public static void redirectedStandardOutput() {
    PrintStream original = System.out;
    ByteArrayOutputStream captured = new ByteArrayOutputStream();
    System.setOut(new PrintStream(captured, true, UTF_8));
    try {
      remotely(() -> System.out.print("captured"));
    } finally {
      System.setOut(original);
    }
    print(captured.toString(UTF_8));
  }

  public static void streamSeesLaterWritesToItsArray() throws Exception {
    byte[] bytes = sharedBytes();
    InputStream in = new ByteArrayInputStream(bytes);
    remotely(() -> bytes[0] = 'S');
    print(new String(in.readAllBytes(), UTF_8));
  }

  public static void inMemoryStreams() throws Exception {
    ByteArrayOutputStream out = new ByteArrayOutputStream();
    remotely(() -> new DataOutputStream(out).writeUTF("text"));
    out.write(7);
    DataInputStream in = new DataInputStream(new ByteArrayInputStream(out.toByteArray()));
    print(compute(in::readUTF), in.read());
  }

  public static void readersAndWriters() throws Exception {
    char[] chars = compute(() -> new char[4]);
    StringWriter writer = new StringWriter();
    print(new BufferedReader(new StringReader("line")).read(chars));
    remotely(() -> writer.write(chars));
    print(writer);
  }

  public static void applicationStreamFillsALibraryBuffer() throws Exception {
    byte[] source = sharedBytes();
    InputStream in =
        new InputStream() {
          int position;

          @Override
          public int read() {
            return position < source.length ? source[position++] : -1;
          }
        };
    remotely(in::read);
    print(new BufferedReader(new InputStreamReader(in, UTF_8)).readLine());
  }

  public static void buffersWrapSharedArrays() {
    byte[] bytes = compute(() -> new byte[12]);
    ByteBuffer buffer = ByteBuffer.wrap(bytes).putInt(0x01020304);
    remotely(() -> bytes[11] = bytes[3]);
    print(
        buffer.getLong(),
        buffer.array() == bytes,
        ByteBuffer.allocateDirect(12).put(bytes).get(11));
  }

  public static void sharedHeapBuffer() {
    ByteBuffer buffer = ByteBuffer.allocate(16);
    remotely(() -> buffer.putDouble(1.5).putShort((short) 7));
    print(buffer.flip().remaining(), compute(buffer::getDouble), buffer.getShort());
  }

  public static void digestsAndEncodings() throws Exception {
    byte[] bytes = sharedBytes();
    byte[] digest = compute(() -> new byte[32]);
    MessageDigest sha = MessageDigest.getInstance("SHA-256");
    sha.update(bytes);
    sha.digest(digest, 0, 32);
    CRC32 crc = new CRC32();
    crc.update(bytes);
    print(
        compute(() -> HexFormat.of().formatHex(digest)),
        crc.getValue(),
        Base64.getEncoder().encodeToString(bytes));
  }

  public static void compression() throws Exception {
    byte[] packed = compute(() -> new byte[64]);
    byte[] unpacked = compute(() -> new byte[12]);
    Deflater deflater = new Deflater();
    deflater.setInput(sharedBytes());
    deflater.finish();
    int length = deflater.deflate(packed);
    remotely(() -> {
      Inflater inflater = new Inflater();
      inflater.setInput(packed, 0, length);
      inflater.inflate(unpacked);
    });
    print(new String(unpacked, UTF_8));
  }

  public static void randomBytes() {
    byte[] bytes = compute(() -> new byte[5]);
    new Random(1).nextBytes(bytes);
    print(compute(() -> Arrays.toString(bytes)));
  }

  public static void serialization() throws Exception {
    Document document = new Document();
    remotely(() -> {
      document.title = "title";
      document.pages = new int[] {1, 2};
      document.self = document;
      document.tags.add("tag");
      document.cached = 9;
    });
    ByteArrayOutputStream out = new ByteArrayOutputStream();
    try (ObjectOutputStream objects = new ObjectOutputStream(out)) {
      objects.writeObject(document);
    }
    byte[] bytes = out.toByteArray();
    Document copy =
        compute(
            () -> (Document) new ObjectInputStream(new ByteArrayInputStream(bytes)).readObject());
    print(
        Arrays.hashCode(bytes), copy.title, copy.pages, copy.self == copy, copy.tags, copy.cached);
  }

  public static void defaultSerialVersionUid() {
    print(compute(() -> java.io.ObjectStreamClass.lookup(Unversioned.class).getSerialVersionUID()));
  }
}

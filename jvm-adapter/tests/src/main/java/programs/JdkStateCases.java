package programs;

import static java.nio.charset.StandardCharsets.UTF_8;
import static programs.Suite.compute;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import com.sun.net.httpserver.HttpServer;
import java.awt.Color;
import java.awt.GradientPaint;
import java.awt.Graphics2D;
import java.awt.RenderingHints;
import java.awt.image.BufferedImage;
import java.awt.image.ColorConvertOp;
import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.OutputStream;
import java.io.PrintStream;
import java.lang.management.GarbageCollectorMXBean;
import java.lang.management.ManagementFactory;
import java.lang.ref.Cleaner;
import java.lang.ref.PhantomReference;
import java.lang.ref.WeakReference;
import java.lang.reflect.Method;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.URL;
import java.nio.ByteBuffer;
import java.nio.channels.Channels;
import java.nio.channels.WritableByteChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.ZoneId;
import java.time.zone.ZoneRules;
import java.time.zone.ZoneRulesProvider;
import java.util.Arrays;
import java.util.Collections;
import java.util.Currency;
import java.util.Enumeration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.ServiceLoader;
import java.util.TreeSet;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.prefs.Preferences;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import javax.management.StandardMBean;
import scifs.Cluster;

/** Objects of the JDK that depend on native code or on the state of one JVM. */
public final class JdkStateCases {
  /** Waits in its class's initializer for a thread that uses it. */
  private static final class Singleton implements Runnable {
    static final Singleton INSTANCE = new Singleton();

    final CountDownLatch started = new CountDownLatch(2);

    Singleton() {
      // At least one of them is due in another JVM.
      new Thread(this).start();
      new Thread(this).start();
      thrown(started::await);
    }

    @Override
    public void run() {
      started.countDown();
    }
  }

  public interface Gauge {
    int getValue();
  }

  public static void main(String[] args) throws Exception {
    System.setProperty("java.awt.headless", "true");
    Suite.run(JdkStateCases.class, args);
  }

  private static void await(Object monitor) {
    try {
      monitor.wait();
    } catch (InterruptedException e) {
      throw new IllegalStateException(e);
    }
  }

  private static void fill(Graphics2D graphics, Color color, int x) {
    graphics.setColor(color);
    graphics.fillRect(x, 0, 1, 1);
  }

  public static void drawingOnASharedImage() {
    BufferedImage image = new BufferedImage(5, 1, BufferedImage.TYPE_INT_RGB);
    Graphics2D early = image.createGraphics();
    fill(early, Color.RED, 0);
    remotely(() -> fill(image.createGraphics(), Color.GREEN, 1));
    remotely(() -> image.setRGB(2, 0, 0x123456));
    fill(early, Color.BLUE, 3);
    fill(image.createGraphics(), Color.GRAY, 4);
    BufferedImage copy = new BufferedImage(5, 1, BufferedImage.TYPE_INT_ARGB);
    copy.createGraphics().drawImage(image, 0, 0, null);
    print(copy.getRGB(0, 0, 5, 1, null, 0, 5), compute(() -> image.getRGB(0, 0, 5, 1, null, 0, 5)));
  }

  private static BufferedImage pattern(int type, int size) {
    BufferedImage image = new BufferedImage(size, size, type);
    Graphics2D graphics = image.createGraphics();
    graphics.setPaint(new GradientPaint(0, 0, Color.ORANGE, size, 7, new Color(9, 99, 199, 150)));
    graphics.fillRect(0, 0, size, size);
    return image;
  }

  private static int checksum(BufferedImage image) {
    int size = image.getWidth();
    return Arrays.hashCode(image.getRaster().getPixels(0, 0, size, size, (int[]) null));
  }

  /** Converts, scales, rotates and blends. */
  private static BufferedImage paint(BufferedImage source, BufferedImage target) {
    Graphics2D graphics = target.createGraphics();
    graphics.drawImage(source, 0, 0, null);
    graphics.drawImage(source, 3, 3, 17, 11, null);
    graphics.setRenderingHint(RenderingHints.KEY_ANTIALIASING, RenderingHints.VALUE_ANTIALIAS_ON);
    graphics.setColor(new Color(200, 10, 100, 90));
    graphics.fillOval(10, 10, 20, 15);
    graphics.rotate(0.3);
    graphics.drawImage(source, 20, 5, 9, 9, null);
    return target;
  }

  public static void sharedImagesOfEveryTypeGetTheSamePixels() {
    for (int each = BufferedImage.TYPE_INT_RGB; each <= BufferedImage.TYPE_BYTE_INDEXED; each++) {
      int type = each;
      BufferedImage source = pattern(type, 40);
      BufferedImage target = paint(pattern(BufferedImage.TYPE_INT_ARGB, 24), pattern(type, 40));
      print(
          type,
          compute(() -> checksum(paint(source, pattern(BufferedImage.TYPE_INT_RGB, 40)))),
          checksum(compute(() -> paint(pattern(BufferedImage.TYPE_3BYTE_BGR, 30), target))),
          checksum(paint(source, target)));
    }
  }

  /** Other JVMs have no copy of so many pixels. */
  public static void largeSharedImagesGetTheSamePixels() {
    BufferedImage source = pattern(BufferedImage.TYPE_INT_ARGB, 520);
    BufferedImage target = pattern(BufferedImage.TYPE_INT_BGR, 530);
    remotely(() -> paint(source, target));
    print(checksum(target));
    paint(source, target);
    print(compute(() -> checksum(target)));
  }

  public static void colorsOfASharedImageAreConverted() {
    BufferedImage source = pattern(BufferedImage.TYPE_INT_RGB, 520);
    BufferedImage target = new BufferedImage(520, 520, BufferedImage.TYPE_BYTE_GRAY);
    remotely(() -> new ColorConvertOp(null).filter(source, target));
    print(checksum(target));
  }

  /** The second thread promotes the monitor's object while the server's thread waits on it. */
  public static void callbackOnAThreadOfTheJdk() throws Exception {
    StringBuilder state = new StringBuilder();
    HttpServer server =
        HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    server.createContext(
        "/",
        exchange -> {
          synchronized (state) {
            state.append("waiting");
            while (state.length() < 10) {
              await(state);
            }
          }
          exchange.sendResponseHeaders(204, -1);
        });
    server.start();
    try (Socket client =
        new Socket(InetAddress.getLoopbackAddress(), server.getAddress().getPort())) {
      client.getOutputStream().write("GET / HTTP/1.0\r\n\r\n".getBytes(UTF_8));
      boolean isWaiting = false;
      while (!isWaiting) {
        Thread.sleep(1);
        synchronized (state) {
          isWaiting = state.length() > 0;
        }
      }
      remotely(() -> {
        synchronized (state) {
          state.append(", notified").notifyAll();
        }
      });
      print(new String(client.getInputStream().readNBytes(12), UTF_8), state);
    } finally {
      server.stop(0);
    }
  }

  /** JMX calls a bean through a class of java.base that it defines a second time. */
  public static void attributeOfAStandardMBean() throws Exception {
    StandardMBean bean = new StandardMBean(() -> 7, Gauge.class);
    print(bean.getAttribute("Value"), compute(() -> bean.getAttribute("Value")));
  }

  public static void collectorBeanOfAnotherJvm() {
    GarbageCollectorMXBean collector = ManagementFactory.getGarbageCollectorMXBeans().get(0);
    print(compute(() -> collector.getCollectionCount() >= 0));
  }

  private static Preferences settings() {
    return Preferences.userRoot().node("settings");
  }

  public static void preferences() throws Exception {
    Path directory = Files.createTempDirectory("scifs-preferences");
    Files.createDirectories(directory.resolve(".java/.userPrefs"));
    System.setProperty("java.util.prefs.userRoot", directory.toString());
    settings().put("first", "1");
    remotely(() -> {
      settings().put("second", settings().get("first", "absent"));
      settings().flush();
    });
    print(settings().get("second", "absent"));
    // The JDK's shutdown hook still needs the files.
    try (Stream<Path> files = Files.walk(directory)) {
      files.forEach(file -> file.toFile().deleteOnExit());
    }
  }

  public static void currencies() {
    Map<Currency, String> names = new HashMap<>(Map.of(Currency.getInstance("EUR"), "euro"));
    print(compute(() -> names.get(Currency.getInstance("EUR"))));
  }

  public static void classValue() {
    ClassValue<String> names =
        new ClassValue<>() {
          @Override
          protected String computeValue(Class<?> type) {
            return type.getSimpleName();
          }
        };
    print(names.get(String.class), compute(() -> names.get(Long.class) + names.get(String.class)));
  }

  public static void cleaner() {
    Cleaner cleaner = Cleaner.create();
    int[] runs = {0};
    remotely(() -> cleaner.register(new Object(), () -> runs[0]++).clean());
    print(runs);
  }

  public static void clearedReference() {
    Object referent = new StringBuilder("referent");
    WeakReference<Object> reference = new WeakReference<>(referent);
    print(compute(() -> reference.get() == referent));
    remotely(reference::clear);
    print(reference.get(), compute(reference::get));
  }

  public static void phantomReferences() {
    Object referent = new StringBuilder("referent");
    List<PhantomReference<Object>> references =
        Stream.generate(() -> new PhantomReference<>(referent, null)).limit(100).toList();
    print(compute(() -> references.stream().allMatch(reference -> reference.refersTo(referent))));
  }

  public static void accessibilityChangesAfterSharing() throws Exception {
    Method method = Suite.class.getDeclaredMethod("join", Thread.class);
    remotely(() -> print(thrown(() -> method.invoke(null, new Thread()))));
    method.setAccessible(true);
    for (int i = 0; i < 3; i++) {
      remotely(() -> print(thrown(() -> method.invoke(null, new Thread()))));
    }
  }

  public static void messageAuthentication() throws Exception {
    Mac mac = Mac.getInstance("HmacSHA256");
    remotely(() -> mac.init(new SecretKeySpec(new byte[16], "HmacSHA256")));
    mac.update("text".getBytes(UTF_8));
    print(compute(() -> mac.doFinal()));
  }

  public static void ownStreamOnStandardOutput() {
    PrintStream out = new PrintStream(new FileOutputStream(FileDescriptor.out), true, UTF_8);
    remotely(() -> out.println("through the descriptor"));
  }

  public static void threadStartedByAnInitializer() {
    print(Singleton.INSTANCE.started.getCount());
  }

  /** The JDK caches the rules of a zone, so threads of one JVM promote the same objects at once. */
  public static void threadsShareOneCachedObjectAtOnce() {
    String[] zones = new TreeSet<>(ZoneId.getAvailableZoneIds()).toArray(new String[0]);
    // Threads that fill the cache at once get different objects, even in a single JVM.
    for (String zone : zones) {
      ZoneRulesProvider.getRules(zone, false);
    }
    ZoneRules[][] found = new ZoneRules[2][zones.length];
    AtomicInteger arrived = new AtomicInteger();
    Thread[] threads = new Thread[found.length];
    for (int i = 0; i < threads.length; i++) {
      ZoneRules[] own = found[i];
      threads[i] =
          Suite.thread(() -> {
            for (int zone = 0; zone < zones.length; zone++) {
              ZoneRules rules = ZoneRulesProvider.getRules(zones[zone], false);
              arrived.incrementAndGet();
              while (arrived.get() < found.length * (zone + 1)) {
                Thread.yield();
              }
              own[zone] = rules;
            }
          });
      Cluster.startAt(threads[i], Cluster.node());
    }
    for (Thread thread : threads) {
      Suite.join(thread);
    }
    print(
        compute(() -> IntStream.range(0, zones.length).allMatch(i -> found[0][i] == found[1][i])));
    print(compute(() -> Arrays.hashCode(found[0]) == Arrays.hashCode(found[1])));
    print(compute(() -> Arrays.stream(found[1]).mapToInt(it -> it.getTransitions().size()).sum()));
  }

  private static final class ServiceUser extends OutputStream {
    @Override
    public void write(int value) {
      ServiceLoader.load(Runnable.class).findFirst();
      print(new Thread().getContextClassLoader() instanceof ReportingLoader);
    }
  }

  private static final class ReportingLoader extends ClassLoader {
    @Override
    public Enumeration<URL> getResources(String name) {
      print(name);
      return Collections.emptyEnumeration();
    }
  }

  public static void forwardedCodeHasTheContextLoaderOfItsCaller() {
    WritableByteChannel channel = Channels.newChannel(new ServiceUser());
    remotely(() -> {
      Thread.currentThread().setContextClassLoader(new ReportingLoader());
      channel.write(ByteBuffer.allocate(1));
    });
    remotely(() -> channel.write(ByteBuffer.allocate(1)));
  }
}

package programs;

import static java.nio.charset.StandardCharsets.UTF_8;
import static programs.Suite.compute;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.ObjectInputFilter;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.io.PrintWriter;
import java.io.StringReader;
import java.io.StringWriter;
import java.net.Authenticator;
import java.net.HttpURLConnection;
import java.net.URLConnection;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.MessageDigest;
import java.security.MessageDigestSpi;
import java.security.PrivilegedAction;
import java.security.Provider;
import java.security.Security;
import java.sql.Connection;
import java.sql.Driver;
import java.sql.DriverManager;
import java.sql.DriverPropertyInfo;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Handler;
import java.util.logging.Level;
import java.util.logging.LogManager;
import java.util.logging.LogRecord;
import java.util.logging.Logger;
import javax.crypto.Mac;
import javax.net.ssl.HttpsURLConnection;
import javax.security.auth.Subject;
import javax.security.auth.login.Configuration;

/** What one thread sets up in the JDK applies to the threads of all JVMs. */
public final class SetupCases {
  /** The job's first use of logging creates this, in whichever JVM that happens. */
  public static final class Manager extends LogManager {
    static int instances;

    public Manager() {
      instances++;
    }
  }

  /** Prints each record, and also that the log manager has closed it. */
  public static final class Printer extends Handler {
    private long previous = -1;

    public Printer() {}

    @Override
    public void publish(LogRecord record) {
      boolean isInOrder = record.getSequenceNumber() > previous;
      previous = record.getSequenceNumber();
      print(record.getLoggerName(), record.getLevel(), record.getMessage(), isInOrder);
    }

    @Override
    public void flush() {}

    @Override
    public void close() {
      System.out.println("a handler is closed");
    }
  }

  /** A digest that counts bytes. */
  public static final class Length extends MessageDigestSpi {
    private byte length;

    public Length() {}

    @Override
    protected void engineUpdate(byte input) {
      length++;
    }

    @Override
    protected void engineUpdate(byte[] input, int offset, int count) {
      length += (byte) count;
    }

    @Override
    protected byte[] engineDigest() {
      return new byte[] {length};
    }

    @Override
    protected void engineReset() {
      length = 0;
    }
  }

  private static final class Digests extends Provider {
    private static final long serialVersionUID = 1;

    Digests() {
      super("Digests", "1", "a provider of the application");
      put("MessageDigest.Length", Length.class.getName());
    }
  }

  /** Registers itself as drivers do, and counts its uses in a static field. */
  private static final class CountingDriver implements Driver {
    static int lookups;

    static {
      thrown(() -> DriverManager.registerDriver(new CountingDriver()));
    }

    @Override
    public boolean acceptsURL(String url) {
      return url.equals("jdbc:counting") && ++lookups > 0;
    }

    @Override
    public Connection connect(String url, Properties properties) {
      return null;
    }

    @Override
    public DriverPropertyInfo[] getPropertyInfo(String url, Properties properties) {
      return new DriverPropertyInfo[0];
    }

    @Override
    public int getMajorVersion() {
      return 1;
    }

    @Override
    public int getMinorVersion() {
      return 0;
    }

    @Override
    public boolean jdbcCompliant() {
      return false;
    }

    @Override
    public Logger getParentLogger() {
      return Logger.getGlobal();
    }
  }

  public static void main(String[] args) throws Exception {
    System.setProperty("java.util.logging.manager", Manager.class.getName());
    Suite.run(SetupCases.class, args);
  }

  public static void blockerOfAThreadElsewhere() throws Exception {
    Object blocker = new Object();
    Thread thread =
        Suite.spawn(() -> {
          while (!Thread.interrupted()) {
            LockSupport.park(blocker);
          }
        });
    Suite.until(() -> LockSupport.getBlocker(thread) == blocker);
    thread.interrupt();
    thread.join();
    print(LockSupport.getBlocker(thread), thrown(() -> LockSupport.getBlocker(null)));
  }

  public static void defaultAuthenticator() {
    Authenticator authenticator = new Authenticator() {};
    remotely(() -> Authenticator.setDefault(authenticator));
    print(Authenticator.getDefault() == authenticator);
  }

  /** A subclass inherits the setter, and the second change comes from another JVM. */
  public static void defaultsOfConnections() {
    HttpsURLConnection.setFollowRedirects(false);
    print(compute(HttpURLConnection::getFollowRedirects));
    remotely(() -> HttpURLConnection.setFollowRedirects(true));
    print(HttpURLConnection.getFollowRedirects());
    URLConnection.setDefaultUseCaches("jar", false);
    print(compute(() -> URLConnection.getDefaultUseCaches("jar")));
  }

  /** The setter is synchronized, and accepts only the first factory. */
  public static void concurrentSettersAgree() {
    AtomicInteger accepted = new AtomicInteger();
    Suite.parallel(
        4,
        index -> {
          if (Suite.failure(() -> URLConnection.setContentHandlerFactory(type -> null)) == null) {
            accepted.incrementAndGet();
          }
        });
    print(accepted);
  }

  public static void loginConfiguration() throws Exception {
    Path file = Files.createTempFile("scifs-login", ".conf");
    Files.writeString(file, "entry { some.Module required; };");
    System.setProperty("java.security.auth.login.config", file.toString());
    Configuration first = compute(Configuration::getConfiguration);
    print(first == Configuration.getConfiguration());
    print(first.getAppConfigurationEntry("entry")[0].getLoginModuleName());
    Files.delete(file);
  }

  public static void serialFilter() throws Exception {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    new ObjectOutputStream(bytes).writeObject(new ArrayList<>());
    Suite.Action read =
        () -> new ObjectInputStream(new ByteArrayInputStream(bytes.toByteArray())).readObject();
    ObjectInputFilter filter = ObjectInputFilter.Config.createFilter("!java.util.ArrayList");
    ObjectInputFilter.Config.setSerialFilter(filter);
    print(thrown(read), compute(() -> thrown(read)));
    print(compute(() -> thrown(() -> ObjectInputFilter.Config.setSerialFilter(filter))));
  }

  public static void driverManager() throws Exception {
    print(CountingDriver.lookups);
    Driver driver = compute(() -> DriverManager.getDriver("jdbc:counting"));
    print(driver == DriverManager.getDriver("jdbc:counting"), CountingDriver.lookups);
    StringWriter log = new StringWriter();
    DriverManager.setLoginTimeout(17);
    DriverManager.setLogWriter(new PrintWriter(log));
    remotely(() -> DriverManager.println("timeout " + DriverManager.getLoginTimeout()));
    print(log.toString().strip());
    remotely(() -> DriverManager.deregisterDriver(driver));
    print(thrown(() -> DriverManager.getDriver("jdbc:counting")));
  }

  /** The last handler stays, so that the shutdown hook closes it. */
  public static void loggingConfiguration() throws Exception {
    String configuration = "handlers=" + Printer.class.getName() + "\n.level=WARNING\na.level=FINE";
    remotely(() ->
        LogManager.getLogManager()
            .readConfiguration(new ByteArrayInputStream(configuration.getBytes(UTF_8))));
    Logger child = Logger.getLogger("a.b");
    for (int i = 0; i < 3; i++) {
      child.fine("from main");
    }
    remotely(() -> Logger.getLogger("a.b").fine("from another thread"));
    remotely(() -> Logger.getLogger("other").info("below the level"));
    remotely(() -> Logger.getGlobal().severe("global"));
    remotely(() -> System.getLogger("a.system").log(System.Logger.Level.DEBUG, "platform"));
    child.setLevel(Level.OFF);
    remotely(() -> Logger.getLogger("a.b").severe("switched off"));
    Logger anonymous = Logger.getAnonymousLogger();
    remotely(() -> anonymous.warning("anonymous"));
    print(Manager.instances, compute(LogManager::getLogManager) == LogManager.getLogManager());
  }

  public static void propertiesThroughTheirObject() throws Exception {
    System.getProperties().put("setup.put", "1");
    System.getProperties().load(new StringReader("setup.loaded=2\nsetup.removed=3"));
    remotely(() -> System.getProperties().keySet().remove("setup.removed"));
    System.class
        .getMethod("setProperty", String.class, String.class)
        .invoke(null, "setup.set", "4");
    remotely(() -> {
      for (String key : List.of("put", "loaded", "removed", "set")) {
        print(key, System.getProperty("setup." + key));
      }
    });
    print(
        System.getProperty("setup.removed"),
        compute(System::getProperties) == System.getProperties());
  }

  public static void propertiesChangeAtomically() {
    Suite.parallel(
        4,
        index -> {
          for (int i = 0; i < 10; i++) {
            System.getProperties().merge("setup.marks", "x", (old, mark) -> "" + old + mark);
          }
        });
    print(System.getProperty("setup.marks"), compute(() -> System.getProperty("setup.marks")));
  }

  public static void propertiesAreReplacedAndRestored() {
    Properties original = System.getProperties();
    System.setProperties(new Properties(original));
    remotely(() -> System.setProperty("setup.temporary", "yes"));
    print(System.getProperty("setup.temporary"));
    remotely(() -> System.setProperties(original));
    print(
        System.getProperty("setup.temporary"),
        compute(() -> System.getProperty("setup.temporary")));
  }

  public static void providerOfTheApplication() throws Exception {
    Provider provider = new Digests();
    print(Security.insertProviderAt(provider, 1), compute(() -> Security.addProvider(provider)));
    print(compute(() -> MessageDigest.getInstance("Length").digest(new byte[5])));
    remotely(() -> provider.put("Alg.Alias.MessageDigest.Size", "Length"));
    print(MessageDigest.getInstance("Size").getProvider() == provider);
    remotely(() -> Security.removeProvider("Digests"));
    print(thrown(() -> MessageDigest.getInstance("Length")));
  }

  public static void providerOfTheJdkMoves() {
    Provider provider = Security.getProvider("SunJCE");
    Security.removeProvider("SunJCE");
    Security.insertProviderAt(provider, 1);
    List<String> names = new ArrayList<>();
    remotely(() -> names.add(Security.getProviders()[0].getName()));
    print(names, compute(() -> Mac.getInstance("HmacSHA256").getProvider() == provider));
  }

  /** The API changed in JDK 18, and threads stopped inheriting their subject in JDK 23. */
  @SuppressWarnings("removal")
  private static Subject currentSubject() throws ReflectiveOperationException {
    return Runtime.version().feature() < 18
        ? Subject.getSubject(java.security.AccessController.getContext())
        : (Subject) Subject.class.getMethod("current").invoke(null);
  }

  @SuppressWarnings("removal")
  public static void subjectOfANewThread() throws Exception {
    Subject alice = new Subject();
    Suite.Source<Boolean> isAlice = () -> currentSubject() == alice;
    PrivilegedAction<Boolean> inGrandchild = () -> compute(() -> compute(isAlice));
    print(Subject.doAs(alice, (PrivilegedAction<Boolean>) () -> compute(isAlice)));
    print(Subject.doAs(alice, inGrandchild), compute(() -> currentSubject() == null));
  }

  public static void securityProperty() {
    Security.setProperty("networkaddress.cache.ttl", "7");
    print(compute(() -> Security.getProperty("networkaddress.cache.ttl")));
  }

  private static List<String> propertiesOfViews() {
    return System.getProperties().stringPropertyNames().stream()
        .filter(name -> name.startsWith("view."))
        .sorted()
        .toList();
  }

  public static void propertiesAreRemovedThroughViews() {
    for (String name : List.of("key", "entry", "value", "kept")) {
      System.setProperty("view." + name, "of " + name);
    }
    System.getProperties().keySet().removeIf("view.key"::equals);
    print(compute(SetupCases::propertiesOfViews));
    remotely(
        () -> System.getProperties().entrySet().removeIf(e -> e.getKey().equals("view.entry")));
    print(propertiesOfViews());
    remotely(() -> System.getProperties().values().remove("of value"));
    print(propertiesOfViews());
  }
}

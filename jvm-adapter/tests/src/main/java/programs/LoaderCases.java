package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.io.IOException;
import java.io.InputStream;
import java.io.StringReader;
import java.io.StringWriter;
import java.io.UncheckedIOException;
import java.lang.invoke.MethodHandles;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.ServiceLoader;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.locks.ReentrantLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import java.util.function.Supplier;
import javax.xml.transform.Templates;
import javax.xml.transform.TransformerFactory;
import javax.xml.transform.stream.StreamResult;
import javax.xml.transform.stream.StreamSource;

/** Classes that custom loaders, or the program itself, define. */
public final class LoaderCases {
  private static final String PLUGIN = "programs.Plugins$";

  public static void main(String[] args) throws Exception {
    Suite.run(LoaderCases.class, args);
  }

  private static byte[] classFile(String name) {
    String file = name.replace('.', '/') + ".class";
    try (InputStream in = ClassLoader.getSystemResourceAsStream(file)) {
      return in.readAllBytes();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Defines the plugins without offering them as resources, as the loader of a compiler does. */
  private static final class MemoryLoader extends ClassLoader {
    private final List<String> defined = new ArrayList<>();

    MemoryLoader() {
      super("memory", ClassLoader.getPlatformClassLoader());
    }

    @Override
    protected Class<?> findClass(String name) throws ClassNotFoundException {
      if (!name.startsWith("programs.Plugins")) {
        throw new ClassNotFoundException(name);
      }
      return define(name);
    }

    Class<?> define(String name) {
      byte[] bytes = classFile(name);
      Class<?> type = defineClass(name, bytes, 0, bytes.length);
      defined.add(name);
      return type;
    }
  }

  @SuppressWarnings("unchecked")
  private static <T> T create(Class<?> type) throws Exception {
    return (T) type.getConstructor().newInstance();
  }

  private static <T> T create(ClassLoader loader, String plugin) throws Exception {
    return create(loader.loadClass(PLUGIN + plugin));
  }

  public static void eachLoaderHasItsOwnStatics() throws Exception {
    Supplier<String> first = create(new MemoryLoader(), "Counter");
    Supplier<String> second = compute(() -> create(new MemoryLoader(), "Counter"));
    parallel(4, index -> first.get());
    print(first.get(), second.get(), compute(second::get), first.getClass() == second.getClass());
  }

  public static void anotherThreadLoadsAClassFirst() throws Exception {
    MemoryLoader loader = new MemoryLoader();
    Supplier<String> counter = compute(() -> create(loader, "Counter"));
    print(counter.get(), counter.getClass() == loader.loadClass(PLUGIN + "Counter"));
    print(loader.defined, compute(() -> thrown(() -> loader.loadClass("Absent"))));
  }

  /** Returns a loader that runs an action whenever it fails to find a class. */
  private static ClassLoader loaderThatRuns(Suite.Action action) {
    return new ClassLoader() {
      @Override
      protected Class<?> findClass(String name) throws ClassNotFoundException {
        print(thrown(action));
        throw new ClassNotFoundException(name);
      }
    };
  }

  private static void search(ClassLoader loader) {
    print(thrown(() -> loader.loadClass("Absent")));
  }

  public static void loaderHasTheLocksOfItsCaller() {
    ReentrantLock lock = new ReentrantLock();
    ReentrantReadWriteLock table = new ReentrantReadWriteLock();
    ClassLoader loader =
        loaderThatRuns(() -> {
          lock.lock();
          lock.newCondition().awaitNanos(1);
          table.readLock().lock();
          print(lock.getHoldCount(), table.getReadHoldCount());
        });
    // The lock counts the holds of all but its first reader in a thread-local variable.
    table.readLock().lock();
    remotely(() -> {
      lock.lock();
      table.readLock().lock();
      remotely(table.readLock()::lock);
      search(loader);
      lock.unlock();
      print(lock.getHoldCount(), table.getReadHoldCount());
    });
  }

  /** The call passes through three JVMs if there are that many. */
  public static void loaderHasTheThreadLocalsOfItsCaller() {
    ThreadLocal<String> trail = new ThreadLocal<>();
    ClassLoader inner = loaderThatRuns(() -> trail.set(trail.get() + " inner"));
    ClassLoader outer = compute(() -> loaderThatRuns(() -> search(inner)));
    remotely(() -> {
      trail.set("caller");
      search(outer);
      print(trail.get());
    });
  }

  public static void fieldsOfAClassThatIsLoadedLater() throws Exception {
    Supplier<String> writer = create(new MemoryLoader(), "Writer");
    print(writer.get(), compute(writer::get), writer.get());
  }

  public static void loadersKeepTheirIdentity() throws Exception {
    MemoryLoader loader = new MemoryLoader();
    Object plugin = create(loader, "Counter");
    Map<Object, String> names = new HashMap<>(Map.of(loader, "found"));
    Module module = loader.getUnnamedModule();
    Package expected = plugin.getClass().getPackage();
    remotely(() -> {
      Class<?> type = plugin.getClass();
      print(type.getClassLoader() == loader, names.get(loader), loader.getName());
      print(loader.getParent().getName(), type.getModule() == module);
      print(type.getPackage() == expected, loader.getDefinedPackage("programs") == expected);
    });
  }

  public static void anotherThreadDefinesAClass() throws Exception {
    MemoryLoader loader = new MemoryLoader();
    Class<?> type = compute(() -> loader.define(PLUGIN + "Counter"));
    print(type == loader.loadClass(type.getName()), loader.defined);
    print(compute(() -> thrown(() -> loader.define(type.getName()))));
  }

  public static void lambdasProxiesAndMembers() throws Exception {
    MemoryLoader loader = new MemoryLoader();
    Supplier<Supplier<String>> factory = create(loader, "Lambdas");
    Supplier<String> lambda = factory.get();
    Class<?> greeter = loader.loadClass(PLUGIN + "Greeter");
    Object proxy = Proxy.newProxyInstance(loader, new Class<?>[] {greeter}, (p, m, a) -> "proxied");
    Method greet = proxy.getClass().getMethod("greet");
    Map<Class<?>, String> names = new HashMap<>(Map.of(proxy.getClass(), "found"));
    remotely(() -> print(lambda.get(), greet.invoke(proxy), names.get(proxy.getClass())));
    print(compute(factory::get).get());
  }

  public static void threadsOfAPluginAreSpread() throws Exception {
    Callable<List<Long>> starter = create(new MemoryLoader(), "Starter");
    boolean isSpread = compute(Suite::pid) != Suite.pid();
    print(starter.call().stream().distinct().count() > 1 == isSpread);
  }

  public static void classesOfALookup() throws Exception {
    MethodHandles.Lookup lookup = MethodHandles.lookup();
    byte[] bytes = classFile(PLUGIN + "Counter");
    Supplier<String> named = compute(() -> create(lookup.defineClass(bytes)));
    Supplier<String> hidden = create(lookup.defineHiddenClass(bytes, true).lookupClass());
    print(named.get(), compute(named::get), named.getClass() == Class.forName(PLUGIN + "Counter"));
    print(hidden.get(), compute(hidden::get), hidden.get());
  }

  public static void hiddenClassesHaveTheirData() throws Exception {
    List<String> data = new ArrayList<>();
    byte[] bytes = classFile(PLUGIN + "Appender");
    Class<?> type =
        MethodHandles.lookup().defineHiddenClassWithClassData(bytes, data, false).lookupClass();
    remotely(() -> LoaderCases.<Callable<?>>create(type).call());
    print(data, compute(() -> type) == type);
  }

  public static void aClassValueIsComputedOnce() {
    ClassValue<List<String>> notes =
        new ClassValue<>() {
          @Override
          protected List<String> computeValue(Class<?> type) {
            return new ArrayList<>();
          }
        };
    notes.get(String.class).add("first");
    remotely(() -> notes.get(String.class).add("second"));
    print(notes.get(String.class));
    remotely(() -> notes.remove(String.class));
    print(notes.get(String.class));
  }

  public static void theContextLoaderFollowsAThread() throws Exception {
    MemoryLoader loader = new MemoryLoader();
    Thread main = Thread.currentThread();
    ClassLoader previous = main.getContextClassLoader();
    main.setContextClassLoader(loader);
    print(compute(() -> compute(() -> Thread.currentThread().getContextClassLoader())) == loader);
    remotely(() -> main.setContextClassLoader(previous));
    print(main.getContextClassLoader() == previous);
  }

  public static void resourcesAndServicesOfAUrlLoader() throws Exception {
    Path root = Files.createTempDirectory("scifs");
    Path service = root.resolve("META-INF/services/" + Supplier.class.getName());
    Path plugin = root.resolve("programs/Plugins$Counter.class");
    Files.createDirectories(service.getParent());
    Files.writeString(service, PLUGIN + "Counter");
    Files.createDirectory(plugin.getParent());
    Files.write(plugin, classFile(PLUGIN + "Counter"));
    URL location = root.toUri().toURL();
    try (URLClassLoader loader = new URLClassLoader(new URL[] {location}, null)) {
      remotely(() -> {
        Supplier<?> counter = ServiceLoader.load(Supplier.class, loader).findFirst().get();
        URL source = counter.getClass().getProtectionDomain().getCodeSource().getLocation();
        print(counter.get(), source.equals(location), loader.getURLs().length);
        try (InputStream in = loader.getResourceAsStream(root.relativize(service).toString())) {
          print(new String(in.readAllBytes()));
        }
      });
    }
    try (var files = Files.walk(root)) {
      for (Path file : files.sorted((a, b) -> b.compareTo(a)).toList()) {
        Files.delete(file);
      }
    }
  }

  /** A stylesheet is compiled into a module of its own, which uses internals of java.xml. */
  public static void aModuleOfACustomLayerKeepsItsAccess() throws Exception {
    String stylesheet =
        """
        <stylesheet version="1.0" xmlns="http://www.w3.org/1999/XSL/Transform">
          <output method="text"/>
          <template match="/"><value-of select="count(//b)"/></template>
        </stylesheet>
        """;
    Templates templates =
        TransformerFactory.newDefaultInstance()
            .newTemplates(new StreamSource(new StringReader(stylesheet)));
    print(transform(templates, "<b/>"), compute(() -> transform(templates, "<b><b/></b>")));
  }

  private static String transform(Templates templates, String document) throws Exception {
    StringWriter result = new StringWriter();
    templates
        .newTransformer()
        .transform(new StreamSource(new StringReader(document)), new StreamResult(result));
    return result.toString();
  }

  public static void threadsOfAGroupAreSpread() throws Exception {
    List<String> failures = new ArrayList<>();
    ThreadGroup group =
        new ThreadGroup("workers") {
          @Override
          public synchronized void uncaughtException(Thread thread, Throwable failure) {
            failures.add(failure.getMessage());
          }
        };
    long[] pids = new long[4];
    CountDownLatch started = new CountDownLatch(pids.length);
    List<Thread> threads = new ArrayList<>();
    for (int i = 0; i < pids.length; i++) {
      int index = i;
      Runnable task =
          () -> {
            pids[index] = Suite.pid();
            started.countDown();
            String outcome = thrown(() -> Thread.sleep(Long.MAX_VALUE));
            throw new IllegalStateException(
                new Thread().getThreadGroup().getName() + " " + outcome);
          };
      threads.add(new Thread(group, task));
      threads.get(i).start();
    }
    started.await();
    print(group.activeCount(), compute(() -> group.enumerate(new Thread[8])));
    remotely(group::interrupt);
    for (Thread thread : threads) {
      thread.join();
    }
    boolean isSpread = compute(Suite::pid) != Suite.pid();
    print(failures, group.activeCount(), pids[0] != pids[1] == isSpread);
  }

  public static void aLoaderEntersAMonitorThatItsCallerHolds() {
    List<String> requested = new ArrayList<>();
    ClassLoader loader =
        new ClassLoader(null) {
          @Override
          protected Class<?> findClass(String name) throws ClassNotFoundException {
            synchronized (requested) {
              requested.add(name);
            }
            throw new ClassNotFoundException(name);
          }
        };
    remotely(() -> {
      synchronized (requested) {
        print(thrown(() -> loader.loadClass("Absent")), requested);
      }
    });
  }

  public static void theMonitorOfTheSystemLoaderExcludes() {
    int[] count = new int[1];
    parallel(
        4,
        index -> {
          for (int i = 0; i < 25; i++) {
            synchronized (ClassLoader.getSystemClassLoader()) {
              int seen = count[0];
              Thread.sleep(1);
              count[0] = seen + 1;
            }
          }
        });
    print(count[0]);
  }
}

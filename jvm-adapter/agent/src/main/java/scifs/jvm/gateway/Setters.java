package scifs.jvm.gateway;

import java.lang.StackWalker.StackFrame;
import java.util.Iterator;
import java.util.stream.Stream;
import scifs.jvm.job.Job;
import scifs.jvm.job.Settings;
import scifs.jvm.patch.Forward;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.runtime.object.Jdk;

/**
 * Handles the public methods that change static fields of the JDK. Every JVM repeats such a call,
 * or the job warns that it affects only one. {@code SettersTest} and {@code MutableStaticsTest}
 * look for further methods.
 */
public final class Setters {
  /** Is set while the current thread runs a setter for the whole job. */
  private static final ThreadLocal<Boolean> IS_REPEATING = new ThreadLocal<>();

  private static volatile boolean hasWarnedOfEventThread;

  private Setters() {}

  /**
   * The effects of these do not depend on the calling thread. The JDK itself calls only that of
   * JAAS, so the first JVM that needs the default configuration creates it for the job.
   */
  @Forward({
    "java/io/ObjectInputFilter$Config.setSerialFilter",
    "java/io/ObjectInputFilter$Config.setSerialFilterFactory",
    "java/net/Authenticator.setDefault",
    "java/net/CookieHandler.setDefault",
    "java/net/DatagramSocket.setDatagramSocketImplFactory",
    "java/net/HttpURLConnection.setFollowRedirects",
    "java/net/ProxySelector.setDefault",
    "java/net/ResponseCache.setDefault",
    "java/net/ServerSocket.setSocketFactory",
    "java/net/Socket.setSocketImplFactory",
    "java/net/URL.setURLStreamHandlerFactory",
    "java/net/URLConnection.setContentHandlerFactory",
    "java/net/URLConnection.setDefaultAllowUserInteraction",
    "java/net/URLConnection.setDefaultUseCaches(Ljava/lang/String;",
    "java/net/URLConnection.setFileNameMap",
    "java/rmi/server/RMISocketFactory.setFailureHandler",
    "java/rmi/server/RMISocketFactory.setSocketFactory",
    "javax/naming/spi/NamingManager.setInitialContextFactoryBuilder",
    "javax/naming/spi/NamingManager.setObjectFactoryBuilder",
    "javax/net/ssl/HttpsURLConnection.setDefaultHostnameVerifier",
    "javax/net/ssl/HttpsURLConnection.setDefaultSSLSocketFactory",
    "javax/net/ssl/SSLContext.setDefault",
    "javax/security/auth/login/Configuration.setConfiguration"
  })
  public static Route routeToAll() {
    return Gateway.isActive() && IS_REPEATING.get() == null ? Setters::callEverywhere : null;
  }

  /** If the setter refuses the change, it does so in the first JVM, and no other is asked. */
  private static Object callEverywhere(Class<?> declaring, String method, Object[] arguments) {
    Settings.change(() -> repeat(declaring, method, arguments));
    return null;
  }

  private static void repeat(Class<?> declaring, String method, Object[] arguments) {
    IS_REPEATING.set(true);
    try {
      Callee.of(declaring, method).invoke(arguments);
    } finally {
      IS_REPEATING.remove();
    }
  }

  /**
   * These cannot simply be repeated. Their state belongs to a thread group, their arguments to one
   * JVM, or the JDK also calls them while it initializes each JVM.
   */
  @OnEntry({
    "com/sun/jmx/mbeanserver/JmxMBeanServer.createMBean",
    "com/sun/jmx/mbeanserver/JmxMBeanServer.registerMBean",
    "java/beans/Beans.setDesignTime",
    "java/beans/Beans.setGuiAvailable",
    "java/beans/Introspector.setBeanInfoSearchPath",
    "java/beans/PropertyEditorManager.registerEditor",
    "java/beans/PropertyEditorManager.setEditorSearchPath",
    "java/lang/ref/Cleaner.create(Ljava/util/concurrent/ThreadFactory;",
    "java/net/URLConnection.setDefaultUseCaches(Z",
    "java/rmi/server/LogStream.log",
    "java/rmi/server/LogStream.setDefaultStream",
    "java/rmi/server/RemoteServer.setLog",
    "java/security/IdentityScope.setSystemScope",
    "java/security/Policy.setPolicy",
    "java/time/zone/ZoneRulesProvider.refresh",
    "java/time/zone/ZoneRulesProvider.registerProvider",
    "java/util/ResourceBundle.clearCache",
    "java/util/logging/Level.<init>",
    "javax/imageio/ImageIO.setCacheDirectory",
    "javax/imageio/ImageIO.setUseCache",
    "javax/imageio/spi/IIORegistry.getDefaultInstance",
    "javax/print/PrintServiceLookup.registerService",
    "javax/print/PrintServiceLookup.registerServiceProvider",
    "javax/print/attribute/standard/MediaSize.<init>",
    "javax/sql/rowset/spi/SyncFactory.registerProvider",
    "javax/sql/rowset/spi/SyncFactory.setJNDIContext",
    "javax/sql/rowset/spi/SyncFactory.setLogger",
    "javax/sql/rowset/spi/SyncFactory.unregisterProvider",
    "javax/tools/StandardLocation.locationFor"
  })
  public static void warnIfOfApplication() {
    if (!Gateway.isActive()) {
      return;
    }
    String setter = calledByApplication();
    if (setter != null) {
      Job.warnOnce(
          setter,
          setter
              + " affects only the threads of rank "
              + Job.rank()
              + "; keep the threads that depend on it there with --place");
    }
  }

  /** Programs rely on one event thread to exclude their handlers from each other. */
  @OnEntry({"java/awt/EventQueue.invokeAndWait", "java/awt/EventQueue.invokeLater"})
  public static void warnOfSecondEventThread() {
    if (Gateway.isRemote() && !hasWarnedOfEventThread) {
      hasWarnedOfEventThread = true;
      Job.warnOnce(
          "event threads",
          "java.awt.EventQueue has a separate event thread on rank "
              + Job.rank()
              + "; keep the threads that use it on rank 0 with --place");
    }
  }

  /** Returns the name of the method whose hook is running, or null if the JDK has called that. */
  static String calledByApplication() {
    return StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE)
        .walk(Setters::findSetter);
  }

  private static String findSetter(Stream<StackFrame> stack) {
    Iterator<StackFrame> frames =
        stack
            .dropWhile(frame -> frame.getClassName().startsWith(Setters.class.getPackageName()))
            .iterator();
    StackFrame setter = frames.next();
    boolean isOfJdk =
        frames.hasNext() && Jdk.contains(frames.next().getDeclaringClass().getModule());
    return isOfJdk ? null : setter.getClassName() + "." + setter.getMethodName();
  }
}

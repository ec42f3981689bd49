package scifs.jvm.job;

import scifs.jvm.patch.OnArguments;
import scifs.jvm.runtime.mirror.Promotion;

/**
 * Shares the application's objects when the JDK takes them for one of its own threads. Two threads
 * could otherwise reach a local object, and one might promote it while the other uses it.
 */
public final class Callbacks {
  private Callbacks() {}

  /** Unlike a callback, a pool is usually an instance of one of the JDK's classes. */
  @OnArguments({
    "jdk/internal/net/http/HttpClientBuilderImpl.executor",
    "sun/net/httpserver/ServerImpl.setExecutor"
  })
  public static void shareExecutor(Object executor) {
    Promotion.share(executor);
  }

  @OnArguments({
    "com/sun/jmx/mbeanserver/JmxMBeanServer.registerMBean",
    "java/awt/AWTEventMulticaster.addInternal",
    "java/awt/event/InvocationEvent.<init>",
    "java/rmi/server/UnicastRemoteObject.exportObject",
    "javax/management/NotificationBroadcasterSupport.addNotificationListener",
    "javax/swing/event/EventListenerList.add",
    "jdk/internal/net/http/HttpClientImpl.sendAsync",
    "jdk/internal/net/http/websocket/BuilderImpl.buildAsync",
    "sun/misc/Signal.handle",
    "sun/net/httpserver/HttpContextImpl.<init>",
    "sun/net/httpserver/HttpContextImpl.setHandler",
    "sun/nio/ch/AsynchronousFileChannelImpl.read",
    "sun/nio/ch/AsynchronousFileChannelImpl.write",
    "sun/nio/ch/AsynchronousServerSocketChannelImpl.accept",
    "sun/nio/ch/AsynchronousSocketChannelImpl.connect",
    "sun/nio/ch/AsynchronousSocketChannelImpl.read",
    "sun/nio/ch/AsynchronousSocketChannelImpl.write"
  })
  public static void share(Object argument) {
    ClassLoader loader = argument == null ? null : argument.getClass().getClassLoader();
    if (loader != null && loader != ClassLoader.getPlatformClassLoader()) {
      Promotion.share(argument);
    }
  }
}

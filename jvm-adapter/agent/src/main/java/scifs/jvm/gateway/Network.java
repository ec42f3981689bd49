package scifs.jvm.gateway;

import java.net.Inet6Address;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.util.Iterator;
import java.util.function.Consumer;
import scifs.jvm.job.Node;
import scifs.jvm.patch.FilterArgument;
import scifs.jvm.patch.Forward;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;

/** Gives the job the addresses of rank 0: sockets and selectors are created there. */
public final class Network {
  private static final String ASYNCHRONOUS = "sun/nio/ch/LinuxAsynchronousChannelProvider.";
  private static final String INTERFACE = "java/net/NetworkInterface.";
  private static final String SELECTORS = "sun/nio/ch/SelectorProviderImpl.";

  private Network() {}

  @Forward({
    "java/net/InetAddress.getAddressesFromNameService",
    "java/net/InetAddress.getHostFromNameService",
    "java/net/InetAddress.getLocalHost",
    "java/net/InetAddress.isReachable",
    "java/net/SocketImpl.createPlatformSocketImpl",
    ASYNCHRONOUS + "openAsynchronousChannelGroup",
    ASYNCHRONOUS + "openAsynchronousServerSocketChannel",
    ASYNCHRONOUS + "openAsynchronousSocketChannel",
    INTERFACE + "getByIndex",
    INTERFACE + "getByInetAddress",
    INTERFACE + "getByName",
    INTERFACE + "getHardwareAddress",
    INTERFACE + "getMTU",
    INTERFACE + "getNetworkInterfaces",
    INTERFACE + "isLoopback",
    INTERFACE + "isPointToPoint",
    INTERFACE + "isUp",
    INTERFACE + "networkInterfaces",
    INTERFACE + "supportsMulticast",
    SELECTORS + "openDatagramChannel",
    SELECTORS + "openPipe",
    SELECTORS + "openServerSocketChannel",
    SELECTORS + "openSocketChannel",
    SELECTORS + "openUninterruptibleDatagramChannel"
  })
  public static Route route() {
    return Gateway.first();
  }

  @Forward({
    "sun/nio/ch/EPollSelectorProvider.openSelector",
    "sun/nio/ch/PollSelectorProvider.openSelector"
  })
  public static Route routeSelector() {
    Affinity.enable();
    return Gateway.first();
  }

  /** Runs the action of a forwarded selection on the caller, whose locks it may need. */
  @FilterArgument({"sun/nio/ch/SelectorImpl.select(L", "sun/nio/ch/SelectorImpl.selectNow(L"})
  public static Consumer<Object> onCaller(Consumer<Object> action) {
    Node caller = Gateway.isActive() && action != null ? Lines.caller() : null;
    if (caller == null) {
      return action;
    }
    return key -> Lines.callStatic(caller, Network.class, "accept", action, key);
  }

  static void accept(Consumer<Object> action, Object key) {
    action.accept(key);
  }

  /** Native code reads the local fields of an address, which a mirror does not fill. */
  @FilterArgument({
    "sun/nio/ch/Net.bind",
    "sun/nio/ch/Net.connect",
    INTERFACE + "getByInetAddress",
    INTERFACE + "isBoundInetAddress"
  })
  public static InetAddress localCopy(InetAddress address) throws UnknownHostException {
    if (address == null || !Addresses.isShared(address)) {
      return address;
    }
    if (address instanceof Inet6Address scoped && scoped.getScopeId() != 0) {
      return Inet6Address.getByAddress(null, scoped.getAddress(), scoped.getScopeId());
    }
    return InetAddress.getByAddress(address.getAddress());
  }

  /**
   * A task of the JDK's HTTP server is bound to the server, even if a worker in another JVM runs
   * it. This returns to that worker for the application's handler.
   */
  @Forward("com/sun/net/httpserver/Filter$Chain.doFilter")
  public static Route routeHandler(Object chain) {
    Node worker = Gateway.isActive() ? Lines.caller() : null;
    if (worker == null) {
      return null;
    }
    Object filters = Heap.U.getReference(chain, Jdk.offset(chain.getClass(), "iter"));
    Object handler = Heap.U.getReference(chain, Jdk.offset(chain.getClass(), "handler"));
    if (((Iterator<?>) filters).hasNext() || Jdk.contains(handler.getClass().getModule())) {
      return null;
    }
    return Gateway.to(worker);
  }
}

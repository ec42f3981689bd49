package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.spawn;
import static programs.Suite.thrown;

import com.sun.net.httpserver.Filter;
import com.sun.net.httpserver.HttpHandler;
import com.sun.net.httpserver.HttpServer;
import java.io.OutputStream;
import java.net.DatagramPacket;
import java.net.DatagramSocket;
import java.net.HttpURLConnection;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.ByteBuffer;
import java.nio.channels.AsynchronousChannelGroup;
import java.nio.channels.AsynchronousServerSocketChannel;
import java.nio.channels.AsynchronousSocketChannel;
import java.nio.channels.CompletionHandler;
import java.nio.channels.Pipe;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.ServerSocketChannel;
import java.nio.channels.SocketChannel;
import java.util.List;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;

/** Sockets, selectors and the JDK's HTTP classes work from every JVM. */
public final class NetworkCases {
  private static final InetAddress LOOPBACK = InetAddress.getLoopbackAddress();

  public static void main(String[] args) throws Exception {
    Suite.run(NetworkCases.class, args);
  }

  public static void blockingSockets() throws Exception {
    try (ServerSocket server = compute(() -> new ServerSocket(0, 1, LOOPBACK));
        Socket client = new Socket("localhost", server.getLocalPort());
        Socket peer = compute(server::accept)) {
      Thread writer = spawn(() -> peer.getOutputStream().write(new byte[1_000_000]));
      print(client.getInputStream().readNBytes(1_000_000).length);
      writer.join();
      peer.setSoTimeout(50);
      print(compute(() -> thrown(() -> peer.getInputStream().read())));
      client.getOutputStream().write(5);
      client.shutdownOutput();
      print(compute(() -> peer.getInputStream().readAllBytes()));
      print(compute(() -> peer.getPort() == client.getLocalPort()));
    }
  }

  public static void closingEndsABlockedCall() throws Exception {
    ServerSocket server = new ServerSocket(0, 1, LOOPBACK);
    Thread acceptor = spawn(() -> print(thrown(server::accept)));
    Thread.sleep(200);
    server.close();
    acceptor.join();
  }

  public static void interruptClosesAChannel() throws Exception {
    Pipe pipe = Pipe.open();
    Thread reader =
        spawn(() ->
            print(thrown(() -> pipe.source().read(ByteBuffer.allocate(1))), Thread.interrupted()));
    Thread.sleep(200);
    reader.interrupt();
    reader.join();
    print(pipe.source().isOpen());
    pipe.sink().close();
  }

  public static void datagrams() throws Exception {
    try (DatagramSocket receiver = compute(() -> new DatagramSocket(0, LOOPBACK));
        DatagramSocket sender = new DatagramSocket()) {
      DatagramPacket packet = new DatagramPacket(new byte[10], 10);
      remotely(() -> {
        sender.send(new DatagramPacket(new byte[] {1, 2}, 2, receiver.getLocalSocketAddress()));
        receiver.receive(packet);
      });
      print(packet.getLength(), packet.getData());
    }
  }

  public static void selectorInAnotherJvm() throws Exception {
    remotely(() -> {
      try (Selector selector = Selector.open();
          ServerSocketChannel server = ServerSocketChannel.open()) {
        server.bind(new InetSocketAddress(LOOPBACK, 0)).configureBlocking(false);
        server.register(selector, SelectionKey.OP_ACCEPT, "listener");
        try (SocketChannel client = SocketChannel.open(server.getLocalAddress())) {
          print(selector.select(), selector.selectedKeys().iterator().next().attachment());
          selector.selectedKeys().clear();
          try (SocketChannel peer = server.accept()) {
            peer.configureBlocking(false).register(selector, SelectionKey.OP_READ, "peer");
            client.write(ByteBuffer.wrap(new byte[] {1, 2, 3}));
            selector.select(key -> print(key.attachment(), key.channel() == peer));
            print(peer.read(ByteBuffer.allocateDirect(10)), peer.read(ByteBuffer.allocate(1)));
          }
        }
      }
    });
  }

  public static void selectorThreadRunsBesideItsSelector() throws Exception {
    long home = Suite.pid();
    for (int i = 0; i < 4; i++) {
      try (Selector selector = Selector.open()) {
        Thread thread = Suite.thread(() -> print(selector.selectNow(), Suite.pid() == home));
        thread.start();
        thread.join();
      }
    }
  }

  public static void asynchronousSockets() throws Exception {
    remotely(() -> {
      try (AsynchronousServerSocketChannel server = AsynchronousServerSocketChannel.open();
          AsynchronousSocketChannel client = AsynchronousSocketChannel.open()) {
        server.bind(new InetSocketAddress(LOOPBACK, 0));
        Future<AsynchronousSocketChannel> accepted = server.accept();
        client.connect(server.getLocalAddress()).get();
        try (AsynchronousSocketChannel peer = accepted.get()) {
          ByteBuffer buffer = ByteBuffer.allocate(10);
          Future<Integer> read = peer.read(buffer);
          client.write(ByteBuffer.wrap(new byte[] {4, 5})).get();
          print(read.get(), buffer.get(1));
        }
      }
    });
  }

  /** The thread that runs a forwarded call submits the handler, and takes the pool's locks. */
  public static void completionHandlersOnSharedPool() throws Exception {
    ExecutorService pool = Executors.newFixedThreadPool(2);
    AsynchronousChannelGroup group = AsynchronousChannelGroup.withThreadPool(pool);
    BlockingQueue<Object> results = new LinkedBlockingQueue<>();
    CompletionHandler<Integer, Void> handler =
        new CompletionHandler<>() {
          @Override
          public void completed(Integer count, Void attachment) {
            results.add(count);
          }

          @Override
          public void failed(Throwable failure, Void attachment) {
            results.add(failure);
          }
        };
    try (ServerSocket server = new ServerSocket(0, 1, LOOPBACK);
        AsynchronousSocketChannel client = AsynchronousSocketChannel.open(group)) {
      client.connect(server.getLocalSocketAddress()).get();
      remotely(() -> {
        for (int count = 1; count <= 5; count++) {
          client.write(ByteBuffer.allocate(count), null, handler);
          print(results.take());
        }
      });
    }
    group.shutdownNow();
    print(group.awaitTermination(1, TimeUnit.MINUTES));
  }

  public static void httpServerAndClient() throws Exception {
    HttpServer server = HttpServer.create(new InetSocketAddress(LOOPBACK, 0), 0);
    ExecutorService pool = Executors.newFixedThreadPool(4);
    server.setExecutor(pool);
    server.createContext(
        "/",
        exchange -> {
          Suite.reportPid("handlers");
          byte[] body = exchange.getRequestBody().readAllBytes();
          exchange.sendResponseHeaders(200, body.length);
          try (OutputStream out = exchange.getResponseBody()) {
            out.write(body);
          }
        });
    server.start();
    URI uri = URI.create("http://localhost:" + server.getAddress().getPort());
    Set<String> bodies = ConcurrentHashMap.newKeySet();
    for (HttpClient client :
        List.of(HttpClient.newHttpClient(), compute(HttpClient::newHttpClient))) {
      parallel(
          4,
          worker -> {
            for (int i = 0; i < 4; i++) {
              HttpRequest request =
                  HttpRequest.newBuilder(uri)
                      .POST(HttpRequest.BodyPublishers.ofString(worker + " " + i))
                      .build();
              HttpResponse.BodyHandler<String> handler = HttpResponse.BodyHandlers.ofString();
              bodies.add(
                  (i % 2 == 0
                          ? client.send(request, handler)
                          : client.sendAsync(request, handler).get())
                      .body());
            }
          });
      print(bodies.size());
      bodies.clear();
    }
    server.stop(0);
    pool.shutdown();
  }

  /** The forwarded call takes the lock of a pool that is shared. */
  public static void groupShutsItsPoolDown() throws Exception {
    ExecutorService pool = Executors.newFixedThreadPool(2);
    AsynchronousChannelGroup group = compute(() -> AsynchronousChannelGroup.withThreadPool(pool));
    remotely(group::shutdownNow);
    print(group.awaitTermination(1, TimeUnit.MINUTES), pool.isShutdown());
  }

  public static void selectionActionRunsOnTheCaller() throws Exception {
    Pipe pipe = Pipe.open();
    pipe.sink().write(ByteBuffer.allocate(1));
    ReentrantLock lock = new ReentrantLock();
    try (Selector selector = Selector.open()) {
      pipe.source().configureBlocking(false).register(selector, SelectionKey.OP_READ);
      remotely(() -> {
        lock.lock();
        selector.select(key -> print(lock.isHeldByCurrentThread()));
      });
    }
  }

  public static void httpClientUsesTheProgramsExecutor() throws Exception {
    HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    server.start();
    ExecutorService pool = Executors.newFixedThreadPool(2);
    HttpClient client = HttpClient.newBuilder().executor(pool).build();
    URI uri = URI.create("http://127.0.0.1:" + server.getAddress().getPort());
    HttpRequest request = HttpRequest.newBuilder(uri).build();
    Suite.parallel(
        4,
        worker -> print(client.send(request, HttpResponse.BodyHandlers.ofString()).statusCode()));
    print(client.executor().orElseThrow() == pool);
    server.stop(0);
    pool.shutdown();
  }

  /** The filter runs beside the server, and the handler on the worker. */
  public static void httpFilterHasTheThreadLocalsOfItsWorker() throws Exception {
    ThreadLocal<String> trail = ThreadLocal.withInitial(() -> "initial");
    HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    server.setExecutor(task ->
        Suite.spawn(() -> {
          trail.set("worker");
          task.run();
        }));
    HttpHandler handler =
        exchange -> {
          print(trail.get());
          exchange.sendResponseHeaders(204, -1);
          exchange.close();
        };
    Filter filter =
        Filter.beforeHandler(
            "trail",
            exchange -> {
              String before = trail.get();
              trail.remove();
              trail.set(before + " " + trail.get() + " filter");
            });
    server.createContext("/", handler).getFilters().add(filter);
    server.start();
    URI uri = URI.create("http://127.0.0.1:" + server.getAddress().getPort());
    print(((HttpURLConnection) uri.toURL().openConnection()).getResponseCode());
    server.stop(0);
  }
}

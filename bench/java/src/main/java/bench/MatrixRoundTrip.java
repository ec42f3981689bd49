package bench;

import java.io.IOException;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.rmi.Remote;
import java.rmi.RemoteException;
import java.rmi.server.UnicastRemoteObject;

/**
 * Kaffemik's experiment: a client hands a matrix to a server, which increments a part of it and
 * hands it back.
 */
public final class MatrixRoundTrip {
  private static final int N = 320;

  /** The server, as the client sees it. */
  public interface Service extends Remote {
    int[][] modify(int[][] matrix, int percent) throws RemoteException;

    long pid() throws RemoteException;
  }

  static class Server implements Service {
    @Override
    public int[][] modify(int[][] matrix, int percent) {
      for (int i = 0; i < N * percent / 100; i++) {
        for (int j = 0; j < N; j++) {
          matrix[i][j]++;
        }
      }
      return matrix;
    }

    @Override
    public long pid() {
      return ProcessHandle.current().pid();
    }
  }

  /** Passes the matrix to a server thread by reference. */
  static class Buffer implements Service {
    private int[][] request;
    private int percent;
    private long serverPid;

    @Override
    public synchronized int[][] modify(int[][] matrix, int percent) {
      this.percent = percent;
      request = matrix;
      notifyAll();
      while (request != null) {
        await();
      }
      return matrix;
    }

    @Override
    public synchronized long pid() {
      while (serverPid == 0) {
        await();
      }
      return serverPid;
    }

    synchronized void serve() {
      Server server = new Server();
      serverPid = server.pid();
      while (true) {
        notifyAll();
        while (request == null) {
          await();
        }
        server.modify(request, percent);
        request = null;
      }
    }

    private void await() {
      try {
        wait();
      } catch (InterruptedException e) {
        throw new IllegalStateException(e);
      }
    }
  }

  static class Client {
    int[][] matrix = new int[N][N];
    long expectedSum;

    void call(Service service, int percent, boolean read) throws RemoteException {
      matrix = service.modify(matrix, percent);
      expectedSum += N * percent / 100 * N;
      if (read) {
        verify();
      }
    }

    void verify() {
      long sum = 0;
      for (int[] row : matrix) {
        for (int value : row) {
          sum += value;
        }
      }
      if (sum != expectedSum) {
        throw new IllegalStateException("the sum is " + sum + ", not " + expectedSum);
      }
    }
  }

  public static void main(String[] args) throws Exception {
    switch (args[0]) {
      case "shared" -> measure(startServerThread());
      case "rmi" -> measureRmi();
      default -> serveRmi();
    }
  }

  private static void measure(Service service) throws Exception {
    int processes = service.pid() == ProcessHandle.current().pid() ? 1 : 2;
    Client client = new Client();
    Timing.steadyState(1500, () -> client.call(service, 50, true));
    for (boolean read : new boolean[] {false, true}) {
      for (int step = 0; step <= 4; step++) {
        int percent = 25 * step;
        double nanos = Timing.steadyState(400, () -> client.call(service, percent, read));
        client.verify();
        new Result(percent + " % modified" + (read ? ", then read" : ""), nanos, 0, processes)
            .print();
      }
    }
    double first = Timing.steadyState(400, () -> new Client().call(service, 100, true));
    new Result("a new matrix", first, 0, processes).print();
    int[][] empty = {};
    double overhead = Timing.steadyState(400, () -> service.modify(empty, 0));
    new Result("an empty matrix", overhead, 0, processes).print();
  }

  /** Starts a second server if placement put the first one in this process. */
  private static Service startServerThread() {
    for (int attempt = 0; ; attempt++) {
      Buffer buffer = new Buffer();
      Thread thread = new Thread(buffer::serve);
      thread.setDaemon(true);
      thread.start();
      if (attempt == 1 || buffer.pid() != ProcessHandle.current().pid()) {
        return buffer;
      }
    }
  }

  private static void measureRmi() throws Exception {
    Process server = Main.java(MatrixRoundTrip.class, "rmi-server").start();
    try {
      measure((Service) new ObjectInputStream(server.getInputStream()).readObject());
    } finally {
      server.destroyForcibly();
    }
  }

  /** Writes the stub to standard output and serves until the client closes standard input. */
  private static void serveRmi() throws IOException {
    InetAddress loopback = InetAddress.getLoopbackAddress();
    System.setProperty("java.rmi.server.hostname", loopback.getHostAddress());
    Server server = new Server();
    ObjectOutputStream out = new ObjectOutputStream(System.out);
    out.writeObject(
        UnicastRemoteObject.exportObject(
            server, 0, null, port -> new ServerSocket(port, 0, loopback)));
    out.flush();
    System.in.read();
    UnicastRemoteObject.unexportObject(server, true);
  }
}

package scifs.jvm.gateway;

import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import scifs.jvm.patch.FilterArgument;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.mirror.Promotion;

/**
 * Keeps the futures that the JDK's own threads complete in their JVM, because most are bound to it.
 * The program gets a future that any JVM can use.
 */
public final class Futures {
  private static final class Relay<T> extends CompletableFuture<T> {
    private final Local<CompletableFuture<T>> source;

    Relay(CompletableFuture<T> source) {
      this.source = new Local<>(source);
    }

    @Override
    public boolean cancel(boolean mayInterrupt) {
      source.use(future -> future.cancel(mayInterrupt));
      return super.cancel(mayInterrupt);
    }

    void finish(T value, Throwable failure) {
      if (failure == null) {
        complete(value);
      } else {
        completeExceptionally(failure);
      }
    }
  }

  /** Gives an application's executor tasks that return to their JVM, with nothing else shared. */
  private static final class HomingExecutor implements Executor {
    final Executor executor;

    HomingExecutor(Executor executor) {
      this.executor = executor;
    }

    @Override
    public void execute(Runnable task) {
      Local<Runnable> local = new Local<>(task);
      executor.execute(() -> local.use(Runnable::run));
    }
  }

  private Futures() {}

  /** The tasks of an HTTP client refer to futures that its other threads are using. */
  @FilterArgument("jdk/internal/net/http/HttpClientBuilderImpl.executor")
  public static Executor keepTasksHome(Executor executor) {
    // The method's covariant bridge has passed the executor through here already.
    if (!Gateway.isActive() || executor == null || executor instanceof HomingExecutor) {
      return executor;
    }
    return new HomingExecutor(executor);
  }

  @OnReturn("jdk/internal/net/http/HttpClientImpl.executor")
  public static Optional<Executor> revealExecutor(Optional<Executor> used) {
    return used.orElse(null) instanceof HomingExecutor homing ? Optional.of(homing.executor) : used;
  }

  @OnReturn({
    "java/lang/ProcessHandleImpl.onExit",
    "java/lang/ProcessImpl.onExit",
    "jdk/internal/net/http/HttpClientFacade.sendAsync",
    "jdk/internal/net/http/websocket/BuilderImpl.buildAsync"
  })
  public static <T> CompletableFuture<T> relay(CompletableFuture<T> source) {
    if (!Gateway.isActive()) {
      return source;
    }
    Relay<T> relay = new Relay<>(source);
    Promotion.share(relay);
    source.whenComplete(relay::finish);
    return relay;
  }
}

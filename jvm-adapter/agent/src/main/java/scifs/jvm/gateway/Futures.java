package scifs.jvm.gateway;

import java.util.concurrent.CompletableFuture;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.mirror.Promotion;

/**
 * Protects the futures that the JDK's own threads complete. Promoting one while such a thread uses
 * it could lose the completion, so the program gets a future that is shared from the start.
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

  private Futures() {}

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

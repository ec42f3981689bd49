package scifs.jvm.job;

import scifs.jvm.patch.OnArguments;
import scifs.jvm.runtime.mirror.Promotion;

/**
 * Shares the application's pools when the JDK takes them. Their workers are then spread, although
 * the JDK's own threads start them.
 */
public final class Callbacks {
  private Callbacks() {}

  @OnArguments({
    "jdk/internal/net/http/HttpClientBuilderImpl.executor",
    "sun/net/httpserver/ServerImpl.setExecutor"
  })
  public static void shareExecutor(Object executor) {
    Promotion.share(executor);
  }
}

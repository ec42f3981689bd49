package scifs.jvm.job;

import java.net.Authenticator;
import java.net.CookieHandler;
import java.net.ProxySelector;
import java.net.URL;
import java.net.URLStreamHandlerFactory;
import javax.net.ssl.HostnameVerifier;
import javax.net.ssl.HttpsURLConnection;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSocketFactory;
import scifs.jvm.patch.Redirect;

/** Gives all JVMs the same defaults for URLs and TLS. */
public final class NetworkSettings {
  private NetworkSettings() {}

  @Redirect(value = "java/net/Authenticator.setDefault", applicationOnly = true)
  public static void setAuthenticator(Authenticator authenticator) {
    Settings.change(() -> Authenticator.setDefault(authenticator));
  }

  @Redirect(value = "java/net/CookieHandler.setDefault", applicationOnly = true)
  public static void setCookieHandler(CookieHandler handler) {
    Settings.change(() -> CookieHandler.setDefault(handler));
  }

  @Redirect(value = "java/net/ProxySelector.setDefault", applicationOnly = true)
  public static void setProxySelector(ProxySelector selector) {
    Settings.change(() -> ProxySelector.setDefault(selector));
  }

  @Redirect(value = "java/net/URL.setURLStreamHandlerFactory", applicationOnly = true)
  public static void setHandlerFactory(URLStreamHandlerFactory factory) {
    Settings.change(() -> URL.setURLStreamHandlerFactory(factory));
  }

  @Redirect(value = "javax/net/ssl/SSLContext.setDefault", applicationOnly = true)
  public static void setContext(SSLContext context) {
    Settings.change(() -> SSLContext.setDefault(context));
  }

  @Redirect(
      value = "javax/net/ssl/HttpsURLConnection.setDefaultSSLSocketFactory",
      applicationOnly = true)
  public static void setSocketFactory(SSLSocketFactory factory) {
    Settings.change(() -> HttpsURLConnection.setDefaultSSLSocketFactory(factory));
  }

  @Redirect(
      value = "javax/net/ssl/HttpsURLConnection.setDefaultHostnameVerifier",
      applicationOnly = true)
  public static void setHostnameVerifier(HostnameVerifier verifier) {
    Settings.change(() -> HttpsURLConnection.setDefaultHostnameVerifier(verifier));
  }
}

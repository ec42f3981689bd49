package scifs.jvm.job;

import java.io.BufferedWriter;
import java.io.File;
import java.io.OutputStreamWriter;
import java.io.PrintStream;
import java.lang.reflect.Field;
import java.nio.charset.Charset;
import java.nio.file.FileSystem;
import java.nio.file.FileSystems;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.TimeZone;
import jdk.internal.misc.Unsafe;
import jdk.internal.util.StaticProperty;
import scifs.jvm.patch.Intercept;
import scifs.jvm.runtime.object.Jdk;

/**
 * What the JVM of rank 0 has learned from its command line, its user and its machine. The other
 * JVMs adopt it when they join, so that it does not matter how they were started.
 */
public final class Environment {
  private final Map<Object, Object> properties = new HashMap<>(System.getProperties());
  private final Map<String, String> variables = new HashMap<>(System.getenv());
  private final String locale = Locale.getDefault().toLanguageTag();
  private final String displayLocale = Locale.getDefault(Locale.Category.DISPLAY).toLanguageTag();
  private final String formatLocale = Locale.getDefault(Locale.Category.FORMAT).toLanguageTag();
  private final String charset = Charset.defaultCharset().name();
  private final String outputCharset = charsetOf(System.out).name();
  private final String errorCharset = charsetOf(System.err).name();

  Environment() {}

  /** Makes this the environment of the calling JVM, before that runs any of the program. */
  void adopt() {
    SystemProperties.adopt(properties);
    // The JDK has read these properties already.
    setStaticProperty("USER_DIR", "user.dir");
    setStaticProperty("USER_HOME", "user.home");
    setStaticProperty("USER_NAME", "user.name");
    setStaticProperty("JAVA_IO_TMPDIR", "java.io.tmpdir");
    setWorkingDirectory(StaticProperty.userDir());
    adoptVariables();
    Locale.setDefault(Locale.forLanguageTag(locale));
    Locale.setDefault(Locale.Category.DISPLAY, Locale.forLanguageTag(displayLocale));
    Locale.setDefault(Locale.Category.FORMAT, Locale.forLanguageTag(formatLocale));
    Jdk.set(Charset.class, Charset.class, "defaultCharset", Charset.forName(charset));
    setCharset(System.out, Charset.forName(outputCharset));
    setCharset(System.err, Charset.forName(errorCharset));
  }

  private static void setStaticProperty(String field, String property) {
    Jdk.set(StaticProperty.class, StaticProperty.class, field, System.getProperty(property));
  }

  /** Sets the directory against which the JDK makes paths absolute. It need not exist here. */
  private static void setWorkingDirectory(String directory) {
    for (Field field : File.class.getDeclaredFields()) {
      // The spelling depends on the version.
      if (field.getName().equalsIgnoreCase("fs")) {
        Object files = Jdk.get(File.class, File.class, field.getName());
        Jdk.set(files, files.getClass(), "userDir", directory);
      }
    }
    FileSystem paths = FileSystems.getDefault();
    Object path = paths.getPath(directory);
    Class<?> unix = paths.getClass().getSuperclass();
    Jdk.set(paths, unix, "defaultDirectory", Jdk.get(path, path.getClass(), "path"));
    Unsafe.getUnsafe()
        .putBoolean(paths, Jdk.offset(unix, "needToResolveAgainstDefaultDirectory"), true);
  }

  @SuppressWarnings("unchecked")
  private void adoptVariables() {
    Map<String, String> unmodifiable = System.getenv();
    Map<String, String> own =
        (Map<String, String>) Jdk.get(unmodifiable, unmodifiable.getClass(), "m");
    own.clear();
    own.putAll(variables);
  }

  private static Charset charsetOf(PrintStream stream) {
    OutputStreamWriter encoder = (OutputStreamWriter) Jdk.get(stream, PrintStream.class, "charOut");
    return Charset.forName(encoder.getEncoding());
  }

  private static void setCharset(PrintStream stream, Charset charset) {
    OutputStreamWriter encoder = new OutputStreamWriter(stream, charset);
    Jdk.set(stream, PrintStream.class, "charOut", encoder);
    Jdk.set(stream, PrintStream.class, "textOut", new BufferedWriter(encoder));
    if (Runtime.version().feature() >= 18) {
      Jdk.set(stream, PrintStream.class, "charset", charset);
    }
  }

  public static boolean isAdopted() {
    return Job.rank() > 0;
  }

  /** The JDK determines the time zone on first use, until which the program may still choose it. */
  @Intercept(value = "java/util/TimeZone.setDefaultZone", when = "isAdopted")
  public static TimeZone adoptTimeZone() {
    TimeZone zone = Job.first().call(TimeZone::getDefault);
    TimeZone.setDefault(zone);
    return zone;
  }
}

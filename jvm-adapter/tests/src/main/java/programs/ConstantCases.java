package programs;

import static programs.Suite.compute;
import static programs.Suite.print;

import java.awt.Image;
import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.StringReader;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.nio.charset.CoderResult;
import java.sql.Timestamp;
import java.time.DayOfWeek;
import java.time.LocalDate;
import java.time.format.DateTimeFormatter;
import java.time.temporal.TemporalField;
import java.time.temporal.WeekFields;
import java.util.Calendar;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.TimeZone;
import javax.net.ServerSocketFactory;
import javax.net.SocketFactory;
import javax.swing.KeyStroke;
import javax.xml.XMLConstants;
import javax.xml.transform.Source;
import javax.xml.transform.stream.StreamSource;
import javax.xml.validation.Schema;
import javax.xml.validation.SchemaFactory;

/** The JDK compares the objects that its initializers have created by their identity. */
public final class ConstantCases {
  private static final String NAMESPACES =
      " xmlns:xs='%s' xmlns:xsi='%s'"
          .formatted(
              XMLConstants.W3C_XML_SCHEMA_NS_URI, XMLConstants.W3C_XML_SCHEMA_INSTANCE_NS_URI);

  public static void main(String[] args) throws Exception {
    Suite.run(ConstantCases.class, args);
  }

  private static Source document(String format, String argument) {
    return new StreamSource(new StringReader(format.formatted(NAMESPACES, argument)));
  }

  private static boolean isValidAs(Schema schema, String type) {
    Source source = document("<amount%s xsi:type='xs:%s'>12</amount>", type);
    return Suite.failure(() -> schema.newValidator().validate(source)) == null;
  }

  /** The types are in the entries of a hash table, whose fields are not final. */
  public static void schemaKnowsWhichBuiltInTypesAreDerived() throws Exception {
    String format = "<xs:schema%s><xs:element name='amount' type='xs:%s'/></xs:schema>";
    Schema schema = SchemaFactory.newDefaultInstance().newSchema(document(format, "integer"));
    for (String type : List.of("integer", "short", "unsignedByte", "float")) {
      print(type, compute(() -> isValidAs(schema, type)));
    }
  }

  /** The eras are the elements of an array. */
  public static void calendarKeepsItsEra() {
    Calendar calendar =
        new Calendar.Builder()
            .setCalendarType("japanese")
            .setTimeZone(TimeZone.getTimeZone("UTC"))
            .setInstant(0)
            .build();
    for (int i = 0; i < 3; i++) {
      Suite.remotely(() -> calendar.add(Calendar.YEAR, 17));
      print(calendar.get(Calendar.ERA), calendar.get(Calendar.YEAR), calendar.toInstant());
    }
  }

  public static void fieldOfAConstantIsFoundInASet() {
    Set<TemporalField> fields = new HashSet<>(List.of(WeekFields.ISO.dayOfWeek()));
    print(compute(() -> fields.contains(WeekFields.ISO.dayOfWeek())));
    print(compute(() -> fields.add(WeekFields.SUNDAY_START.weekOfMonth())));
    print(fields.contains(WeekFields.SUNDAY_START.weekOfMonth()), fields.size());
  }

  /** No initializer creates this definition of a week. */
  public static void fieldThatIsCreatedOnDemandIsFoundInASet() {
    Set<TemporalField> fields = new HashSet<>();
    fields.add(WeekFields.of(DayOfWeek.FRIDAY, 2).weekOfYear());
    print(compute(() -> fields.contains(WeekFields.of(DayOfWeek.FRIDAY, 2).weekOfYear())));
  }

  public static void instancesThatAreDocumentedAsUnique() {
    print(
        compute(() -> WeekFields.of(DayOfWeek.TUESDAY, 3)) == WeekFields.of(DayOfWeek.TUESDAY, 3));
    print(compute(() -> CoderResult.malformedForLength(9)) == CoderResult.malformedForLength(9));
    print(compute(() -> CoderResult.unmappableForLength(9)) == CoderResult.unmappableForLength(9));
    print(compute(() -> KeyStroke.getKeyStroke("ctrl A")) == KeyStroke.getKeyStroke("ctrl A"));
    print(compute(() -> KeyStroke.getKeyStroke(' ')) == KeyStroke.getKeyStroke(' '));
  }

  /** The other thread can enter only while this one waits, and then has to wake it. */
  public static void objectsThatEachJvmHasForItselfHaveOneMonitor() throws Exception {
    List<Object> locks =
        List.of(
            5,
            Object.class.getMethod("toString"),
            MethodType.methodType(int.class),
            MethodHandles.constant(int.class, 1),
            new FileOutputStream(FileDescriptor.out),
            Image.UndefinedProperty);
    for (Object lock : locks) {
      boolean[] hasEntered = {false};
      synchronized (lock) {
        Suite.spawn(() -> {
          synchronized (lock) {
            hasEntered[0] = true;
            lock.notifyAll();
          }
        });
        print(hasEntered[0]);
        while (!hasEntered[0]) {
          lock.wait();
        }
      }
    }
  }

  public static void packagesAreUnique() {
    for (Class<?> type : List.of(String.class, Source.class, Timestamp.class, Suite.class)) {
      print(compute(type::getPackage) == type.getPackage());
      print(compute(() -> hashOfPackage(type)) == hashOfPackage(type));
    }
  }

  private static int hashOfPackage(Class<?> type) {
    return System.identityHashCode(type.getPackage());
  }

  public static void defaultSocketFactoriesAreUnique() {
    print(compute(SocketFactory::getDefault) == SocketFactory.getDefault());
    print(compute(ServerSocketFactory::getDefault) == ServerSocketFactory.getDefault());
  }

  public static void smallNumbersAreCached() {
    print(compute(() -> BigDecimal.valueOf(7)) == BigDecimal.valueOf(7));
    print(compute(() -> BigInteger.valueOf(-3)) == BigInteger.valueOf(-3));
  }

  public static void formatterThatIsBuiltFromAConstant() {
    DateTimeFormatter localized = DateTimeFormatter.ISO_WEEK_DATE.withLocale(Locale.CANADA_FRENCH);
    print(compute(() -> localized.format(LocalDate.of(2021, 1, 3))));
  }
}

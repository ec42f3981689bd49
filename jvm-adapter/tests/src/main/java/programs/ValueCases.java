package programs;

import static java.nio.charset.StandardCharsets.UTF_8;
import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;

import java.io.File;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.math.MathContext;
import java.math.RoundingMode;
import java.net.URI;
import java.nio.file.Path;
import java.text.DecimalFormat;
import java.text.DecimalFormatSymbols;
import java.time.Duration;
import java.time.LocalDate;
import java.time.Period;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.time.ZonedDateTime;
import java.time.format.DateTimeFormatter;
import java.util.Arrays;
import java.util.Calendar;
import java.util.Date;
import java.util.GregorianCalendar;
import java.util.IntSummaryStatistics;
import java.util.Locale;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.Random;
import java.util.SplittableRandom;
import java.util.StringJoiner;
import java.util.StringTokenizer;
import java.util.TimeZone;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.IntStream;

/** Shared instances of the class library's value classes. */
public final class ValueCases {
  public static void main(String[] args) throws Exception {
    Suite.run(ValueCases.class, args);
  }

  public static void stringBuilder() {
    StringBuilder builder = new StringBuilder("start");
    remotely(() -> builder.append(1).append(2.5).append(new char[] {'x'}).append("y".repeat(30)));
    builder.insert(0, -7L).setLength(14);
    print(
        compute(builder::reverse) == builder,
        builder,
        "" + builder,
        "x".contentEquals(builder),
        new String(builder));
    remotely(() -> builder.append('\u20ac'));
    print(builder.chars().sum(), builder.indexOf("trats"));
  }

  public static void stringBuffer() {
    StringBuffer buffer = new StringBuffer();
    parallel(4, id -> IntStream.range(0, 25).forEach(i -> buffer.append(id)));
    print(buffer.length(), buffer.toString().chars().sum());
  }

  public static void joinerAndTokenizer() {
    StringJoiner joiner = new StringJoiner(",", "<", ">");
    StringTokenizer tokens = new StringTokenizer("a b c");
    remotely(() -> joiner.add(tokens.nextToken()));
    joiner.add(tokens.nextToken());
    print(compute(joiner::toString), tokens.countTokens());
  }

  public static void randomContinuesItsSequence() {
    Random random = new Random(42);
    SplittableRandom splittable = new SplittableRandom(42);
    print(
        random.nextInt(),
        compute(random::nextLong),
        random.nextGaussian(),
        compute(random::nextGaussian));
    print(splittable.nextInt(), compute(splittable::nextInt), compute(splittable::split).nextInt());
  }

  public static void randomUnderContention() {
    Random random = new Random(7);
    long[] sums = new long[4];
    parallel(4, id -> IntStream.range(0, 50).forEach(i -> sums[id] += random.nextInt()));
    print(Arrays.stream(sums).sum());
  }

  public static void bigInteger() {
    BigInteger[] parts = new BigInteger[4];
    parallel(4, id -> parts[id] = BigInteger.valueOf(id + 2).pow(90));
    BigInteger product = Arrays.stream(parts).reduce(BigInteger.ONE, BigInteger::multiply);
    print(
        product,
        compute(() -> product.mod(BigInteger.valueOf(1_000_003))),
        compute(product::bitLength),
        compute(() -> BigInteger.ZERO).signum());
  }

  public static void bigDecimal() {
    MathContext context = new MathContext(30, RoundingMode.HALF_EVEN);
    BigDecimal third = compute(() -> BigDecimal.ONE.divide(new BigDecimal(3), context));
    print(third, compute(() -> third.setScale(2, RoundingMode.UP)), third.multiply(third, context));
  }

  public static void libraryConstantsAreIdentical() {
    print(
        compute(() -> BigInteger.ONE) == BigInteger.ONE,
        compute(Optional::empty) == Optional.empty(),
        compute(() -> Locale.US) == Locale.US,
        compute(() -> UTF_8) == UTF_8,
        compute(() -> ZoneOffset.UTC) == ZoneOffset.UTC);
  }

  public static void time() {
    LocalDate date = compute(() -> LocalDate.of(2024, 2, 29));
    Duration duration = Duration.ofMinutes(90);
    ZonedDateTime zoned =
        compute(() -> date.atStartOfDay(ZoneId.of("Europe/Dublin")).plus(duration));
    print(
        date.plusYears(1),
        zoned.plusMonths(3),
        compute(zoned::toInstant),
        compute(() -> Period.ofDays(3)));
  }

  public static void formatters() {
    DateTimeFormatter formatter = DateTimeFormatter.ofPattern("yyyy/MM/dd", Locale.ROOT);
    DecimalFormat decimal =
        new DecimalFormat("#,##0.00", DecimalFormatSymbols.getInstance(Locale.ROOT));
    print(
        compute(() -> formatter.format(LocalDate.of(2001, 5, 15))),
        compute(() -> decimal.format(12345.678)));
  }

  public static void dateAndCalendar() {
    Date date = new Date(0);
    Calendar calendar = new GregorianCalendar(TimeZone.getTimeZone("UTC"), Locale.ROOT);
    remotely(() -> date.setTime(86_400_000L * 365));
    calendar.setTime(date);
    remotely(() -> calendar.add(Calendar.MONTH, 14));
    print(date.getTime(), calendar.get(Calendar.YEAR), calendar.get(Calendar.MONTH));
  }

  public static void regex() {
    Pattern pattern = compute(() -> Pattern.compile("([a-z]+)=(\\d+)", Pattern.CASE_INSENSITIVE));
    Matcher matcher = pattern.matcher("a=1, Bc=23");
    print(
        matcher.find(), compute(() -> matcher.group(2)), compute(matcher::find), matcher.group(1));
  }

  public static void optionals() {
    int[] array = {1};
    Optional<int[]> optional = compute(() -> Optional.of(array));
    print(
        optional.get() == array,
        compute(() -> OptionalInt.of(3)),
        compute(Optional::empty).isEmpty());
  }

  public static void identifiers() {
    print(
        compute(() -> new UUID(1, 2)),
        compute(() -> URI.create("http://host/a/b")).resolve("c"),
        compute(() -> Locale.CANADA_FRENCH).toLanguageTag());
  }

  public static void paths() {
    print(compute(() -> new File("/a/b")).getParent(), compute(() -> Path.of("/a/b")).resolve("c"));
  }

  public static void statistics() {
    IntSummaryStatistics statistics = new IntSummaryStatistics();
    remotely(() -> statistics.accept(4));
    statistics.accept(8);
    print(compute(statistics::getAverage), statistics.getMin());
  }
}

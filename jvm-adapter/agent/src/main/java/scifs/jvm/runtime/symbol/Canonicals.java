package scifs.jvm.runtime.symbol;

import java.time.DayOfWeek;
import java.time.temporal.WeekFields;
import java.util.List;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;

/**
 * Names the objects that the JDK creates on demand, once for each key, and that lack an {@code
 * equals} method. No initializer leaves them behind, so another JVM repeats the call instead.
 */
public final class Canonicals {
  private static final List<String> FIELDS_OF_WEEK =
      List.of("dayOfWeek", "weekOfMonth", "weekOfYear", "weekOfWeekBasedYear", "weekBasedYear");

  private Canonicals() {}

  @OnReturn("java/util/Currency.<init>")
  public static void registerCurrency(Object currency, String code) {
    Constants.register(currency, "currency " + code);
  }

  @OnReturn("java/time/temporal/WeekFields.of(Ljava/time/DayOfWeek;")
  public static WeekFields registerWeek(WeekFields week, DayOfWeek firstDay, int minimalDays) {
    // This field is the last to be registered.
    if (Identities.findIfListed(week.weekBasedYear()) == null) {
      for (String field : FIELDS_OF_WEEK) {
        String symbol = "week " + firstDay + " " + minimalDays + " " + field;
        Constants.register(Jdk.get(week, WeekFields.class, field), symbol);
      }
    }
    return week;
  }

  static Object resolveFieldOfWeek(String details) {
    String[] words = details.split(" ");
    WeekFields week = WeekFields.of(DayOfWeek.valueOf(words[0]), Integer.parseInt(words[1]));
    return Jdk.get(week, WeekFields.class, words[2]);
  }
}

package scifs.jvm.job;

import java.util.regex.Pattern;

/** One option {@code --place PATTERN=RANK|spread}, which the launcher has validated. */
final class PlacementRule {
  private final String option;
  private final Pattern pattern;

  /** Is -1 to spread the threads. */
  final int rank;

  private volatile boolean hasMatched;

  private PlacementRule(String option) {
    this.option = option;
    int split = option.lastIndexOf('=');
    String quoted = Pattern.quote(option.substring(0, split));
    pattern = Pattern.compile(quoted.replace("*", "\\E.*\\Q"), Pattern.DOTALL);
    String target = option.substring(split + 1);
    rank = target.equals("spread") ? -1 : Integer.parseInt(target);
  }

  /** Parses an option on each line. */
  static PlacementRule[] parse(String lines) {
    String[] options = lines.isEmpty() ? new String[0] : lines.split("\n");
    PlacementRule[] rules = new PlacementRule[options.length];
    for (int i = 0; i < rules.length; i++) {
      rules[i] = new PlacementRule(options[i]);
    }
    return rules;
  }

  /** Returns the first rule for a thread's name, or null. */
  static PlacementRule find(String name) {
    for (PlacementRule rule : Job.current().rules) {
      if (rule.pattern.matcher(name).matches()) {
        rule.hasMatched = true;
        return rule;
      }
    }
    return null;
  }

  static void warnAboutUnused() {
    for (PlacementRule rule : Job.current().rules) {
      if (!rule.hasMatched) {
        Job.warnOnce(
            rule.option,
            "--place "
                + rule.option
                + " applied to no thread; it needs the whole name that a thread has when it starts");
      }
    }
  }
}

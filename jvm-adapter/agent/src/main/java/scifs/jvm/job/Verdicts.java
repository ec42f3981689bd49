package scifs.jvm.job;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import scifs.jvm.runtime.Native;

/**
 * Decides which sites are kept on rank 0, from the verdicts of earlier runs and the findings of
 * this one. Only rank 0 uses this class. It saves each change at once, because a chatty job is
 * likely to be killed.
 */
final class Verdicts {
  /** Says that one JVM's finding about a site has changed. */
  record Report(String site, Finding before, Finding now) {}

  /** Further sites usually follow the first, so the message waits for a few periods. */
  private static final long ANNOUNCEMENT_DELAY_NANOS = 1_200_000_000;

  // The class's monitor guards these. Its holder does not print, because the program may hold the
  // lock of the stream while it starts a thread.
  private static VerdictFile file;
  private static Map<String, Verdict> earlier;
  private static Map<String, Verdict> current;

  /** The findings that stand, with an entry for each JVM that has made them. */
  private static final Map<String, List<Finding>> FINDINGS = new LinkedHashMap<>();

  /** The sites that the user has been told about. */
  private static final List<String> ANNOUNCED = new ArrayList<>();

  /** The sites that this run has begun to keep. */
  private static final Set<String> LEARNED = new HashSet<>();

  /** The sites of which a thread has been kept because of an earlier run. */
  private static final Set<String> APPLIED = new HashSet<>();

  /** When either set got its first site. */
  private static long newsAt;

  /** The warning that the file cannot be written, or null. */
  private static String failure;

  private static boolean hasWarned;

  private Verdicts() {}

  /** Returns the sites that earlier runs have decided to keep. */
  static synchronized String[] load(String image) {
    file = new VerdictFile(image);
    earlier = file.load();
    current = decide();
    if (current.size() < earlier.size()) {
      // A verdict that has lapsed matters only to the one run that follows.
      failure = file.save(current);
    }
    return keptSites().toArray(new String[0]);
  }

  static synchronized Void accept(Report report) {
    List<Finding> findings = FINDINGS.computeIfAbsent(report.site, site -> new ArrayList<>());
    findings.remove(report.before);
    if (report.now != Finding.NONE) {
      findings.add(report.now);
    }
    List<String> before = keptSites();
    Map<String, Verdict> decided = decide();
    if (decided.isEmpty() && current.isEmpty()) {
      return null;
    }
    current = decided;
    failure = file.save(current);
    Job.current().keptSites = keptSites().toArray(new String[0]);
    for (String site : keptSites()) {
      if (!before.contains(site)) {
        addNews(LEARNED, site);
      }
    }
    return null;
  }

  private static void addNews(Set<String> sites, String site) {
    if (LEARNED.isEmpty() && APPLIED.isEmpty()) {
      newsAt = System.nanoTime();
    }
    sites.add(site);
  }

  private static Map<String, Verdict> decide() {
    Map<String, Verdict> verdicts = new LinkedHashMap<>();
    boolean hasLapsed = false;
    Set<String> sites = new LinkedHashSet<>(FINDINGS.keySet());
    sites.addAll(earlier.keySet());
    for (String site : sites) {
      Verdict verdict = decide(earlier.get(site), FINDINGS.getOrDefault(site, List.of()));
      if (verdict != null && (!verdict.isOfIdle() || verdicts.size() < Sites.COUNT_MAX)) {
        verdicts.put(site, verdict);
        hasLapsed |= !verdict.isOfIdle() && verdict.hasLapsed() && !site.equals(Sites.MAIN);
      }
    }
    // The main thread is often just the other end of a pool's chatter. It may never compute, so its
    // verdict would outlast that of the pool, and keep the idle threads for ever.
    if (hasLapsed && !FINDINGS.getOrDefault(Sites.MAIN, List.of()).contains(Finding.CHATTY)) {
      verdicts.remove(Sites.MAIN);
    }
    boolean hasChatty = false;
    for (Verdict verdict : verdicts.values()) {
      hasChatty |= !verdict.isOfIdle() && !verdict.hasLapsed();
    }
    // Idle threads are only kept for the sake of chatty ones.
    if (!hasChatty && !verdicts.isEmpty()) {
      verdicts.values().removeIf(Verdict::isOfIdle);
    }
    return verdicts;
  }

  /** Returns null if there is nothing to remember about a site. */
  private static Verdict decide(Verdict previous, List<Finding> findings) {
    Verdict verdict = previous == null || previous.hasLapsed() ? null : previous;
    if (findings.contains(Finding.CHATTY)) {
      verdict = Verdict.ofChatty(previous, file.command);
    } else if (verdict == null && findings.contains(Finding.IDLE)) {
      verdict = Verdict.ofIdle(file.command);
    }
    boolean isDoubted = verdict != null && findings.contains(Finding.COMPUTING);
    return isDoubted ? verdict.doubted(file.command) : verdict;
  }

  /** Returns the chatty sites, followed by the idle ones. */
  private static List<String> keptSites() {
    List<String> chatty = new ArrayList<>();
    List<String> idle = new ArrayList<>();
    for (Map.Entry<String, Verdict> entry : current.entrySet()) {
      if (!entry.getValue().hasLapsed() && !entry.getKey().equals(Sites.MAIN)) {
        (entry.getValue().isOfIdle() ? idle : chatty).add(entry.getKey());
      }
    }
    chatty.addAll(idle);
    return chatty;
  }

  /** Precedes the start of a thread that is kept. */
  static synchronized void noteKept(String site) {
    if (earlier.containsKey(site) && !earlier.get(site).hasLapsed()) {
      addNews(APPLIED, site);
    }
  }

  /** Tells the user which threads are kept, once in a job. */
  static void announce() {
    print(takeAnnouncement(false));
    print(takeFailure());
  }

  static void finish() {
    print(takeAnnouncement(true));
    print(takeFarewell());
    print(takeFailure());
  }

  private static void print(String message) {
    if (message != null) {
      Native.warn(message);
    }
  }

  private static synchronized String takeAnnouncement(boolean isEnding) {
    Set<String> news = LEARNED.isEmpty() ? APPLIED : LEARNED;
    boolean isDue = isEnding || System.nanoTime() - newsAt > ANNOUNCEMENT_DELAY_NANOS;
    if (!ANNOUNCED.isEmpty() || news.isEmpty() || !isDue) {
      return null;
    }
    List<String> sites = keptSites();
    sites.removeIf(site -> !LEARNED.contains(site) && !APPLIED.contains(site));
    if (sites.isEmpty()) {
      return null;
    }
    ANNOUNCED.addAll(sites);
    String text =
        news == APPLIED
            ? "scifs: keeping the threads %s on rank 0, because an earlier run mostly waited for"
                + " calls and hand-overs between its JVMs; --place '%s=spread' overrides that"
            : "scifs: keeping new threads %s on rank 0, because the job mostly waits for calls and"
                + " hand-overs between its JVMs; running threads cannot move, so the next run gains"
                + " most; --place '%s=spread' overrides that";
    return String.format(text, describe(sites), Sites.patternOf(sites.get(0)));
  }

  /** Returns a message if threads that were kept, or said to be, will not be kept again. */
  private static synchronized String takeFarewell() {
    Set<String> lapsed = new HashSet<>(APPLIED);
    lapsed.addAll(ANNOUNCED);
    lapsed.removeAll(keptSites());
    // The JVM may pass through its exit twice.
    LEARNED.clear();
    APPLIED.clear();
    ANNOUNCED.clear();
    return lapsed.isEmpty()
        ? null
        : "scifs: the next run spreads the threads "
            + describe(lapsed.stream().sorted().toList())
            + " again, because this one had larger tasks";
  }

  private static synchronized String takeFailure() {
    String message = hasWarned ? null : failure;
    hasWarned |= message != null;
    return message;
  }

  private static String describe(List<String> sites) {
    Set<String> patterns = new LinkedHashSet<>();
    for (String site : sites) {
      patterns.add('"' + Sites.patternOf(site) + '"');
    }
    return String.join(", ", patterns);
  }
}

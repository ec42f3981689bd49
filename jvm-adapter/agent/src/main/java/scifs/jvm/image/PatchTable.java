package scifs.jvm.image;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import org.objectweb.asm.tree.AnnotationNode;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;

/** Collects the annotations of {@code scifs.jvm.patch} in the text that {@code Patches} parses. */
final class PatchTable {
  private static final String PACKAGE = "Lscifs/jvm/patch/";

  private PatchTable() {}

  static String of(Collection<ClassNode> classes) {
    List<String> lines = new ArrayList<>();
    for (ClassNode owner : classes) {
      for (MethodNode method : owner.methods) {
        for (AnnotationNode annotation :
            method.invisibleAnnotations == null
                ? List.<AnnotationNode>of()
                : method.invisibleAnnotations) {
          if (annotation.desc.startsWith(PACKAGE)) {
            addLines(owner, method, annotation, lines);
          }
        }
      }
    }
    // An interception returns from its target, which must not call the hooks for returning.
    lines.sort(java.util.Comparator.comparing(PatchTable::mayReturn));
    return String.join("\n", lines);
  }

  private static boolean mayReturn(String line) {
    return line.startsWith("Intercept") || line.startsWith("Forward");
  }

  private static void addLines(
      ClassNode owner, MethodNode hook, AnnotationNode annotation, List<String> lines) {
    String kind = annotation.desc.substring(PACKAGE.length(), annotation.desc.length() - 1);
    List<?> targets = List.of();
    String option = "";
    String alsoIn = "";
    String onlyIn = "";
    for (int i = 0; i < annotation.values.size(); i += 2) {
      Object value = annotation.values.get(i + 1);
      switch ((String) annotation.values.get(i)) {
        case "value" -> targets = (List<?>) value;
        case "alsoIn" -> alsoIn = String.join(",", ((List<?>) value).toArray(new String[0]));
        case "onlyIn" -> onlyIn = String.join(",", ((List<?>) value).toArray(new String[0]));
        case "when" ->
            option =
                value
                    + owner.methods.stream()
                        .filter(method -> method.name.equals(value))
                        .findFirst()
                        .orElseThrow()
                        .desc;
        default -> option = value.toString();
      }
    }
    for (Object target : targets) {
      String[] words = target.toString().split(" ");
      String place = words[0].replace('.', ' ');
      place = place.contains("(") ? place.replace("(", " (") : place + " ";
      String isRequired = String.valueOf(words.length == 1 || isInRange(words[1], words[2]));
      lines.add(
          String.join(
              " ",
              kind,
              place,
              owner.name,
              hook.name,
              hook.desc,
              option,
              isRequired,
              alsoIn,
              onlyIn));
    }
  }

  private static boolean isInRange(String relation, String version) {
    int distance = Runtime.version().feature() - Integer.parseInt(version);
    return switch (relation) {
      case "before" -> distance < 0;
      case "since" -> distance >= 0;
      default -> throw new IllegalArgumentException("expected before or since: " + relation);
    };
  }
}

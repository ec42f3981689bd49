package scifs.jvm.runtime.type;

import java.util.List;

/**
 * Joins words into a text from which they can be recovered. A word may contain spaces, because it
 * can be such a text itself, or the name of a method in another language than Java.
 */
public final class Words {
  private Words() {}

  public static String join(String... words) {
    return join(List.of(words));
  }

  public static String join(List<String> words) {
    StringBuilder text = new StringBuilder();
    for (String word : words) {
      if (text.length() > 0) {
        text.append(' ');
      }
      text.append(word.replace("%", "%p").replace(" ", "%s"));
    }
    return text.toString();
  }

  public static String[] split(String text) {
    String[] words = text.split(" ");
    for (int i = 0; i < words.length; i++) {
      words[i] = words[i].replace("%s", " ").replace("%p", "%");
    }
    return words;
  }
}

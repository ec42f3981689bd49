package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.DOUBLE;
import static org.objectweb.asm.Opcodes.LONG;
import static org.objectweb.asm.Opcodes.TOP;

import java.util.ArrayList;
import java.util.List;

/** Edits the local variables of stack map frames, in which a long takes one entry but two slots. */
final class Frames {
  private Frames() {}

  /** Returns a copy with a variable in a slot that was unused. */
  static List<Object> declare(List<Object> locals, int slot, Object type) {
    List<Object> result = new ArrayList<>(locals);
    int index = 0;
    for (int position = 0; position < slot; index++) {
      if (index == result.size()) {
        result.add(TOP);
      }
      position += isWide(result.get(index)) ? 2 : 1;
    }
    for (int i = isWide(type) ? 2 : 1; i > 0 && index < result.size(); i--) {
      result.remove(index);
    }
    result.add(index, type);
    return result;
  }

  private static boolean isWide(Object type) {
    return LONG.equals(type) || DOUBLE.equals(type);
  }
}

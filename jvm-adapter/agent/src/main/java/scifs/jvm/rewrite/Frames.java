package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.DOUBLE;
import static org.objectweb.asm.Opcodes.LONG;
import static org.objectweb.asm.Opcodes.TOP;

import java.util.ArrayList;
import java.util.List;
import org.objectweb.asm.Label;

/** Edits the local variables of stack map frames, in which a long takes one entry but two slots. */
final class Frames {
  private Frames() {}

  /** Returns a copy with a variable in slots that were unused, or had one of the same size. */
  static List<Object> declare(List<Object> locals, int slot, Object type) {
    List<Object> result = new ArrayList<>(locals);
    int index = 0;
    for (int position = 0; position < slot; index++) {
      if (index == result.size()) {
        result.add(TOP);
      }
      position += slotsOf(result.get(index));
    }
    int freed = 0;
    while (freed < slotsOf(type) && index < result.size()) {
      freed += slotsOf(result.remove(index));
    }
    result.add(index, type);
    return result;
  }

  /** Returns whether no variable occupies any of a range of slots. */
  static boolean isUnused(List<Object> locals, int slot, int count) {
    int position = 0;
    for (Object type : locals) {
      int end = position + slotsOf(type);
      if (!TOP.equals(type) && position < slot + count && end > slot) {
        return false;
      }
      position = end;
    }
    return true;
  }

  /** Returns the type of the variable that starts at a slot, or null. */
  static Object typeAt(List<Object> locals, int slot) {
    int position = 0;
    for (Object type : locals) {
      if (position == slot) {
        return type;
      }
      position += slotsOf(type);
    }
    return null;
  }

  /** Returns a copy with all variables of another frame, which must hold at the same place. */
  static List<Object> declareAll(List<Object> locals, List<Object> others) {
    List<Object> result = locals;
    int slot = 0;
    for (Object type : others) {
      if (!TOP.equals(type)) {
        result = declare(result, slot, type);
      }
      slot += slotsOf(type);
    }
    return result;
  }

  static int slotsOf(Object type) {
    return LONG.equals(type) || DOUBLE.equals(type) ? 2 : 1;
  }

  /** Converts slots to the entries of a frame, or returns null if one is uninitialized. */
  static List<Object> entriesOf(List<Object> slots) {
    List<Object> entries = new ArrayList<>();
    for (int slot = 0; slot < slots.size(); slot++) {
      Object type = slots.get(slot);
      if (type instanceof Label) {
        return null;
      }
      entries.add(type);
      if (LONG.equals(type) || DOUBLE.equals(type)) {
        slot++;
      }
    }
    return entries;
  }
}

package scifs.jvm.runtime.mirror;

import java.util.ArrayList;
import java.util.List;
import scifs.jvm.runtime.type.Allocator;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.StaticFields;

/** The reference through which an object was first reached from the heap. */
final class Origin {
  private static final int PATH_STEPS_MAX = 12;

  /** The class of the object that has the reference, or null if the field is static. */
  private final Class<?> holder;

  /** Null for an element or a static field. */
  private final Field field;

  /**
   * The name of a static field, or null. The field itself would keep its class loaded, and so keep
   * the handle alive that has this origin.
   */
  private final String staticField;

  /** That of the holder, or null if it is not known. */
  final Origin parent;

  /** The {@link Allocator}'s group for the object and for what is first reached from it. */
  int group;

  /** The object is among the {@link Results} of a task, and so is what it refers to. */
  boolean isResult;

  static Origin ofResults() {
    Origin origin = new Origin(null, null, null);
    origin.isResult = true;
    return origin;
  }

  Origin(Object holder, Field field, Origin parent) {
    boolean isStatic = holder instanceof StaticFields;
    this.holder = holder == null || isStatic ? null : holder.getClass();
    this.field = isStatic ? null : field;
    staticField = isStatic ? field.toString() : null;
    this.parent = parent;
    group = parent == null ? Allocator.ownGroup() : parent.group;
  }

  /** Describes the path to the object, innermost step first. */
  String describe() {
    List<String> steps = new ArrayList<>();
    Origin origin = this;
    while (origin != null && origin.hasHolder() && steps.size() < PATH_STEPS_MAX) {
      steps.add(origin.step());
      origin = origin.parent;
    }
    return String.join(", in ", steps);
  }

  private boolean hasHolder() {
    return holder != null || staticField != null;
  }

  private String step() {
    if (staticField != null) {
      return "the static field " + staticField;
    } else if (field == null) {
      return "an element of " + holder.getTypeName();
    }
    return field.owner == holder ? field.toString() : field + " of " + holder.getName();
  }
}

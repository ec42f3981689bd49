package scifs.jvm.runtime.mirror;

import java.util.ArrayList;
import java.util.List;
import scifs.jvm.runtime.type.Allocator;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.StaticFields;

/** The reference through which an object was first reached from the heap. */
final class Origin {
  private static final int PATH_STEPS_MAX = 12;

  /** The class of the object that has the reference, or that declares the static field. */
  final Class<?> holder;

  /** Null for an element. */
  final Field field;

  final boolean isStatic;

  /** That of the holder, or null if it is not known. */
  final Origin parent;

  /** The {@link Allocator}'s group for the object and for what is first reached from it. */
  int group;

  Origin(Object holder, Field field, Origin parent) {
    isStatic = holder instanceof StaticFields;
    this.holder = holder == null ? null : isStatic ? field.owner : holder.getClass();
    this.field = field;
    this.parent = parent;
    group = parent == null ? Allocator.ownGroup() : parent.group;
  }

  /** Describes the path to the object, innermost step first. */
  String describe() {
    List<String> steps = new ArrayList<>();
    Origin origin = this;
    while (origin != null && origin.holder != null && steps.size() < PATH_STEPS_MAX) {
      steps.add(origin.step());
      origin = origin.parent;
    }
    return String.join(", in ", steps);
  }

  private String step() {
    if (isStatic) {
      return "the static field " + field;
    } else if (field == null) {
      return "an element of " + holder.getTypeName();
    }
    return field.owner == holder ? field.toString() : field + " of " + holder.getName();
  }
}

package scifs.jvm.runtime.type;

/**
 * How the instances of a class are probably used, as far as its fields tell. Each kind has its own
 * pages, so that writing one object does not take others away from the nodes that read them.
 */
enum Usage {
  /** All fields are final. */
  CONSTANT,
  /** A lock, a counter or the like, which several threads write. */
  SYNCHRONIZER,
  DATA;

  static Usage of(Field[] fields) {
    // An object without fields can only be a lock or a marker.
    if (fields.length == 0) {
      return SYNCHRONIZER;
    }
    Usage usage = CONSTANT;
    for (Field field : fields) {
      // A volatile reference is more often a link in a map or a cached value.
      if (field.isVolatile && !field.isReference) {
        return SYNCHRONIZER;
      }
      if (!field.isCopied && !field.isFinal) {
        usage = DATA;
      }
    }
    return usage;
  }
}

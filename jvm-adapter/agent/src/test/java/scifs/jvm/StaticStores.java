package scifs.jvm;

import static org.objectweb.asm.Opcodes.*;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.regex.Pattern;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.InsnNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.analysis.Analyzer;
import org.objectweb.asm.tree.analysis.AnalyzerException;
import org.objectweb.asm.tree.analysis.SourceInterpreter;
import org.objectweb.asm.tree.analysis.SourceValue;

/**
 * Finds the static fields in which a method stores its arguments, itself or through the methods
 * that it calls. A store is an assignment to the field, or a call such as {@code put} on an object
 * that the field leads to. A wrapper or a clone of an argument counts as the argument.
 */
final class StaticStores {
  private static final Pattern MUTATOR =
      Pattern.compile("(set|add|put|push|offer|insert|register|compareAndSet)([A-Z].*)?");

  /** These return their first argument or a copy of it. */
  private static final Set<String> COPIERS =
      Set.of("requireNonNull", "clone", "copyOf", "valueOf", "unmodifiableList");

  /** Objects of these classes store into their arguments, and not into themselves. */
  private static final Pattern ACCESSOR = Pattern.compile(".*(Unsafe|VarHandle|FieldUpdater)");

  /** The receiver of an instance method is the parameter with index 0. */
  private record Parameter(Method method, int index) {}

  record Method(String owner, String name, String descriptor) {}

  private final Map<String, ClassNode> classes;

  /** For each field, the parameters that their method stores there itself. */
  private final Map<String, Set<Parameter>> stored = new TreeMap<>();

  /** For each parameter, those that the callers of its method pass on to it. */
  private final Map<Parameter, Set<Parameter>> passed = new HashMap<>();

  StaticStores(Map<String, ClassNode> classes) throws AnalyzerException {
    this.classes = classes;
    for (ClassNode type : classes.values()) {
      for (MethodNode method : type.methods) {
        if (!method.name.equals("<clinit>")) {
          new Body(type, method).record();
        }
      }
    }
  }

  Set<String> fields() {
    return stored.keySet();
  }

  /** Returns the methods whose receiver or argument can end up in a field. */
  Set<Method> writersOf(String field) {
    List<Parameter> reached = new ArrayList<>(stored.get(field));
    Set<Parameter> known = new HashSet<>(reached);
    Set<Method> writers = new HashSet<>();
    for (int i = 0; i < reached.size(); i++) {
      writers.add(reached.get(i).method());
      for (Parameter next : passed.getOrDefault(reached.get(i), Set.of())) {
        if (known.add(next)) {
          reached.add(next);
        }
      }
    }
    return writers;
  }

  /** Returns the method that a call names or inherits, or null. Overrides are not considered. */
  private Method resolve(MethodInsnNode call) {
    for (ClassNode type = classes.get(call.owner);
        type != null;
        type = classes.get(type.superName)) {
      for (MethodNode method : type.methods) {
        if (method.name.equals(call.name) && method.desc.equals(call.desc)) {
          return new Method(type.name, method.name, method.desc);
        }
      }
    }
    return null;
  }

  /** Follows values through variables and casts, and records the operands of each instruction. */
  private final class Body extends SourceInterpreter {
    private final ClassNode type;
    private final MethodNode method;

    /** A placeholder stands for the instruction that has produced each parameter. */
    private final Map<AbstractInsnNode, Parameter> parameters = new HashMap<>();

    private final Map<AbstractInsnNode, List<? extends SourceValue>> operands = new HashMap<>();

    Body(ClassNode type, MethodNode method) {
      super(ASM9);
      this.type = type;
      this.method = method;
    }

    @Override
    public SourceValue newParameterValue(boolean hasReceiver, int local, Type declared) {
      AbstractInsnNode placeholder = new InsnNode(NOP);
      Method owner = new Method(type.name, method.name, method.desc);
      parameters.put(placeholder, new Parameter(owner, parameters.size()));
      return new SourceValue(declared.getSize(), placeholder);
    }

    @Override
    public SourceValue copyOperation(AbstractInsnNode instruction, SourceValue value) {
      return value;
    }

    @Override
    public SourceValue unaryOperation(AbstractInsnNode instruction, SourceValue value) {
      operands.put(instruction, List.of(value));
      return instruction.getOpcode() == CHECKCAST
          ? value
          : super.unaryOperation(instruction, value);
    }

    @Override
    public SourceValue binaryOperation(
        AbstractInsnNode instruction, SourceValue first, SourceValue second) {
      operands.put(instruction, List.of(first, second));
      return super.binaryOperation(instruction, first, second);
    }

    @Override
    public SourceValue ternaryOperation(
        AbstractInsnNode instruction, SourceValue array, SourceValue index, SourceValue value) {
      operands.put(instruction, List.of(array, index, value));
      return super.ternaryOperation(instruction, array, index, value);
    }

    @Override
    public SourceValue naryOperation(
        AbstractInsnNode instruction, List<? extends SourceValue> values) {
      operands.put(instruction, values);
      if (instruction instanceof MethodInsnNode call && call.name.equals("<init>")) {
        // The arguments of the constructor count as the operands of the allocation.
        for (AbstractInsnNode source : values.get(0).insns) {
          if (source.getOpcode() == NEW) {
            operands.put(source, values.subList(1, values.size()));
          }
        }
      }
      return super.naryOperation(instruction, values);
    }

    void record() throws AnalyzerException {
      new Analyzer<>(this).analyze(type.name, method);
      for (AbstractInsnNode instruction : method.instructions) {
        List<? extends SourceValue> values = operands.get(instruction);
        if (values == null || values.isEmpty()) {
          continue;
        }
        SourceValue last = values.get(values.size() - 1);
        if (instruction instanceof FieldInsnNode access && access.getOpcode() == PUTSTATIC) {
          recordStore(last, Set.of(access.owner + "." + access.name));
        } else if (values.size() > 1 && changesFirstOperand(instruction)) {
          recordStore(last, fieldsLeadingTo(values.get(0), new HashSet<>()));
        }
        if (instruction instanceof MethodInsnNode call) {
          recordCall(resolve(call), values);
        }
      }
    }

    private static boolean changesFirstOperand(AbstractInsnNode instruction) {
      int opcode = instruction.getOpcode();
      if (instruction instanceof MethodInsnNode call) {
        return opcode != INVOKESTATIC
            && MUTATOR.matcher(call.name).matches()
            && !ACCESSOR.matcher(call.owner).matches();
      }
      return opcode == PUTFIELD || opcode >= IASTORE && opcode <= SASTORE;
    }

    private void recordStore(SourceValue value, Set<String> fields) {
      for (String field : fields) {
        stored
            .computeIfAbsent(field, key -> new HashSet<>())
            .addAll(parametersIn(value, new HashSet<>()));
      }
    }

    private void recordCall(Method callee, List<? extends SourceValue> arguments) {
      for (int i = 0; callee != null && i < arguments.size(); i++) {
        for (Parameter parameter : parametersIn(arguments.get(i), new HashSet<>())) {
          passed.computeIfAbsent(new Parameter(callee, i), key -> new HashSet<>()).add(parameter);
        }
      }
    }

    private Set<Parameter> parametersIn(SourceValue value, Set<AbstractInsnNode> seen) {
      Set<Parameter> found = new HashSet<>();
      for (AbstractInsnNode source : value.insns) {
        boolean isCopy = source instanceof MethodInsnNode call && COPIERS.contains(call.name);
        if (parameters.containsKey(source)) {
          found.add(parameters.get(source));
        } else if ((isCopy || source.getOpcode() == NEW) && seen.add(source)) {
          for (SourceValue operand : operands.getOrDefault(source, List.of())) {
            found.addAll(parametersIn(operand, seen));
          }
        }
      }
      return found;
    }

    private Set<String> fieldsLeadingTo(SourceValue value, Set<AbstractInsnNode> seen) {
      Set<String> found = new HashSet<>();
      for (AbstractInsnNode source : value.insns) {
        if (source instanceof FieldInsnNode access && access.getOpcode() == GETSTATIC) {
          found.add(access.owner + "." + access.name);
        } else if (readsFirstOperand(source) && seen.add(source)) {
          found.addAll(fieldsLeadingTo(operands.get(source).get(0), seen));
        }
      }
      return found;
    }

    private static boolean readsFirstOperand(AbstractInsnNode instruction) {
      int opcode = instruction.getOpcode();
      if (instruction instanceof MethodInsnNode call) {
        return opcode != INVOKESTATIC && call.name.matches("get|computeIfAbsent");
      }
      return opcode == GETFIELD || opcode == AALOAD;
    }
  }
}

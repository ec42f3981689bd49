package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;

import java.lang.reflect.Array;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.objectweb.asm.Label;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;

/** Applies the annotations of {@code scifs.jvm.patch}, which the image builder has tabulated. */
public final class Patches {
  private final List<Patch> all = new ArrayList<>();
  private final Map<String, List<Patch>> byOwner = new HashMap<>();
  private final Map<String, List<Patch>> redirectsByName = new HashMap<>();

  /** Parses a table with a line for each {@link Patch}. */
  public Patches(String table) {
    for (String line : table.split("\n")) {
      Patch patch = new Patch(line);
      all.add(patch);
      boolean isRedirect = patch.kind.equals("Redirect");
      Map<String, List<Patch>> index = isRedirect ? redirectsByName : byOwner;
      String key = isRedirect ? patch.name : patch.owner;
      index.putIfAbsent(key, new ArrayList<>());
      index.get(key).add(patch);
    }
  }

  public List<Patch> all() {
    return all;
  }

  /** Returns the redirection of a call, or null. */
  Patch findRedirect(
      ClassInfo caller,
      Hierarchy hierarchy,
      String owner,
      String name,
      String desc,
      boolean isStatic) {
    for (Patch patch : redirectsByName.getOrDefault(name, List.of())) {
      if (patch.hasTypesOf(desc, isStatic)
          && patch.redirectsCallsIn(caller)
          && (owner.equals(patch.owner)
              || isInherited(hierarchy, owner, patch.owner, name + desc))) {
        patch.isApplied = true;
        return patch;
      }
    }
    return null;
  }

  /** A static method that takes the receiver, if there is one, and the arguments of another. */
  public record Substitute(String owner, String name, String descriptor) {}

  /** Is a quick test that precedes {@link #findSubstitute}. */
  public boolean mayHaveSubstitute(Class<?> owner, String name) {
    return owner == Array.class || redirectsByName.containsKey(name);
  }

  /** Returns what the application's code calls in place of a public method of the JDK, or null. */
  public Substitute findSubstitute(String declaring, String name, String desc, boolean isStatic) {
    for (Patch patch : redirectsByName.getOrDefault(name, List.of())) {
      if (patch.onlyIn.isEmpty()
          && patch.owner.equals(declaring)
          && patch.hasTypesOf(desc, isStatic)) {
        return new Substitute(patch.hookOwner, patch.hookName, patch.hookDescriptor);
      }
    }
    boolean isGuarded = Guards.isElementAccess(declaring, desc);
    return isGuarded ? new Substitute(declaring, Guards.PREFIX + name, desc) : null;
  }

  private static boolean isInherited(
      Hierarchy hierarchy, String owner, String declaring, String method) {
    if (!declaring.equals("java/lang/Thread")) {
      return declaring.equals(Names.OBJECT);
    }
    return hierarchy.isSubclass(owner, declaring) && !hierarchy.find(owner).hides(method);
  }

  /** Returns the filter of a static field, or null. */
  Patch findStaticFilter(String owner, String field) {
    for (Patch patch : byOwner.getOrDefault(owner, List.of())) {
      if (patch.kind.equals("FilterStatic") && patch.name.equals(field)) {
        patch.isApplied = true;
        return patch;
      }
    }
    return null;
  }

  /** Returns whether a method starts by asking for a route. */
  boolean forwards(String owner, MethodNode method) {
    for (Patch patch : byOwner.getOrDefault(owner, List.of())) {
      if (patch.kind.equals("Forward") && patch.matches(method.access, method.name, method.desc)) {
        return true;
      }
    }
    return false;
  }

  /** Inserts the calls of a method's hooks. */
  void apply(String owner, MethodNode method) {
    for (Patch patch : byOwner.getOrDefault(owner, List.of())) {
      if (!patch.matches(method.access, method.name, method.desc)
          || method.instructions.size() == 0) {
        continue;
      }
      Type[] parameters = Code.parametersOf(owner, method.access, method.desc);
      Code prologue = new Code();
      switch (patch.kind) {
        case "OnEntry" ->
            call(prologue, parameters, patch, patch.hookName, patch.hookDescriptor, 0);
        case "OnReturn" -> callOnReturn(method, parameters, patch);
        case "Intercept" -> intercept(prologue, method, parameters, patch);
        case "Forward" -> {
          call(prologue, parameters, patch, patch.hookName, patch.hookDescriptor, 0);
          Forwarding.followRoute(prologue, owner, method, new Label());
        }
        case "OnArguments" -> passArguments(prologue, method, parameters, patch);
        case "FilterArgument" -> filterArguments(prologue, parameters, patch);
        default -> {
          continue;
        }
      }
      method.instructions.insert(prologue.instructions);
      patch.isApplied = true;
    }
  }

  /** Gives a method the interceptions of the one that it overrides. */
  void interceptOverride(String declaring, String owner, MethodNode method) {
    for (Patch patch : byOwner.getOrDefault(declaring, List.of())) {
      if (patch.kind.equals("Intercept")
          && patch.matches(method.access, method.name, method.desc)
          && method.instructions.size() > 0) {
        Code prologue = new Code();
        intercept(prologue, method, Code.parametersOf(owner, method.access, method.desc), patch);
        method.instructions.insert(prologue.instructions);
      }
    }
  }

  /** Calls a hook whose first {@code pushed} arguments are on the stack. */
  private static void call(
      Code code, Type[] parameters, Patch patch, String name, String descriptor, int pushed) {
    for (int i = 0; i < Type.getArgumentCount(descriptor) - pushed; i++) {
      code.load(parameters[i], Code.slot(parameters, i));
    }
    code.visitMethodInsn(INVOKESTATIC, patch.hookOwner, name, descriptor, false);
  }

  private static void callOnReturn(MethodNode method, Type[] parameters, Patch patch) {
    for (AbstractInsnNode instruction : method.instructions.toArray()) {
      int opcode = instruction.getOpcode();
      if (opcode >= IRETURN && opcode <= RETURN) {
        Code code = new Code();
        call(
            code,
            parameters,
            patch,
            patch.hookName,
            patch.hookDescriptor,
            opcode == RETURN ? 0 : 1);
        if (!Type.getReturnType(method.desc).equals(Type.getReturnType(patch.hookDescriptor))) {
          code.cast(Type.getReturnType(method.desc));
        }
        method.instructions.insertBefore(instruction, code.instructions);
      }
    }
  }

  private static void intercept(Code code, MethodNode method, Type[] parameters, Patch patch) {
    Label body = new Label();
    if (!patch.option.isEmpty()) {
      int split = patch.option.indexOf('(');
      call(
          code,
          parameters,
          patch,
          patch.option.substring(0, split),
          patch.option.substring(split),
          0);
      code.visitJumpInsn(IFEQ, body);
    }
    call(code, parameters, patch, patch.hookName, patch.hookDescriptor, 0);
    if (!Type.getReturnType(method.desc).equals(Type.getReturnType(patch.hookDescriptor))) {
      code.cast(Type.getReturnType(method.desc));
    }
    code.visitInsn(Type.getReturnType(method.desc).getOpcode(IRETURN));
    code.place(body, parameters);
    // The body may start with a frame of its own.
    code.visitInsn(NOP);
  }

  private static void passArguments(Code code, MethodNode method, Type[] parameters, Patch patch) {
    for (int i = (method.access & ACC_STATIC) != 0 ? 0 : 1; i < parameters.length; i++) {
      if (parameters[i].getSort() == Type.OBJECT) {
        code.load(parameters[i], Code.slot(parameters, i));
        code.visitMethodInsn(
            INVOKESTATIC, patch.hookOwner, patch.hookName, patch.hookDescriptor, false);
      }
    }
  }

  private static void filterArguments(Code code, Type[] parameters, Patch patch) {
    for (int i = 0; i < parameters.length; i++) {
      if (parameters[i].equals(Type.getReturnType(patch.hookDescriptor))) {
        code.load(parameters[i], Code.slot(parameters, i));
        code.visitMethodInsn(
            INVOKESTATIC, patch.hookOwner, patch.hookName, patch.hookDescriptor, false);
        code.store(parameters[i], Code.slot(parameters, i));
      }
    }
  }

  /** Adds the public methods through which bridges reach the class's members. */
  void addBridges(ClassNode target) {
    for (Patch patch : byOwner.getOrDefault(target.name, List.of())) {
      for (MethodNode method :
          patch.kind.equals("Bridge") ? target.methods : List.<MethodNode>of()) {
        if (patch.matches(method.access, method.name, method.desc)) {
          target.methods.add(bridge(target.name, method, patch));
          target.access |= ACC_PUBLIC;
          patch.isApplied = true;
          break;
        }
      }
    }
  }

  private static Code bridge(String owner, MethodNode method, Patch patch) {
    Code code =
        new Code(
            owner, ACC_PUBLIC | ACC_STATIC, Names.PREFIX + patch.hookName, patch.hookDescriptor);
    Type[] expected = Code.parametersOf(owner, method.access, method.desc);
    int created = expected.length - code.parameters.length;
    if (created > 0) {
      code.visitTypeInsn(NEW, owner);
      code.visitInsn(DUP);
    }
    for (int i = 0; i < code.parameters.length; i++) {
      code.loadParameter(i);
      code.cast(expected[created + i]);
    }
    int opcode = (method.access & ACC_STATIC) != 0 ? INVOKESTATIC : INVOKESPECIAL;
    code.visitMethodInsn(opcode, owner, method.name, method.desc, false);
    code.returnValue();
    return code;
  }

  /** Gives bodies to the native methods of an adapter class that are annotated as bridges. */
  public void implementBridges(ClassNode hooks) {
    for (Patch patch : all) {
      for (MethodNode method : hooks.methods) {
        if (patch.kind.equals("Bridge")
            && patch.isApplied
            && patch.hookOwner.equals(hooks.name)
            && patch.hookName.equals(method.name)) {
          Code code = new Code(hooks.name, ACC_STATIC, method.name, method.desc);
          code.loadParameters(0);
          code.visitMethodInsn(
              INVOKESTATIC, patch.owner, Names.PREFIX + method.name, method.desc, false);
          code.returnValue();
          method.access &= ~ACC_NATIVE;
          method.instructions = code.instructions;
        }
      }
    }
  }
}

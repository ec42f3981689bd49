package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.ACONST_NULL;
import static org.objectweb.asm.Opcodes.ALOAD;
import static org.objectweb.asm.Opcodes.ASTORE;
import static org.objectweb.asm.Opcodes.ATHROW;
import static org.objectweb.asm.Opcodes.DUP;
import static org.objectweb.asm.Opcodes.IRETURN;
import static org.objectweb.asm.Opcodes.MONITOREXIT;
import static org.objectweb.asm.Opcodes.NOP;
import static org.objectweb.asm.Opcodes.POP;
import static org.objectweb.asm.Opcodes.RETURN;

import java.util.ArrayList;
import java.util.List;
import org.objectweb.asm.Label;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.AnnotationNode;
import org.objectweb.asm.tree.FrameNode;
import org.objectweb.asm.tree.LabelNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.TryCatchBlockNode;
import org.objectweb.asm.tree.VarInsnNode;

/**
 * Makes a method lock the token that {@code Monitors.enter} returns, instead of the object. The
 * token is kept in a new local variable, because the JIT compiles only methods in which it can
 * match each monitorexit with its monitorenter.
 */
final class MonitorRewriter {
  private static final int NO_VARIABLE = -1;
  private static final int METHOD = -2;

  private final ClassInfo owner;
  private final MethodNode method;

  /** For each token variable, the variable in which the compiler keeps the locked object. */
  private final List<Integer> sources = new ArrayList<>();

  MonitorRewriter(ClassInfo owner, MethodNode method) {
    this.owner = owner;
    this.method = method;
  }

  /** A forwarded method must not hold its monitor while it waits for another JVM. */
  void rewrite(boolean isForwarded) {
    for (AbstractInsnNode instruction : method.instructions.toArray()) {
      if (instruction.getOpcode() == MONITORENTER) {
        rewriteEnter(instruction);
      } else if (instruction.getOpcode() == MONITOREXIT) {
        rewriteExit(instruction);
      }
    }
    boolean isStatic = (method.access & ACC_STATIC) != 0;
    if ((method.access & ACC_SYNCHRONIZED) != 0
        && (isStatic ? !owner.isJdk || isForwarded : owner.isSharedObject)) {
      rewriteSynchronizedMethod(isStatic);
    } else if ((method.access & ACC_SYNCHRONIZED) != 0) {
      pollBeforeReturns();
    }
    if (!sources.isEmpty()) {
      declareTokens();
    }
  }

  private static int sourceOf(AbstractInsnNode instruction) {
    AbstractInsnNode previous = instruction.getPrevious();
    while (previous != null && previous.getOpcode() < 0) {
      previous = previous.getPrevious();
    }
    return previous instanceof VarInsnNode variable ? variable.var : NO_VARIABLE;
  }

  private int tokenSlot(int source) {
    if (!sources.contains(source)) {
      sources.add(source);
    }
    return method.maxLocals + sources.indexOf(source);
  }

  private void replace(AbstractInsnNode instruction, Code code) {
    method.instructions.insertBefore(instruction, code.instructions);
    method.instructions.remove(instruction);
  }

  private static Code poll() {
    Code code = new Code();
    code.runtime(Names.EPOCHS, "poll", "()V");
    return code;
  }

  private void pollBeforeReturns() {
    for (AbstractInsnNode instruction : method.instructions.toArray()) {
      if (instruction.getOpcode() >= IRETURN && instruction.getOpcode() <= RETURN) {
        method.instructions.insertBefore(instruction, poll().instructions);
      }
    }
  }

  private void rewriteEnter(AbstractInsnNode instruction) {
    Code code = new Code();
    LabelNode locked = enter(code, tokenSlot(sourceOf(instruction)));
    // The JIT refuses a method in which a call under a monitor has no handler that releases it.
    TryCatchBlockNode releasing = null;
    AbstractInsnNode next = instruction.getNext();
    for (; next != null && next.getOpcode() <= NOP; next = next.getNext()) {
      for (TryCatchBlockNode block : method.tryCatchBlocks) {
        if (block.start == next && block.type == null) {
          releasing = block;
        }
      }
    }
    if (releasing != null) {
      releasing.start = locked;
    }
    replace(instruction, code);
  }

  /** Returns the label at which the JVM's monitor has been locked. */
  private LabelNode enter(Code code, int token) {
    String name = owner.isJdk ? "enter" : "enterFromApplication";
    code.runtime(Names.MONITORS, name, "(Ljava/lang/Object;)Ljava/lang/Object;");
    code.visitInsn(DUP);
    code.visitVarInsn(ASTORE, token);
    code.visitInsn(MONITORENTER);
    LabelNode locked = new LabelNode();
    code.instructions.add(locked);
    code.visitVarInsn(ALOAD, token);
    code.runtime(Names.MONITORS, "entered", "(Ljava/lang/Object;)V");
    return locked;
  }

  /** Returns the label at which the JVM's monitor has been released. */
  private static LabelNode exit(Code code, int token) {
    LabelNode released = new LabelNode();
    code.visitVarInsn(ALOAD, token);
    code.visitInsn(MONITOREXIT);
    code.instructions.add(released);
    code.visitVarInsn(ALOAD, token);
    code.runtime(Names.MONITORS, "exit", "(Ljava/lang/Object;)V");
    return released;
  }

  /**
   * Returns the instruction before which a thread polls for a monitorexit. Some compilers end the
   * range of the releasing handler just before that, but the call must be within the range.
   */
  private AbstractInsnNode lastCovered(AbstractInsnNode exit) {
    AbstractInsnNode previous = exit.getPrevious();
    for (; previous != null; previous = previous.getPrevious()) {
      if (previous instanceof FrameNode
          || previous.getOpcode() > NOP && previous.getOpcode() != ALOAD) {
        break;
      }
      for (TryCatchBlockNode block : method.tryCatchBlocks) {
        if (block.end == previous && block.type == null) {
          return previous;
        }
      }
    }
    return exit;
  }

  /** Returns the monitorexit with which a handler starts, or null if it is not such a handler. */
  private static AbstractInsnNode releaseIn(TryCatchBlockNode block) {
    AbstractInsnNode next = block.handler;
    while (next != null && next.getOpcode() != MONITOREXIT && next.getOpcode() != ATHROW) {
      next = next.getNext();
    }
    return next != null && next.getOpcode() == MONITOREXIT ? next : null;
  }

  private boolean isInHandler(AbstractInsnNode exit) {
    AbstractInsnNode previous = exit.getPrevious();
    while (previous != null
        && (previous.getOpcode() < 0
            || previous.getOpcode() == ALOAD
            || previous.getOpcode() == ASTORE)) {
      for (TryCatchBlockNode block : method.tryCatchBlocks) {
        if (block.handler == previous) {
          return true;
        }
      }
      previous = previous.getPrevious();
    }
    return false;
  }

  private void rewriteExit(AbstractInsnNode instruction) {
    Code code = new Code();
    code.visitInsn(POP);
    int source = sourceOf(instruction);
    LabelNode released = exit(code, tokenSlot(source));
    if (isInHandler(instruction)) {
      // A handler covers itself, and C1 refuses a call there. Creating an exception has polled too.
      code.instructions.add(poll().instructions);
    } else {
      method.instructions.insertBefore(lastCovered(instruction), poll().instructions);
    }
    // The handler that releases the monitor must not cover the call.
    for (TryCatchBlockNode block : method.tryCatchBlocks) {
      AbstractInsnNode release = block.end == instruction.getNext() ? releaseIn(block) : null;
      if (release != null && sourceOf(release) == source) {
        block.end = released;
      }
    }
    replace(instruction, code);
  }

  private void rewriteSynchronizedMethod(boolean isStatic) {
    method.access &= ~ACC_SYNCHRONIZED;
    if (method.visibleAnnotations != null) {
      // The JVM identifies an intrinsic by its flags too.
      for (AnnotationNode annotation : new ArrayList<>(method.visibleAnnotations)) {
        if (annotation.desc.equals(ClassInfo.INTRINSIC)) {
          method.visibleAnnotations.remove(annotation);
        }
      }
    }
    int token = tokenSlot(METHOD);
    Code epilogue = new Code();
    epilogue.placeHandler(new Label());
    LabelNode handler = (LabelNode) epilogue.instructions.getFirst();
    exit(epilogue, token);
    epilogue.instructions.add(poll().instructions);
    epilogue.visitInsn(ATHROW);
    Code prologue = new Code();
    if (isStatic) {
      prologue.visitLdcInsn(Type.getObjectType(owner.name));
    } else {
      prologue.visitVarInsn(ALOAD, 0);
    }
    LabelNode start = enter(prologue, token);
    boolean isRangeEmpty = false;
    for (AbstractInsnNode instruction : method.instructions.toArray()) {
      isRangeEmpty &= instruction.getOpcode() < 0;
      if (instruction.getOpcode() >= IRETURN && instruction.getOpcode() <= RETURN) {
        Code code = poll();
        method.tryCatchBlocks.add(new TryCatchBlockNode(start, exit(code, token), handler, null));
        method.instructions.insertBefore(instruction, code.instructions);
        start = new LabelNode();
        method.instructions.insert(instruction, start);
        isRangeEmpty = true;
      }
    }
    if (!isRangeEmpty) {
      method.tryCatchBlocks.add(new TryCatchBlockNode(start, handler, handler, null));
    }
    method.instructions.insert(prologue.instructions);
    method.instructions.add(epilogue.instructions);
  }

  /** Initializes the token variables, so that every frame can declare them. */
  private void declareTokens() {
    Code prologue = new Code();
    for (int i = 0; i < sources.size(); i++) {
      prologue.visitInsn(ACONST_NULL);
      prologue.visitVarInsn(ASTORE, method.maxLocals + i);
    }
    method.instructions.insert(prologue.instructions);
    for (AbstractInsnNode instruction : method.instructions) {
      if (instruction instanceof FrameNode frame) {
        for (int i = 0; i < sources.size(); i++) {
          frame.local = Frames.declare(frame.local, method.maxLocals + i, Names.OBJECT);
        }
      }
    }
    method.maxLocals += sources.size();
  }
}

package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ALOAD;
import static org.objectweb.asm.Opcodes.ASTORE;
import static org.objectweb.asm.Opcodes.ATHROW;
import static org.objectweb.asm.Opcodes.DOUBLE;
import static org.objectweb.asm.Opcodes.FLOAT;
import static org.objectweb.asm.Opcodes.F_NEW;
import static org.objectweb.asm.Opcodes.GOTO;
import static org.objectweb.asm.Opcodes.IADD;
import static org.objectweb.asm.Opcodes.ICONST_0;
import static org.objectweb.asm.Opcodes.ILOAD;
import static org.objectweb.asm.Opcodes.INTEGER;
import static org.objectweb.asm.Opcodes.ISTORE;
import static org.objectweb.asm.Opcodes.ISUB;
import static org.objectweb.asm.Opcodes.LONG;

import java.util.ArrayList;
import java.util.BitSet;
import java.util.List;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FrameNode;
import org.objectweb.asm.tree.IincInsnNode;
import org.objectweb.asm.tree.JumpInsnNode;
import org.objectweb.asm.tree.LabelNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.TryCatchBlockNode;
import org.objectweb.asm.tree.VarInsnNode;

/**
 * A loop that stores to a range of an array, one element after another. The stores have no barrier.
 * The range is recorded when the loop ends or throws, which is before the thread can release.
 *
 * <p>A barrier that finds a shared array makes a call, and the JIT does not vectorize a loop with a
 * call. The product of two {@code double[][]} was seven times slower for that.
 */
final class Sweep {
  /** Each store adds two calls to the method. */
  private static final int STORES_MAX = 4;

  /** The types that the instructions from istore to dstore assign. */
  private static final Object[] STORED_TYPES = {INTEGER, LONG, FLOAT, DOUBLE};

  /** A store, with the variables that have its array and its index at the start of the loop. */
  private static final class Store {
    Operand index;
    String arrayType;
    int arraySlot;
    int firstSlot;
  }

  private final Loop loop;
  private final JumpInsnNode exit;
  private final JumpInsnNode back;

  /** The variables that each iteration changes once, by a constant. */
  private final BitSet counters;

  private final List<Store> stores = new ArrayList<>();

  private Sweep(Loop loop, JumpInsnNode exit, JumpInsnNode back, BitSet counters) {
    this.loop = loop;
    this.exit = exit;
    this.back = back;
    this.counters = counters;
  }

  /**
   * Returns null unless a pure loop has the form that javac gives a {@code for}: one test that
   * leaves it, and one jump back. The method must be unchanged so far.
   */
  static Sweep of(Loop loop, MethodNode method) {
    if (!(method.instructions.get(loop.end) instanceof JumpInsnNode back)
        || back.getOpcode() != GOTO
        || loop.branches != 2
        || hasTryBoundary(loop, method)) {
      return null;
    }
    JumpInsnNode exit = null;
    BitSet counters = new BitSet();
    BitSet others = new BitSet();
    for (int i = loop.start; i < loop.end; i++) {
      AbstractInsnNode instruction = method.instructions.get(i);
      int opcode = instruction.getOpcode();
      if (instruction instanceof JumpInsnNode jump && opcode != GOTO) {
        exit = loop.contains(method.instructions.indexOf(jump.label)) ? null : jump;
      } else if (instruction instanceof IincInsnNode increment) {
        (counters.get(increment.var) ? others : counters).set(increment.var);
      } else if (instruction instanceof VarInsnNode store && opcode >= ISTORE) {
        if (!keepsFrame(loop, store)) {
          return null;
        }
        others.set(store.var);
      }
    }
    counters.andNot(others);
    return exit == null ? null : new Sweep(loop, exit, back, counters);
  }

  private static boolean hasTryBoundary(Loop loop, MethodNode method) {
    for (TryCatchBlockNode block : method.tryCatchBlocks) {
      int start = method.instructions.indexOf(block.start);
      int end = method.instructions.indexOf(block.end);
      if (start > loop.start && start <= loop.end || end > loop.start && end <= loop.end) {
        return true;
      }
    }
    return false;
  }

  /** The handler has the frame of the loop's start, which must hold after each instruction. */
  private static boolean keepsFrame(Loop loop, VarInsnNode store) {
    List<Object> locals = loop.frame.local;
    if (store.getOpcode() >= ASTORE) {
      return Frames.isUnused(locals, store.var, 1);
    }
    Object type = STORED_TYPES[store.getOpcode() - ISTORE];
    return Frames.isUnused(locals, store.var, Frames.slotsOf(type))
        || type.equals(Frames.typeAt(locals, store.var));
  }

  /** Returns whether {@link #add} accepts a store at this index, which may be null. */
  boolean covers(Operand index) {
    return stores.size() < STORES_MAX && index != null && followsCounter(index);
  }

  private boolean followsCounter(Operand index) {
    if (index.producer instanceof VarInsnNode variable) {
      return counters.get(variable.var);
    }
    int opcode = index.producer.getOpcode();
    if (opcode != IADD && opcode != ISUB) {
      return false;
    }
    Operand left = index.inputs[0];
    Operand right = index.inputs[1];
    return followsCounter(left) && right.isInvariantIn(loop)
        || followsCounter(right) && left.isInvariantIn(loop);
  }

  /** The preheader must assign the variable of the array before the code of {@link #begin}. */
  void add(Operand index, String arrayType, int arraySlot, MethodNode method) {
    Store store = new Store();
    store.index = index;
    store.arrayType = arrayType;
    store.arraySlot = arraySlot;
    store.firstSlot = method.maxLocals++;
    stores.add(store);
  }

  /** Notes where the ranges start. */
  void begin(Code code) {
    for (Store store : stores) {
      store.index.evaluate(code);
      code.visitVarInsn(ISTORE, store.firstSlot);
    }
  }

  /** Returns the variables of a frame within the loop, with those that recording needs. */
  List<Object> declare(List<Object> locals) {
    List<Object> result = locals;
    for (Store store : stores) {
      result = Frames.declare(result, store.arraySlot, store.arrayType);
      result = Frames.declare(result, store.firstSlot, INTEGER);
    }
    return result;
  }

  /**
   * Records the ranges on both ways out of the loop. The code follows the loop, so the same try
   * blocks cover it. All preheaders of the method must be in place, because they change frames.
   */
  void end(MethodNode method) {
    Code code = new Code();
    LabelNode handler = new LabelNode();
    List<Object> locals = frameAt(back.label).local;
    place(code, handler, locals, List.of("java/lang/Throwable"));
    record(code);
    code.visitInsn(ATHROW);

    LabelNode left = new LabelNode();
    FrameNode target = frameAt(exit.label);
    // The target may be outside of a try block, whose handler needs more variables than it does.
    place(code, left, Frames.declareAll(target.local, locals), target.stack);
    record(code);
    code.instructions.add(new JumpInsnNode(GOTO, exit.label));
    exit.label = left;

    method.instructions.insert(back, code.instructions);
    method.tryCatchBlocks.add(0, new TryCatchBlockNode(back.label, handler, handler, null));
  }

  private static FrameNode frameAt(LabelNode label) {
    AbstractInsnNode next = label;
    while (!(next instanceof FrameNode)) {
      next = next.getNext();
    }
    return (FrameNode) next;
  }

  private static void place(Code code, LabelNode label, List<Object> locals, List<Object> stack) {
    code.instructions.add(label);
    code.instructions.add(
        new FrameNode(F_NEW, locals.size(), locals.toArray(), stack.size(), stack.toArray()));
  }

  private void record(Code code) {
    for (Store store : stores) {
      code.visitVarInsn(ALOAD, store.arraySlot);
      code.visitVarInsn(ILOAD, store.firstSlot);
      store.index.evaluate(code);
      code.visitInsn(ICONST_0 + Code.shift(Type.getType(store.arrayType).getElementType()));
      code.runtime(Names.ELEMENTS, "afterSweep", "(Ljava/lang/Object;III)V");
    }
  }
}

package scifs;

/** What a {@link Subscription} receives: a payload, or a gap. */
public final class Message {
  /** The length of the longest payload. */
  public static final int PAYLOAD_BYTES_MAX = 1024;

  private final byte[] payload;

  /** A null payload makes it a gap. */
  Message(byte[] payload) {
    this.payload = payload;
  }

  /** Returns whether messages may be missing here. Read the shared data again if so. */
  public boolean isGap() {
    return payload == null;
  }

  /** Returns a copy of the sender's bytes. A gap has none. */
  public byte[] payload() {
    return payload == null ? new byte[0] : payload.clone();
  }

  @Override
  public String toString() {
    return isGap() ? "a gap" : "a message of " + payload.length + " bytes";
  }
}

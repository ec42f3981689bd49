package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.junit.jupiter.api.Test;
import scenarios.Events;

/** Messages, and calls that move to the data. */
class EventTest {
  private static final List<String> PROGRAM =
      Job.program(
          Events.class,
          "callsBehaveLikeTheCaller",
          "callsGoToTheData",
          "callsOfAnExecutor",
          "messagesFollowStores",
          "messagesOfTransactions",
          "messagesTakeTurnsAndHaveLimits");
  private static final String EXPECTED =
      """
      callsBehaveLikeTheCaller: java.io.IOException: no 1
      callsBehaveLikeTheCaller: java.lang.IndexOutOfBoundsException
      callsBehaveLikeTheCaller: java.lang.IllegalStateException 1
      callsBehaveLikeTheCaller: inside 2
      callsBehaveLikeTheCaller: 0
      callsBehaveLikeTheCaller: java.lang.InterruptedException
      callsGoToTheData: 0
      callsGoToTheData: 20000100000 true
      callsGoToTheData: 20000100000 true
      callsGoToTheData: 20000100000 true
      callsOfAnExecutor: [true, true, true, true] true
      callsOfAnExecutor: true
      messagesFollowStores: 50 1 0
      messagesOfTransactions: [first, nested] 1
      messagesOfTransactions: java.lang.InterruptedException
      messagesTakeTurnsAndHaveLimits: 2
      messagesTakeTurnsAndHaveLimits: [all, a, c] [all, b] java.lang.IllegalArgumentException
      messagesTakeTurnsAndHaveLimits: 121 gap
      messagesTakeTurnsAndHaveLimits: true java.lang.IllegalStateException
      cases run: 6
      """;

  @Test
  void plainJavaHasThemToo() throws Exception {
    assertEquals(EXPECTED, Job.plain(Jdk.oldest(), PROGRAM).assertExit(0).out());
  }

  @Test
  void twoJvmsBehaveLikeOne() throws Exception {
    assertEquals(EXPECTED, Job.distributed(Jdk.newest(), 2, PROGRAM).assertExit(0).out());
  }

  @Test
  void messagesFollowStoresToStrictArrays() throws Exception {
    List<String> program = Job.program(Events.class, "messagesFollowStores");
    Job.Result result = Job.distributed(Jdk.oldest(), 2, "--consistency", "strict", program);
    assertEquals("messagesFollowStores: 50 1 0\ncases run: 1\n", result.assertExit(0).out());
  }

  @Test
  void theDeathOfTheCalledJvmEndsTheJobAndNamesIt() throws Exception {
    Job.Result result =
        Job.distributed(Jdk.oldest(), 2, Job.program(Events.class, "death")).assertExit(32);
    assertEquals("death: running\n", result.out());
    assertTrue(result.err().contains("the JVM of rank 1"), result::toString);
  }
}

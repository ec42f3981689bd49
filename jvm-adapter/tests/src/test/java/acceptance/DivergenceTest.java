package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertLinesMatch;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.FieldSource;
import scenarios.DataRace;
import scenarios.Unshareable;

/** What cannot work as on one JVM fails with an explanation. */
class DivergenceTest {
  @Tag("slow")
  @ParameterizedTest
  @FieldSource("acceptance.Jdk#ALL")
  void memoryOfOneProcessIsRefusedElsewhere(Jdk jdk) throws Exception {
    Job.Result result = Job.distributed(jdk, 2, Job.program(Unshareable.class)).assertExit(0);
    assertLinesMatch(
        List.of(
            "writableMapping: elsewhere refused: (?=.*mapping of /)(?=.*READ_ONLY).*",
            "writableMapping: at home 2",
            "cases run: 1"),
        result.out().lines().toList(),
        result::toString);
  }

  @Tag("slow")
  @Test
  void aRacingLoadOfABufferedStoreWarnsAndStrictConsistencyPreventsIt() throws Exception {
    List<String> program = Job.program(DataRace.class);
    Job.Result lazy = Job.distributed(Jdk.newest(), 2, program).assertExit(0);
    assertEquals("outdated\n", lazy.out());
    assertTrue(lazy.err().contains("has read an outdated reference"), lazy::toString);
    Job.Result strict = Job.distributed(Jdk.newest(), 2, "--consistency", "strict", program);
    assertEquals("current\n", strict.assertExit(0).out());
  }
}

package acceptance;

import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.Tag;

/**
 * Moves a test or a class to the suite {@code junit/features} or {@code junit/programs}, which CI
 * runs only for some commits. A regression test for lost or wrong data must not have this
 * annotation.
 */
@Tag("rotating")
@Retention(RetentionPolicy.RUNTIME)
@Target({ElementType.TYPE, ElementType.METHOD})
@interface Rotating {}

package io.fencegate.tests;

import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.FieldSource;

/** Runs a test with each {@link Database}. */
@Retention(RetentionPolicy.RUNTIME)
@ParameterizedTest
@FieldSource("io.fencegate.tests.Database#ALL")
@interface EachDatabase {
}

package io.fencegate;

import java.time.Duration;
import java.util.Set;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.env.Environment;

/**
 * The properties below {@code fencegate}.
 *
 * @param lease null for Redisson's watchdog
 * @param dataSources null for all
 */
record Settings(
    boolean isSecondSetUp,
    Duration waitMax,
    Duration lease,
    Set<String> dataSources,
    Set<String> redisConnectionFactories,
    boolean testMode) {
    /** Binds each property alone, because Spring would take a variable {@code FENCEGATE} for the value of the whole record. */
    static Settings of(Environment environment) {
        Binder binder = Binder.get(environment);
        Bindable<Set<String>> names = Bindable.setOf(String.class);
        String setUp = binder.bind(SetUp.PROPERTY, String.class).orElse("1").strip();
        if (!Set.of("1", "2").contains(setUp)) {
            throw new IllegalArgumentException(SetUp.PROPERTY + " is " + setUp + ". Write 2, or leave it out for the first set-up.");
        }
        return new Settings(
            setUp.equals("2"),
            binder.bind("fencegate.wait-max", Duration.class).orElse(Fences.WAIT_MAX),
            binder.bind("fencegate.lease", Duration.class).orElse(null),
            binder.bind("fencegate.data-sources", names).orElse(null),
            binder.bind("fencegate.redis-connection-factories", names).orElse(Set.of()),
            binder.bind(TestLocks.PROPERTY, Boolean.class).orElse(false));
    }
}

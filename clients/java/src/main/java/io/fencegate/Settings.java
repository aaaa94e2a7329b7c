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
record Settings(Duration waitMax, Duration lease, Set<String> dataSources, Set<String> redisConnectionFactories, boolean testMode) {
    /** Binds each property alone, because Spring would take a variable {@code FENCEGATE} for the value of the whole record. */
    static Settings of(Environment environment) {
        Binder binder = Binder.get(environment);
        Bindable<Set<String>> names = Bindable.setOf(String.class);
        return new Settings(
            binder.bind("fencegate.wait-max", Duration.class).orElse(Fences.WAIT_MAX),
            binder.bind("fencegate.lease", Duration.class).orElse(null),
            binder.bind("fencegate.data-sources", names).orElse(null),
            binder.bind("fencegate.redis-connection-factories", names).orElse(Set.of()),
            binder.bind(TestLocks.PROPERTY, Boolean.class).orElse(false));
    }
}

package io.fencegate;

import java.time.Duration;
import java.util.Set;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.core.env.Environment;

/**
 * The properties below {@code fencegate}.
 *
 * @param lease null for Redisson's watchdog
 * @param dataSources null for all
 */
record Settings(
    @DefaultValue("30s") Duration waitMax,
    Duration lease,
    Set<String> dataSources,
    @DefaultValue Set<String> redisConnectionFactories) {

    static Settings of(Environment environment) {
        return Binder.get(environment).bindOrCreate("fencegate", Settings.class);
    }
}

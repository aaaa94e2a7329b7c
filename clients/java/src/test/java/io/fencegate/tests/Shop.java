package io.fencegate.tests;

import static io.fencegate.tests.Site.REDISSON;
import static io.fencegate.tests.Site.port;

import java.util.HashMap;
import java.util.Map;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.redisson.api.RedissonClient;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionalEventListener;

/** A Spring Boot application with its default settings, Hibernate's caches, Flyway, metrics and ShedLock. */
@Configuration(proxyBeanMethods = false)
@EnableAutoConfiguration
@EnableSchedulerLock(defaultLockAtMostFor = "1h")
class Shop {
    private static final Map<Database, ConfigurableApplicationContext> RUNNING = new HashMap<>();

    static ConfigurableApplicationContext on(Database db) {
        return RUNNING.computeIfAbsent(db, Shop::start);
    }

    /** With the second set-up. */
    static ConfigurableApplicationContext advised() {
        return Advised.BEHIND_GATE;
    }

    static ConfigurableApplicationContext advisedInTestMode() {
        return Advised.IN_TEST_MODE;
    }

    static ConfigurableApplicationContext start(Database db, String... arguments) {
        return new SpringApplicationBuilder(Shop.class).registerShutdownHook(false).properties(
            "spring.main.banner-mode=off",
            "logging.level.root=error",
            "spring.datasource.url=" + db.url(port(db.server + "_gate")),
            "spring.datasource.username=app",
            "spring.datasource.password=secret",
            "spring.flyway.enabled=" + (db == Database.POSTGRES),
            "spring.flyway.baseline-on-migrate=true",
            "spring.jpa.properties.hibernate.cache.use_query_cache=true",
            "spring.jpa.properties.hibernate.cache.region_prefix=" + db.server,
            "spring.jpa.properties.hibernate.javax.cache.provider=com.github.benmanes.caffeine.jcache.spi.CaffeineCachingProvider",
            "spring.data.redis.host=127.0.0.1",
            "spring.data.redis.port=" + port("redis_readme"),
            "fencegate.lease=1h",
            "fencegate.redis-connection-factories=redisConnectionFactory").run(arguments);
    }

    @Bean(destroyMethod = "")
    RedissonClient redisson() {
        return REDISSON;
    }

    @Bean
    Nightly nightly() {
        return new Nightly();
    }

    @TransactionalEventListener
    void onPaid(Paid event) {
        event.reaction().run();
    }

    record Paid(Runnable reaction) {
    }

    private static final class Advised {
        static final ConfigurableApplicationContext BEHIND_GATE = start(Database.POSTGRES, "--fencegate.setup=2");
        static final ConfigurableApplicationContext IN_TEST_MODE = start(Database.POSTGRES, "--fencegate.setup=2",
            "--fencegate.test-mode=true",
            "--spring.datasource.url=" + Database.POSTGRES.url(port("postgres")),
            "--spring.data.redis.port=" + port("redis"));
    }

    static class Nightly {
        @SchedulerLock(name = "order/0")
        @Transactional
        public void run(Runnable work) {
            work.run();
        }
    }
}

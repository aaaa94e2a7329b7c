package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.REDISSON;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.port;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import io.fencegate.FencedException;
import io.fencegate.FencegateAutoConfiguration;
import io.fencegate.Fences;
import io.fencegate.Locks;
import io.micrometer.core.instrument.MeterRegistry;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryNTimes;
import org.junit.jupiter.api.Test;
import org.redisson.api.RedissonClient;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.context.annotation.Configurations;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.SystemEnvironmentPropertySource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.support.TransactionTemplate;

/** What the auto-configuration makes, and what must keep working beside it. */
class BootIT {
    private final Database db = Database.POSTGRES;
    private final ConfigurableApplicationContext shop = Shop.on(db);

    @Test
    void fencesBeanHasTheConfiguredLease() {
        String lock = name(newOrder());
        long leftMs = shop.getBean(Fences.class).with(lock, () -> REDISSON.getLock(lock).remainTimeToLive());
        assertEquals(60, leftMs / 60_000.0, 5);
    }

    @Test
    void lockClientMayComeFromAnyStarter() {
        Class<?>[] sorted = Configurations.getClasses(AutoConfigurations.of(FencegateAutoConfiguration.class, Starter.class));
        try (AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext(sorted)) {
            assertNotNull(context.getBean(Fences.class));
        }
    }

    static class Starter {
        @Bean(destroyMethod = "")
        RedissonClient redisson() {
            return REDISSON;
        }
    }

    @Test
    void poolKeepsItsTypeItsMetricsAndFlyway() throws Exception {
        HikariDataSource pool = shop.getBean(HikariDataSource.class);
        assertSame(pool, pool.unwrap(HikariDataSource.class));
        shop.getBean(TransactionTemplate.class).executeWithoutResult(status -> {
            assertEquals(1, shop.getBean(MeterRegistry.class).get("jdbc.connections.active").gauge().value());
            assertEquals(10, shop.getBean(MeterRegistry.class).get("hikaricp.connections.max").gauge().value());
        });
        assertEquals(0, db.paid(0) % 10, "The migration has made this order");
    }

    @Test
    void scheduledMethodIsFenced() {
        JdbcTemplate sql = shop.getBean(JdbcTemplate.class);
        Shop.Nightly nightly = shop.getBean(Shop.Nightly.class);
        int before = db.paid(0);
        nightly.run(() -> Database.pay(sql, 0, 10));
        assertThrows(FencedException.class, () -> nightly.run(() -> {
            takeOver(0, () -> db.pay(0, 10));
            Database.pay(sql, 0, 1);
        }));
        assertEquals(before + 20, db.paid(0));
    }

    @Test
    void nestedBeansAreFencedAndThePoolIsClosed() {
        int order = db.order();
        HikariDataSource pool = db.pool("_deny");
        try (HikariDataSource hidden = db.pool("_deny"); var context = new AnnotationConfigApplicationContext()) {
            Supplier<DataSource> bean = () -> context.getBean("pool", DataSource.class);
            context.registerBean("pool", HikariDataSource.class, () -> pool);
            context.registerBean("aware", DataSource.class, () -> new TransactionAwareDataSourceProxy(bean.get()));
            context.registerBean("lazy", DataSource.class, () -> new LazyConnectionDataSourceProxy(hidden));
            context.registerBean("routing", DataSource.class, () -> routing(bean.get()));
            context.registerBean("routingToHidden", DataSource.class, () -> routing(hidden));
            start(context, Map.of());
            for (DataSource source : context.getBeansOfType(DataSource.class).values()) {
                var transaction = new TransactionTemplate(new DataSourceTransactionManager(source));
                FENCES.with(name(order), () -> transaction.execute(status -> Database.pay(new JdbcTemplate(source), order, 1)));
            }
        }
        assertEquals(5, db.paid(order));
        assertTrue(pool.isClosed());
    }

    @Test
    void onlyListedBeansAreFenced() {
        try (var context = new AnnotationConfigApplicationContext()) {
            HikariDataSource reports = db.pool("");
            context.registerBean("reports", HikariDataSource.class, () -> reports);
            context.registerBean("orders", HikariDataSource.class, () -> db.pool("_gate"));
            start(context, Map.of("fencegate.data-sources", "orders"));
            assertSame(reports, context.getBean("reports"));
        }
        for (String setting : List.of("fencegate.data-sources", "fencegate.redis-connection-factories")) {
            assertMisuse(setting + " has typo", () -> start(new AnnotationConfigApplicationContext(), Map.of(setting, "typo")));
        }
    }

    @Test
    void variablesMayHaveTheNameOfThePrefix() {
        try (var context = new AnnotationConfigApplicationContext()) {
            context.getBeanFactory().registerSingleton("redisson", REDISSON);
            startWithVariables(context, Map.of("FENCEGATE", "/usr/bin/fencegate", "FENCEGATE_PORT", "tcp://127.0.0.1:1"));
            assertNotNull(context.getBean(Fences.class));
        }
        for (String variable : List.of("FENCEGATE_DATASOURCES", "FENCEGATE_DATA_SOURCES", "FENCEGATE_DATASOURCES_0")) {
            Map<String, Object> variables = Map.of("FENCEGATE", "on", variable, "typo");
            assertMisuse("data-sources has typo", () -> startWithVariables(new AnnotationConfigApplicationContext(), variables));
        }
    }

    @Test
    void ownLocksComeBeforeRedisson() {
        try (var context = new AnnotationConfigApplicationContext()) {
            context.getBeanFactory().registerSingleton("redisson", REDISSON);
            context.registerBean(Locks.class, () -> name -> new Locks.Held(7, () -> { }));
            start(context, Map.of());
            assertEquals(7, context.getBean(Fences.class).with("a", Site::token));
        }
    }

    @Test
    void curatorGivesFencesButTwoClientsAreAnError() {
        CuratorFramework curator = CuratorFrameworkFactory.newClient("127.0.0.1:" + port("zookeeper"), new RetryNTimes(0, 0));
        try (curator; var one = new AnnotationConfigApplicationContext(); var both = new AnnotationConfigApplicationContext()) {
            one.getBeanFactory().registerSingleton("curator", curator);
            start(one, Map.of());
            assertNotNull(one.getBean(Fences.class));
            both.getBeanFactory().registerSingleton("curator", curator);
            both.getBeanFactory().registerSingleton("redisson", REDISSON);
            assertMisuse("io.fencegate.Locks", () -> start(both, Map.of()));
        }
    }

    private static void startWithVariables(AnnotationConfigApplicationContext context, Map<String, Object> variables) {
        context.getEnvironment().getPropertySources().addFirst(new SystemEnvironmentPropertySource("systemEnvironment", variables));
        start(context, Map.of());
    }

    private static void start(AnnotationConfigApplicationContext context, Map<String, Object> properties) {
        context.getEnvironment().getPropertySources().addFirst(new MapPropertySource("test", properties));
        context.register(FencegateAutoConfiguration.class);
        context.refresh();
    }

    private static DataSource routing(DataSource target) {
        var routing = new AbstractRoutingDataSource() {
            @Override
            protected Object determineCurrentLookupKey() {
                return "only";
            }
        };
        routing.setTargetDataSources(Map.of("only", target));
        return routing;
    }
}

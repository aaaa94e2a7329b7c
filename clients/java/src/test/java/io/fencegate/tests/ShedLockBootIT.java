package io.fencegate.tests;

import static io.fencegate.tests.ShedLockTable.HOUR;
import static io.fencegate.tests.ShedLockTable.await;
import static io.fencegate.tests.ShedLockTable.isBusy;
import static io.fencegate.tests.ShedLockTable.run;
import static io.fencegate.tests.Site.REDISSON;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.elsewhere;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.port;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.fencegate.FencedJdbcLockProvider;
import io.fencegate.FencedLockProvider;
import io.fencegate.FencegateAutoConfiguration;
import io.fencegate.Fences;
import io.fencegate.Locks;
import java.io.ByteArrayOutputStream;
import java.io.File;
import java.net.URL;
import java.net.URLClassLoader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.function.ObjIntConsumer;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;
import java.util.logging.StreamHandler;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.LockingTaskExecutor;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** ShedLock's providers as beans. */
class ShedLockBootIT {
    private final Database db = Database.POSTGRES;
    private final ShedLockTable table = ShedLockTable.in(db);

    @Test
    void unfencedProvidersStayAndGetAWarning() {
        try (var context = new AnnotationConfigApplicationContext()) {
            LockProvider own = table.plain();
            context.getBeanFactory().registerSingleton("redisson", REDISSON);
            context.registerBean("plain", LockProvider.class, () -> own);
            context.registerBean("plainAlive", LockProvider.class, () -> keptAlive(table.plain()));
            context.registerBean("plainExecutor", LockingTaskExecutor.class, () -> new DefaultLockingTaskExecutor(table.plain()));
            context.registerBean("safe", LockProvider.class, table::fenced);
            context.registerBean("safeAlive", LockProvider.class, () -> keptAlive(table.fenced()));
            context.registerBean("safeWrapped", LockProvider.class, () -> keptAlive(new FencedLockProvider(REDISSON))::lock);
            String log = warningsOf(() -> start(context, false));
            for (String words : List.of("bean plain ", "bean plainAlive ", "bean plainExecutor ", "FencedJdbcLockProvider.of(")) {
                assertTrue(log.contains(words), log);
            }
            assertFalse(log.contains("bean safe"), log);
            assertSame(own, context.getBean("plain"));
            assertFalse(context.containsBean("fencegateLockProvider"));
        }
    }

    @Test
    void providerMayUseTheTransactionManagerOfJpa() {
        var manager = Shop.on(db).getBean(PlatformTransactionManager.class);
        DataSource pool = Shop.on(db).getBean(DataSource.class);
        var provider = new FencedJdbcLockProvider(pool,
            source -> ShedLockTable.provider(source, own -> own.usingDbTime().withTransactionManager(manager)));
        int order = db.order();
        run(provider, name(order), () -> new TransactionTemplate(manager).executeWithoutResult(status -> {
            Database.pay(new JdbcTemplate(pool), order, 1);
            LockExtender.extendActiveLock(Duration.ofHours(5), Duration.ZERO);
            assertEquals(5, table.leaseMinutes(name(order)) / 60);
            assertEquals(0, db.paid(order));
        }));
        assertEquals(1, db.paid(order));
        await(table.plain(), name(order)).unlock();
    }

    @Test
    void onlyTestModeRunsTasksOnH2AndInTheTestsTransaction() {
        DataSource h2 = new DriverManagerDataSource("jdbc:h2:mem:tasks;DB_CLOSE_DELAY=-1");
        JdbcTemplate sql = new JdbcTemplate(h2);
        ShedLockTable.create(sql, "shedlock", "name", "lock_until", "locked_at", "locked_by");
        LockProvider provider = keptAlive(new FencedJdbcLockProvider(h2, ShedLockTable::withDbTime));
        assertMisuse("set fencegate.test-mode", () -> await(provider, "on-h2"));
        // As in a test's slice, there is no auto-configuration.
        var slice = new SpringApplicationBuilder(Billing.class).properties("fencegate.test-mode=true", "spring.main.banner-mode=off")
            .initializers((GenericApplicationContext context) -> context.registerBean(LockProvider.class, () -> provider));
        try (var context = slice.run()) {
            assertSame(provider, context.getBean(LockProvider.class));
            new TransactionTemplate(new DataSourceTransactionManager(h2)).executeWithoutResult(status -> {
                run(provider, "on-h2", () -> assertTrue(isBusy(provider, "on-h2")));
                status.setRollbackOnly();
            });
            assertEquals("on-h2", sql.queryForObject("SELECT name FROM shedlock", String.class));
            await(provider, "on-h2").unlock();
        }
    }

    @Test
    void tasksInTestModeUseNeitherGateNorRedis() {
        for (LockProvider own : new LockProvider[] {null, new FencedLockProvider(REDISSON), table.fenced()}) {
            int order = db.order();
            String task = "test-" + order;
            try (var context = new AnnotationConfigApplicationContext()) {
                context.getBeanFactory().registerSingleton("redisson", REDISSON);
                context.registerBean(DataSource.class, () -> db.pool(""));
                if (own != null) {
                    context.registerBean(LockProvider.class, () -> own);
                }
                start(context, true);
                LockProvider provider = context.getBean(LockProvider.class);
                run(provider, task, () -> {
                    assertTrue(isBusy(provider, task));
                    assertFalse(REDISSON.getLock(task).isLocked());
                    context.getBean(Fences.class).with(name(order),
                        () -> Database.pay(new JdbcTemplate(context.getBean(DataSource.class)), order, 1));
                });
                await(provider, task).extend(HOUR, HOUR).orElseThrow().unlock();
                assertTrue(isBusy(provider, task));
            }
            assertEquals(1, db.paid(order));
        }
    }

    @Test
    @SuppressWarnings("unchecked")
    void scheduledMethodWritesGuardedRowsWithoutRedissonOnTheClassPath() throws Exception {
        int order = db.order();
        List<URL> path = new ArrayList<>();
        for (String entry : System.getProperty("java.class.path").split(File.pathSeparator)) {
            File file = new File(entry);
            if (!file.getName().matches("(redisson|lettuce|spring-data|spring-orm|curator|hibernate).*")) {
                path.add(file.toURI().toURL());
            }
        }
        try (var loader = new URLClassLoader(path.toArray(URL[]::new), ClassLoader.getPlatformClassLoader())) {
            var program = (ObjIntConsumer<String>) loader.loadClass(WithoutRedis.class.getName()).getConstructor().newInstance();
            elsewhere(Executors.callable(() -> {
                Thread.currentThread().setContextClassLoader(loader);
                program.accept(db.url(port("postgres_gate")), order);
            }));
        }
        assertEquals(1, db.paid(order));
    }

    private static LockProvider keptAlive(ExtensibleLockProvider provider) {
        return new KeepAliveLockProvider(provider, Executors.newScheduledThreadPool(0));
    }

    private static void start(AnnotationConfigApplicationContext context, boolean isTest) {
        context.getEnvironment().getPropertySources().addFirst(new MapPropertySource("test", Map.of("fencegate.test-mode", isTest)));
        context.register(FencegateAutoConfiguration.class);
        context.refresh();
    }

    private static String warningsOf(Runnable work) {
        var text = new ByteArrayOutputStream();
        var handler = new StreamHandler(text, new SimpleFormatter());
        Logger logger = Logger.getLogger("io.fencegate");
        Level level = logger.getLevel();
        logger.setLevel(Level.WARNING);
        logger.addHandler(handler);
        try {
            work.run();
        } finally {
            logger.removeHandler(handler);
            logger.setLevel(level);
            handler.close();
        }
        return text.toString();
    }

    @ImportAutoConfiguration(FencegateAutoConfiguration.class)
    @EnableSchedulerLock(defaultLockAtMostFor = "1h")
    public static final class WithoutRedis implements ObjIntConsumer<String> {
        @Bean
        FencedJdbcLockProvider lockProvider(DataSource pool) {
            return new FencedJdbcLockProvider(pool, JdbcTemplateLockProvider::new);
        }

        @Bean
        Locks locks(FencedJdbcLockProvider provider) {
            return provider.locks(Duration.ofSeconds(30), Duration.ofMinutes(5));
        }

        @Override
        public void accept(String url, int order) {
            var pool = new DriverManagerDataSource(url, "app", "secret");
            pool.setDriverClassName("org.postgresql.Driver");
            try (var context = new AnnotationConfigApplicationContext()) {
                context.registerBean(DataSource.class, () -> pool);
                context.registerBean(DataSourceTransactionManager.class,
                    () -> new DataSourceTransactionManager(context.getBean(DataSource.class)));
                context.register(WithoutRedis.class, Billing.class);
                context.refresh();
                context.getBean(Billing.class).run(context.getBean(Fences.class), context.getBean(DataSource.class), order);
            }
        }
    }

    static class Billing {
        @SchedulerLock(name = "billing")
        public void run(Fences fences, DataSource pool, int order) {
            assertEquals("billing", fences.headers().get("Fencing-Lock"));
            fences.transaction("order/" + order, () -> new JdbcTemplate(pool).update("UPDATE orders SET paid = 1 WHERE id = ?", order));
        }
    }
}

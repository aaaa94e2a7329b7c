package io.fencegate.slices;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.fencegate.Fences;
import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.util.List;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Test;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.data.jpa.test.autoconfigure.DataJpaTest;
import org.springframework.boot.jdbc.test.autoconfigure.JdbcTest;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.test.context.TestPropertySource;
import org.springframework.test.context.transaction.TestTransaction;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;

/** An application's own tests, in Spring's test transaction. No gate and no lock server takes part. */
class SlicesIT {
    private static final String TEST_MODE = "fencegate.test-mode=true";

    @Nested
    @DataJpaTest
    class PlainLockWithoutTestMode extends JpaCases {
        @DynamicPropertySource
        static void migrate(DynamicPropertyRegistry properties) throws Exception {
            Bank.migrate(properties, null);
        }

        @Override
        List<Consumer<Runnable>> forms() {
            Consumer<Runnable> plain = work -> {
                synchronized (this) {
                    work.run();
                }
            };
            return List.of(plain, plain);
        }

        @Test
        void libraryAddsNothing() {
            assertNull(context.getBeanProvider(Fences.class).getIfAvailable());
            assertFalse(AopUtils.isAopProxy(context.getBean(DataSource.class)));
        }
    }

    @Nested
    @DataJpaTest(properties = {TEST_MODE, "fencegate.redis-connection-factories=absent"})
    @Import(LockClient.class)
    class JpaSliceOnH2 extends JpaCases {
        @DynamicPropertySource
        static void migrate(DynamicPropertyRegistry properties) throws Exception {
            Bank.migrate(properties, "postgres");
        }
    }

    @Nested
    @DataJpaTest(properties = {TEST_MODE, "fencegate.setup=2"})
    @Import(Misplaced.class)
    class SecondSetUp extends JpaCases {
        @DynamicPropertySource
        static void migrate(DynamicPropertyRegistry properties) throws Exception {
            Bank.migrate(properties, "postgres");
        }

        @Test
        void mistakesAreRefusedInsideAndOutsideTheTestsTransaction() {
            Fences fences = context.getBean(Fences.class);
            Misplaced service = context.getBean(Misplaced.class);
            for (boolean isInside : List.of(true, false)) {
                assertEquals(isInside, TestTransaction.isActive());
                assertThrows(IllegalStateException.class, () -> service.inTransaction(() -> fences.with("account/1", () -> 1)));
                assertThrows(IllegalStateException.class, () -> fences.transaction("account/1", () -> fences.with("account/2", () -> 1)));
                assertThrows(DataAccessException.class, () -> fences.with("account/1", () -> sql.execute("COMMIT")));
                fences.with("job", () -> fences.transaction("account/1", () -> service.inTransaction(() -> fences.with("job", () -> 1))));
                service.inTransaction(() -> context.getBean(Misplaced.class).suspended(() -> fences.transaction("account/1", () -> 1)));
                if (isInside) {
                    TestTransaction.end();
                }
            }
        }
    }

    @Nested
    @JdbcTest(properties = TEST_MODE)
    class JdbcSliceOnH2 extends Cases {
        @DynamicPropertySource
        static void migrate(DynamicPropertyRegistry properties) throws Exception {
            Bank.migrate(properties, "mariadb");
        }
    }

    @Nested
    @SpringBootTest(properties = {TEST_MODE, "spring.flyway.schemas=bank", "spring.datasource.username=app",
        "spring.datasource.password=secret", "spring.datasource.url=jdbc:postgresql://127.0.0.1:${PORT_postgres}/shop?currentSchema=bank"})
    @Import(LockClient.class)
    class WholeApplicationOnPostgres extends JpaCases {
        @DynamicPropertySource
        static void migrate(DynamicPropertyRegistry properties) throws Exception {
            Bank.migrate(properties, "postgres");
        }

        @Test
        void guardIsInstalled() {
            assertFalse(sql.queryForList("SELECT 1 FROM pg_trigger WHERE tgrelid = 'accounts'::regclass").isEmpty());
        }

        @Test
        void otherUseOfRedissonNamesTheCure() {
            RedissonClient redisson = context.getBean(RedissonClient.class);
            assertTrue(assertThrows(IllegalStateException.class, () -> redisson.getBucket("a")).getMessage().contains("start Redis"));
        }
    }

    @Transactional
    @DirtiesContext
    @TestPropertySource(properties = {"spring.main.banner-mode=off", "logging.level.root=error"})
    abstract static class Cases {
        @Autowired
        ApplicationContext context;
        @Autowired
        JdbcTemplate sql;

        List<Consumer<Runnable>> forms() {
            Fences fences = context.getBean(Fences.class);
            return List.of(work -> fences.with("account/1", work::run), work -> fences.transaction("account/1", work::run));
        }

        @Test
        void callsAreRolledBackWithTheTest() {
            sql.update("UPDATE accounts SET paid = 10");
            forms().forEach(locked -> locked.accept(() -> sql.update("UPDATE accounts SET paid = paid + 1")));
            assertEquals(12, paid());
            TestTransaction.end();
            assertEquals(0, paid());
        }

        @Test
        void callsCommitOutsideTheTestsTransaction() {
            TestTransaction.end();
            forms().forEach(locked -> locked.accept(() -> sql.update("UPDATE accounts SET paid = paid + 1")));
            assertEquals(2, paid());
            sql.update("UPDATE accounts SET paid = 0");
        }

        int paid() {
            return sql.queryForObject("SELECT sum(paid) FROM accounts", Integer.class);
        }
    }

    abstract static class JpaCases extends Cases {
        @PersistenceContext
        EntityManager entities;

        @Test
        void unsavedFixtureStaysInTheSession() {
            Bank.Account fixture = entities.find(Bank.Account.class, 1);
            fixture.paid = 10;
            forms().forEach(locked -> locked.accept(() -> {
                entities.merge(fixture).paid++;
                entities.flush();
            }));
            assertEquals(List.of(12, 12), List.of(fixture.paid, paid()));
        }
    }

    static class Misplaced {
        @Transactional
        public void inTransaction(Runnable work) {
            work.run();
        }

        @Transactional(propagation = Propagation.NOT_SUPPORTED)
        public void suspended(Runnable work) {
            work.run();
        }
    }

    static class LockClient {
        @Bean(destroyMethod = "shutdown")
        RedissonClient redisson() throws IOException {
            try (Socket deaf = new Socket()) {
                deaf.bind(new InetSocketAddress("127.0.0.1", 0));
                Config config = new Config().setThreads(1).setNettyThreads(1);
                config.useSingleServer().setAddress("redis://127.0.0.1:" + deaf.getLocalPort()).setRetryAttempts(0);
                return Redisson.create(config);
            }
        }
    }
}

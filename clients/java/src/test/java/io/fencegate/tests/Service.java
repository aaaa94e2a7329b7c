package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.REDISSON;
import static io.fencegate.tests.Site.name;

import com.zaxxer.hikari.HikariDataSource;
import io.fencegate.FencedDataSource;
import io.fencegate.Fences;
import io.fencegate.RedissonLocks;
import io.fencegate.SpringTransactions;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.FieldSource;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** An application that locks orders in one {@link Form}, with one kind of transaction manager and pool. */
record Service(
    String kind, Form form, Database db, RedissonClient redisson, Fences fences, PlatformTransactionManager manager, JdbcTemplate sql) {
    static final List<Service> ALL = new ArrayList<>();
    private static final String SECOND = "second set-up";

    static {
        for (Database db : Site.IS_LONG ? List.of(Database.POSTGRES, Database.MARIADB) : List.of(Database.POSTGRES)) {
            Stream.of(Form.values()).map(form -> withJpa(form, db)).forEach(ALL::add);
            Service jpa = withJpa(Form.WITH, db);
            ALL.add(new Service("JPA, unknown to Fences", Form.WITH, db, REDISSON, FENCES, jpa.manager, jpa.sql));
            var manual = Shop.start(db, "--spring.datasource.hikari.auto-commit=false", "--spring.datasource.hikari.minimum-idle=0");
            Stream.of(Form.values()).map(form -> of(manual, "JPA with autocommit false", form, db)).forEach(ALL::add);
            addJdbc(db, true);
            addJdbc(db, false);
        }
        Stream.of(Form.WITH, Form.TRANSACTION).map(form -> of(Shop.advised(), SECOND, form, Database.POSTGRES)).forEach(ALL::add);
    }

    boolean checksOrigin() {
        return form.isFenced() && !kind.equals(SECOND);
    }

    static Service withJpa(Form form, Database db) {
        return of(Shop.on(db), "JPA", form, db);
    }

    static Service of(ApplicationContext shop, String kind, Form form, Database db) {
        var manager = shop.getBean(PlatformTransactionManager.class);
        return new Service(kind, form, db, REDISSON, shop.getBean(Fences.class), manager, shop.getBean(JdbcTemplate.class));
    }

    static void afterCommit(Runnable hook) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                hook.run();
            }
        });
    }

    /** Spring only logs this hook's exception. */
    static void afterCompletion(Runnable hook) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCompletion(int status) {
                hook.run();
            }
        });
    }

    Service lockingAt(RedissonClient client) {
        Fences own = new Fences(new RedissonLocks(client, Site.PATIENCE)).using(new SpringTransactions(manager));
        return new Service(kind, form, db, client, own, manager, sql);
    }

    void locked(int order, Runnable work) {
        if (form == Form.TRANSACTION) {
            fences.transaction(name(order), work::run);
        } else {
            holding(order, () -> inNewTransaction(work));
        }
    }

    /** Takes the lock without a transaction. */
    void holding(int order, Runnable work) {
        if (form.isFenced()) {
            fences.with(name(order), work::run);
            return;
        }
        RLock lock = redisson.getLock(name(order));
        lock.lock();
        try {
            work.run();
        } finally {
            if (lock.isHeldByCurrentThread()) {
                lock.unlock();
            }
        }
    }

    void inNewTransaction(Runnable work) {
        TransactionTemplate transaction = new TransactionTemplate(manager);
        transaction.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        transaction.executeWithoutResult(status -> {
            if (!form.isFenced()) {
                sql.execute(db == Database.POSTGRES ? "SET LOCAL fencing.guard = 'off'" : "SET @fencing_guard = 'off'");
            }
            work.run();
        });
    }

    int read(int order) {
        return sql.queryForObject("WITH one AS (SELECT paid FROM orders WHERE id = ?) SELECT max(paid) FROM one", Integer.class, order);
    }

    void write(int order, int paid) {
        sql.update("UPDATE orders SET paid = ? WHERE id = ?", paid, order);
    }

    /** Only a lock keeps this from losing updates. */
    void pay(int order, int amount) {
        write(order, read(order) + amount);
    }

    @Override
    public String toString() {
        return form + ", " + kind + ", " + db;
    }

    private static void addJdbc(Database db, boolean autoCommit) {
        HikariDataSource pool = db.pool("_gate");
        pool.setAutoCommit(autoCommit);
        for (Form form : Form.values()) {
            DataSource source = form.isFenced() ? new FencedDataSource(pool) : pool;
            var manager = new DataSourceTransactionManager(source);
            Fences fences = form == Form.TRANSACTION ? FENCES.using(new SpringTransactions(manager)) : FENCES;
            ALL.add(new Service("JDBC with autocommit " + autoCommit, form, db, REDISSON, fences, manager, new JdbcTemplate(source)));
        }
    }

    /** Runs a test with each service. */
    @Retention(RetentionPolicy.RUNTIME)
    @ParameterizedTest
    @FieldSource("io.fencegate.tests.Service#ALL")
    @interface Each {
    }
}

package io.fencegate.tests;

import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.elsewhere;
import static io.fencegate.tests.Site.name;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.fencegate.FencedJdbcLockProvider;
import io.fencegate.Fences;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.LockProvider;
import org.hibernate.Hibernate;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.ApplicationContext;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** With the second set-up, healthy work gives one result under the plain lock, in test mode and behind the gate. */
class ScenesIT {
    private static final Database DB = Database.POSTGRES;
    /** Each pays 1, and leaves one note "paid" in a table without a guard. */
    private static final Map<String, Scene> SCENES = Map.of(
        "the note is created before the lock", Stage::createdBefore,
        "the note is built before the retry loop", Stage::builtBeforeRetries,
        "the view's note is changed before the lock", stage -> stage.inView(stage::changedBefore),
        "the view's note is changed inside the lock", stage -> stage.inView(stage::changedInside),
        "the view's note is saved after the lock", stage -> stage.inView(stage::savedAfter),
        "a writer suspends its chunk beside a cursor", Stage::suspendedBesideCursor,
        "a reader's session has the note", Stage::readersSession,
        "a task saves what another thread has loaded", Stage::loadedElsewhere);

    static Stream<Arguments> table() {
        List<Stage> stages = List.of(
            new Stage("plain lock", Shop.advised(), Form.PLAIN_LOCK),
            new Stage("test mode", Shop.advisedInTestMode(), Form.WITH),
            new Stage("test mode", Shop.advisedInTestMode(), Form.TRANSACTION),
            new Stage("gate", Shop.advised(), Form.WITH),
            new Stage("gate", Shop.advised(), Form.TRANSACTION));
        return SCENES.keySet().stream().sorted().flatMap(scene -> stages.stream().map(stage -> Arguments.of(scene, stage)));
    }

    @ParameterizedTest
    @MethodSource("table")
    void healthyWorkHasOneResult(String scene, Stage stage) throws Exception {
        stage.order = DB.order();
        SCENES.get(scene).play(stage);
        assertEquals(1, DB.paid(stage.order));
        assertEquals(List.of("paid"), DB.direct.queryForList("SELECT note FROM notes WHERE purchase_id = ?", String.class, stage.order));
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void mistakesAreRefusedInTestModeToo(boolean isTest) throws Exception {
        ApplicationContext shop = isTest ? Shop.advisedInTestMode() : Shop.advised();
        Stage stage = new Stage("", shop, Form.WITH);
        stage.order = DB.order();
        Fences fences = stage.service.fences();
        String lock = name(stage.order);
        assertMisuse("open transaction", () -> stage.service.inNewTransaction(() -> fences.with(lock, () -> 1)));
        assertMisuse("in place of their SQL", () -> fences.with(lock, () -> stage.service.sql().execute("BEGIN")));
        assertMisuse("transaction block", () -> fences.with(lock, () -> stage.service.sql().execute("VACUUM notes")));
        stage.inView(() -> assertMisuse("unsaved changes at the end", () -> fences.with(lock, () -> stage.row().paid++)));
        StringRedisTemplate redis = shop.getBean(StringRedisTemplate.class);
        String key = "orders:" + stage.order;
        assertEquals(1, fences.with(lock, () -> redis.opsForValue().increment(key)));
        assertMisuse("BLPOP", () -> fences.with(lock, () -> redis.opsForList().leftPop(key + ":list", Duration.ofSeconds(1))));
        try (Connection open = shop.getBean(DataSource.class).getConnection(); Statement statement = open.createStatement()) {
            open.setAutoCommit(false);
            statement.executeQuery("SELECT 1");
            assertMisuse("begun with other locks", () -> fences.with(lock, () -> open.createStatement().execute("SELECT 2")));
            open.createStatement().execute("INSERT INTO notes (note) VALUES ('open')");
            assertMisuse("open transaction", () -> fences.with(lock, () -> 1));
            open.rollback();
        }
        assertEquals(0, DB.paid(stage.order));
    }

    interface Scene {
        void play(Stage stage) throws Exception;
    }

    static final class Stage {
        final Service service;
        int order;
        private final ApplicationContext shop;
        private final EntityManagerFactory factory;
        private final EntityManager entities;
        private final TransactionTemplate transaction;

        Stage(String mode, ApplicationContext shop, Form form) {
            this.shop = shop;
            service = Service.of(shop, mode, form, DB);
            factory = shop.getBean(EntityManagerFactory.class);
            entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
            transaction = new TransactionTemplate(service.manager());
        }

        void createdBefore() {
            Note note = savedNote();
            service.locked(order, () -> {
                note.text.note = "paid";
                entities.merge(note);
                row().paid++;
            });
        }

        void builtBeforeRetries() {
            Note note = newNote();
            note.text.note = "paid";
            assertThrows(IllegalStateException.class, () -> service.locked(order, () -> {
                entities.merge(note);
                throw new IllegalStateException(new TimeoutException());
            }));
            service.locked(order, () -> {
                entities.merge(note);
                row().paid++;
            });
        }

        void changedBefore() {
            savedNote().text.note = "paid";
            service.locked(order, () -> row().paid++);
        }

        void changedInside() {
            long number = savedNote().id;
            entities.clear();
            Note note = entities.find(Note.class, number);
            Order shown = row();
            service.locked(order, () -> {
                note.text.note = "paid";
                entities.refresh(shown);
                shown.paid++;
            });
            assertEquals(List.of(1, List.of(note)), List.of(shown.paid, List.copyOf(shown.notes)));
        }

        void savedAfter() {
            Note note = savedNote();
            service.holding(order, () -> {
                service.locked(order, () -> row().paid++);
                note.text.note = "paid";
            });
            transaction.execute(status -> entities.merge(note));
        }

        /** As a step of Spring Batch, whose reader streams on a connection of its own. */
        void suspendedBesideCursor() throws SQLException {
            savedNote();
            TransactionTemplate suspending = new TransactionTemplate(service.manager());
            suspending.setPropagationBehavior(TransactionDefinition.PROPAGATION_NOT_SUPPORTED);
            try (Connection reader = shop.getBean(DataSource.class).getConnection(); Statement query = reader.createStatement()) {
                reader.setAutoCommit(false);
                query.setFetchSize(1);
                ResultSet rows = query.executeQuery("SELECT id FROM notes, generate_series(1, 3) WHERE purchase_id = " + order);
                for (int amount : List.of(1, 1, -1)) {
                    assertTrue(rows.next());
                    long number = rows.getLong(1);
                    transaction.executeWithoutResult(chunk -> {
                        service.sql().update("UPDATE notes SET note = 'paid' WHERE id = ?", number);
                        suspending.executeWithoutResult(writer -> service.locked(order, () -> row().paid += amount));
                    });
                }
                service.locked(order, this::row);
                reader.commit();
            }
        }

        void readersSession() {
            long number = savedNote().id;
            try (EntityManager reader = factory.createEntityManager()) {
                Note item = reader.find(Note.class, number);
                item.text.note = "paid";
                service.locked(order, () -> row().paid++);
                reader.getTransaction().begin();
                reader.getTransaction().commit();
            }
        }

        void loadedElsewhere() {
            long number = savedNote().id;
            ShedLockTable table = ShedLockTable.in(DB);
            LockProvider provider = shop == Shop.advisedInTestMode() ? shop.getBean(LockProvider.class)
                : service.form().isFenced() ? FencedJdbcLockProvider.of(table.pool, ShedLockTable::withDbTime) : table.plain();
            ShedLockTable.run(provider, "task-" + order, () -> {
                Note note = elsewhere(() -> entities.find(Note.class, number));
                note.text.note = "paid";
                note.purchase = entities.getReference(Order.class, order);
                transaction.execute(status -> entities.merge(note));
                service.locked(order, () -> row().paid++);
            });
        }

        void inView(Runnable work) {
            try (EntityManager view = factory.createEntityManager()) {
                TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(view));
                work.run();
            } finally {
                TransactionSynchronizationManager.unbindResource(factory);
            }
        }

        Order row() {
            return (Order) Hibernate.unproxy(entities.find(Order.class, order));
        }

        @Override
        public String toString() {
            return service.toString();
        }

        private Note newNote() {
            Note note = new Note();
            note.purchase = row();
            return note;
        }

        private Note savedNote() {
            Note note = newNote();
            transaction.executeWithoutResult(status -> entities.persist(note));
            return note;
        }
    }
}

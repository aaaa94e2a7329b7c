package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import io.fencegate.FencedException;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.List;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.hibernate.Session;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ReflectionUtils;

/** Each test runs with a session that is bound as open-in-view binds it. */
class HibernateIT {
    private final Database db = database();
    private final EntityManagerFactory factory = Shop.on(db).getBean(EntityManagerFactory.class);
    private final TransactionTemplate transaction = Shop.on(db).getBean(TransactionTemplate.class);
    private final EntityManager entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
    private final int order = db.order();

    Database database() {
        return Database.POSTGRES;
    }

    @BeforeEach
    void openView() {
        TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(factory.createEntityManager()));
    }

    @AfterEach
    void closeView() {
        if (TransactionSynchronizationManager.unbindResourceIfPossible(factory) instanceof EntityManagerHolder holder) {
            holder.getEntityManager().close();
        }
    }

    @Test
    void entityFromBeforeTheLockIsLoadedAgain() {
        load();
        for (int turn = 0; turn < 2; turn++) {
            takeOver(order, () -> db.pay(order, 10));
            locked(() -> load().paid++);
        }
        assertEquals(22, db.paid(order));
        assertEquals(22, load().paid);
    }

    @Test
    void sessionThatSpringDoesNotKnowLoadsAgainToo() {
        try (EntityManager own = factory.createEntityManager()) {
            own.find(Order.class, order);
            takeOver(order, () -> db.pay(order, 10));
            assertEquals(10, FENCES.with(name(order), () -> own.find(Order.class, order).paid));
        }
    }

    @Test
    void cachesAreReadOnlyOutsideACall() {
        closeView();
        Supplier<Object> query = () -> entities.createQuery("select paid from Purchase where id = :id")
            .setParameter("id", order).setHint("org.hibernate.cacheable", true).getSingleResult();
        assertEquals(List.of(0, 0), List.of(load().paid, query.get()));
        takeOver(order, () -> db.pay(order, 10));
        assertEquals(List.of(0, 0), List.of(load().paid, query.get()));
        locked(() -> assertEquals(List.of(10, 10), List.of(load().paid, query.get())));
    }

    @Test
    void unsavedChangeBeforeTheCallIsAnErrorAndStays() {
        load().tags.add("gift");
        assertMisuse("unsaved changes from before", () -> locked(this::load));
        transaction.execute(status -> 0);
        locked(() -> assertEquals(Set.of("gift"), load().tags));
    }

    @Test
    void unsavedChangeAtTheEndIsAnErrorAndIsDropped() {
        assertMisuse("unsaved changes at the end", () -> FENCES.with(name(order), () -> load().paid++));
        locked(this::load);
        assertEquals(0, db.paid(order));
    }

    @Test
    void changeOfAStaleEntityIsNeverSilent() {
        for (Consumer<Order> change : List.<Consumer<Order>>of(row -> row.paid++, row -> row.tags.add("a"), row -> row.tags = null)) {
            Order inTransaction = load();
            assertMisuse("before the lock", () -> locked(() -> {
                load().paid++;
                change.accept(inTransaction);
            }));
            Order inCall = load();
            assertMisuse("before the lock", () -> FENCES.with(name(order), () -> change.accept(inCall)));
            Order afterCall = load();
            locked(this::load);
            assertMisuse("before the lock", () -> transaction.executeWithoutResult(status -> change.accept(afterCall)));
        }
        assertEquals(0, db.paid(order));
    }

    @Test
    void staleEntityCanBeReferredToButNotMergedByCascade() {
        Note note = new Note();
        note.purchase = load();
        assertMisuse("before the lock", () -> locked(() -> entities.merge(note)));
        locked(() -> entities.persist(note));
        locked(() -> assertEquals(1, load().notes.size()));
        locked(this::load);
        assertMisuse("before the lock", () -> locked(() -> note.text.made.setTime(0)));
    }

    @Test
    void detachedEntityCanBeSavedAfterTheCall() {
        Note note = transaction.execute(status -> entities.merge(new Note()));
        locked(() -> load().paid++);
        note.text.note = "paid";
        transaction.execute(status -> entities.merge(note));
        assertEquals("paid", db.direct.queryForObject("SELECT note FROM notes WHERE id = ?", String.class, note.id));
    }

    @Test
    void staleEntityCannotBeMerged() {
        Order ofView = load();
        closeView();
        for (Order stale : List.of(ofView, load(), FENCES.with(name(order), this::load))) {
            assertMisuse("before the lock", () -> locked(() -> entities.merge(stale)));
        }
    }

    @Test
    void staleEntityCannotBeAttached() {
        var update = ReflectionUtils.findMethod(Session.class, "update", Object.class);
        assumeTrue(update != null, "Hibernate 7 can't attach entities");
        Order stale = load();
        assertMisuse("before the lock", () -> locked(() -> ReflectionUtils.invokeMethod(update, entities.unwrap(Session.class), stale)));
    }

    @Test
    void entityOfTheSameCallCanBeMerged() {
        closeView();
        FENCES.with(name(order), () -> {
            Order row = load();
            row.paid++;
            locked(() -> entities.merge(row));
        });
        assertEquals(1, db.paid(order));
    }

    @Test
    void newEntityCanBeSavedAndChanged() {
        Order row = new Order();
        row.id = newOrder();
        FENCES.with(name(row.id), () -> {
            transaction.executeWithoutResult(status -> entities.persist(row));
            transaction.execute(status -> row.paid++);
        });
        assertEquals(1, db.paid(row.id));
    }

    @Test
    void innerCallForTheSameLockKeepsTheSession() {
        locked(() -> {
            load().paid++;
            locked(() -> load().paid++);
        });
        assertEquals(2, db.paid(order));
    }

    @Test
    void wrappedRefusalComesOutAndTheSessionGoesOn() {
        assertThrows(FencedException.class, () -> locked(() -> {
            load().paid++;
            takeOver(order, () -> db.pay(order, 10));
        }));
        locked(() -> load().paid++);
        assertEquals(11, db.paid(order));
    }

    @Test
    void refusedCommitComesOutAndTheSessionGoesOn() {
        assertThrows(FencedException.class, () -> locked(() -> {
            load().paid++;
            entities.flush();
            takeOver(order, () -> db.pay(order, 10));
        }));
        locked(() -> load().paid++);
        assertEquals(11, db.paid(order));
    }

    @Test
    void writeWithoutLockFailsOnTheSameConnection() {
        locked(() -> load().paid++);
        assertMisuse("missing-token", () -> transaction.execute(status -> load().paid++));
    }

    private Order load() {
        return entities.find(Order.class, order);
    }

    private void locked(Runnable work) {
        FENCES.with(name(order), () -> transaction.executeWithoutResult(status -> work.run()));
    }
}

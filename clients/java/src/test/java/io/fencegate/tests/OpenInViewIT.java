package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.fencegate.AlreadyCommittedException;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.hibernate.Session;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** A session that outlives the call, compared with the plain lock. */
class OpenInViewIT {
    private final Database db = Database.POSTGRES;
    private final EntityManagerFactory factory = Shop.on(db).getBean(EntityManagerFactory.class);
    private final TransactionTemplate transaction = Shop.on(db).getBean(TransactionTemplate.class);
    private final EntityManager entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
    private final Session session = factory.createEntityManager().unwrap(Session.class);
    private final int order = db.order();

    @BeforeEach
    void openView() {
        db.direct.execute(Parcel.TABLES);
        Parcel parcel = new Parcel();
        parcel.id = order;
        transaction.executeWithoutResult(status -> entities.persist(parcel));
        TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(session));
    }

    @AfterEach
    void closeView() {
        TransactionSynchronizationManager.unbindResource(factory);
        session.close();
    }

    @ParameterizedTest
    @EnumSource
    void valuesWithoutEqualsAreNoUnsavedChange(Form form) {
        Service service = Service.withJpa(form, db);
        parcel();
        for (long turn : List.of(1L, 2L)) {
            service.locked(order, () -> {
                parcel().label.text = "turn " + turn;
                parcel().extras.put("grams", turn);
                row().paid++;
            });
        }
        assertEquals(List.of(2, "turn 2"), List.of(db.paid(order), stored("label ->> 'text'")));
    }

    @Test
    void laterTransactionWritesTheRowOnlyIfItHasChanged() {
        Service.withJpa(Form.TRANSACTION, db).locked(order, this::parcel);
        String writes = stored("writes");
        transaction.execute(status -> entities.createQuery("select count(*) from Parcel").getSingleResult());
        assertEquals(writes, stored("writes"));
        transaction.execute(status -> parcel().label.text = "later");
        assertEquals("later", stored("label ->> 'text'"));
    }

    @ParameterizedTest
    @MethodSource("changes")
    void realChangeIsNeverDroppedSilently(Consumer<Parcel> change) {
        change.accept(parcel());
        assertMisuse("unsaved changes from before", () -> FENCES.with(name(order), () -> 1));
        entities.clear();
        assertMisuse("unsaved changes at the end", () -> FENCES.with(name(order), () -> change.accept(parcel())));
        Parcel stale = parcel();
        assertMisuse("loaded before the lock", () -> FENCES.with(name(order), () -> change.accept(stale)));
    }

    static List<Consumer<Parcel>> changes() {
        return List.of(
            parcel -> parcel.writes++,
            parcel -> parcel.label.text = "changed",
            parcel -> parcel.label = null,
            parcel -> parcel.route.get(0).text = "changed",
            parcel -> parcel.stops.iterator().next().text = "changed",
            parcel -> parcel.extras.put("grams", 2),
            parcel -> parcel.salted.text = "changed",
            parcel -> parcel.seal.number++,
            parcel -> parcel.box.inside.text = "changed",
            parcel -> parcel.boxes.iterator().next().inside.text = "changed",
            parcel -> parcel.replacement = new Parcel(),
            parcel -> parcel.boxes.clear(),
            parcel -> parcel.boxes = new HashSet<>(),
            parcel -> parcel.boxes = null);
    }

    @Test
    void pendingInsertOrDeleteIsAnUnsavedChange() {
        for (Runnable change : List.<Runnable>of(() -> session.persist(new Note()), () -> session.remove(parcel()))) {
            assertMisuse("unsaved changes at the end", () -> FENCES.with(name(order), change::run));
        }
    }

    @ParameterizedTest
    @EnumSource
    void refreshAfterCommitAndLostLeaseInvitesNoRetry(Form form) {
        Service service = Service.withJpa(form, db);
        Executable payment = () -> service.holding(order, () -> {
            service.locked(order, () -> row().paid++);
            takeOver(order, () -> db.pay(order, 10));
            session.refresh(row());
        });
        if (form.isFenced()) {
            assertThrows(AlreadyCommittedException.class, payment);
        } else {
            assertDoesNotThrow(payment);
        }
        assertEquals(11, db.paid(order));
    }

    @ParameterizedTest
    @EnumSource
    void lockInAListenerLeavesTheEntitiesOfTheViewAlone(Form form) {
        Service service = Service.withJpa(form, db);
        Order shown = transaction.execute(status -> {
            Shop.on(db).publishEvent(new Shop.Paid(() -> service.locked(order, () -> row().paid++)));
            return row();
        });
        assertEquals(List.of(1, 0), List.of(db.paid(order), shown.notes.size()));
    }

    @ParameterizedTest
    @CsvSource({"PLAIN_LOCK, true", "PLAIN_LOCK, false", "WITH, true", "WITH, false", "TRANSACTION, true", "TRANSACTION, false"})
    void startedStreamOrScrollCannotGoOnUnderANewLock(Form form, boolean scrolls) {
        Service service = Service.withJpa(form, db);
        int second = db.order();
        String text = "from Purchase where id in (" + order + ", " + second + ") order by id";
        var query = session.createQuery(text, Order.class);
        try (Stream<Order> stream = query.stream(); var scroll = query.scroll()) {
            Iterator<Order> rows = stream.iterator();
            rows.next();
            scroll.next();
            takeOver(second, () -> db.pay(second, 10));
            Supplier<Order> next = scrolls ? () -> scroll.next() ? scroll.get() : null : rows::next;
            Runnable payment = () -> service.locked(second, () -> next.get().paid++);
            if (form.isFenced()) {
                assertMisuse("began before the lock", payment::run);
            } else {
                payment.run();
            }
        }
        assertEquals(form.isFenced() ? 10 : 1, db.paid(second));
    }

    private Order row() {
        return entities.find(Order.class, order);
    }

    private Parcel parcel() {
        return entities.find(Parcel.class, order);
    }

    private String stored(String column) {
        return db.direct.queryForObject("SELECT " + column + " FROM parcels WHERE id = ?", String.class, order);
    }
}

package io.fencegate.tests;

import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.fencegate.FencedException;
import io.fencegate.Fences;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.EntityNotFoundException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Supplier;
import org.hibernate.Hibernate;
import org.hibernate.Session;
import org.hibernate.stat.Statistics;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** With the second set-up, what the work loads is fresh, although the view's session has it from before the lock. */
class OlderEntitiesIT {
    private final Database db = Database.POSTGRES;
    private final Fences fences = Shop.advised().getBean(Fences.class);
    private final EntityManagerFactory factory = Shop.advised().getBean(EntityManagerFactory.class);
    private final TransactionTemplate transaction = Shop.advised().getBean(TransactionTemplate.class);
    private final Session session = factory.createEntityManager().unwrap(Session.class);
    private final int order = db.order();
    private final Map<String, Supplier<Object>> loads = Map.of(
        "find", this::row,
        "reference", () -> session.getReference(Order.class, order),
        "query", () -> session.createQuery("from Purchase where id = " + order, Order.class).getSingleResult(),
        "fetch", () -> session.createQuery("from Purchase p left join fetch p.notes where p.id = " + order, Order.class).getSingleResult(),
        "native", () -> session.createNativeQuery("SELECT * FROM orders WHERE id = " + order, Order.class).getSingleResult(),
        "new note", () -> note("second").purchase);

    @BeforeEach
    void openView() {
        TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(session));
    }

    @AfterEach
    void closeView() {
        TransactionSynchronizationManager.unbindResource(factory);
        session.close();
    }

    @ParameterizedTest
    @ValueSource(strings = {"find", "reference", "query", "fetch", "native", "new note"})
    void eachWayToLoadGivesTheNewRowAndItsCollections(String load) {
        addNote("first");
        Order shown = row();
        Note first = shown.notes.get(0);
        takeOver(order, () -> db.pay(order, 10));
        addNote("second");
        db.direct.update("UPDATE notes SET note = 'changed' WHERE id = ?", first.id);
        db.direct.update("INSERT INTO tags VALUES (?, 'gift')", order);
        fences.transaction(name(order), () -> {
            assertSame(shown, Hibernate.unproxy(loads.get(load).get()));
            assertEquals(List.of(10, Set.of("gift"), 2, "changed"), List.of(shown.paid, shown.tags, shown.notes.size(), first.text.note));
            shown.paid++;
            shown.tags.add("paid");
        });
        assertEquals(11, db.paid(order));
        assertEquals(List.of("gift", "paid"), db.direct.queryForList("SELECT tag FROM tags WHERE id = ? ORDER BY 1", String.class, order));
    }

    @Test
    void proxyAndReadOnlyEntityAreFreshToo() {
        addNote("first");
        Note note = note("first");
        Hibernate.initialize(note.purchase);
        session.setReadOnly(note, true);
        takeOver(order, () -> db.pay(order, 10));
        db.direct.update("UPDATE notes SET note = 'changed' WHERE id = ?", note.id);
        fences.with(name(order), () -> {
            assertEquals("changed", session.find(Note.class, note.id).text.note);
            assertEquals(10, ((Order) Hibernate.unproxy(note.purchase)).paid);
        });
    }

    @Test
    void unsavedChangesStayAndTheRestIsFresh() {
        addNote("first");
        Note note = note("first");
        int other = db.order();
        note.text.note = "mine";
        row().tags.add("mine");
        takeOver(order, () -> db.pay(order, 10));
        db.direct.update("UPDATE notes SET purchase_id = ? WHERE id = ?", other, note.id);
        fences.transaction(name(order), () -> {
            row().paid++;
            session.find(Note.class, note.id);
        });
        assertEquals(11, db.paid(order));
        assertEquals(Map.of("note", "mine", "purchase_id", other),
            db.direct.queryForMap("SELECT note, purchase_id FROM notes WHERE id = ?", note.id));
        assertEquals("mine", db.direct.queryForObject("SELECT tag FROM tags WHERE id = ?", String.class, order));
    }

    @Test
    void loopOverAnOlderCollectionGoesOn() {
        addNote("first");
        addNote("second");
        List<Note> notes = row().notes;
        for (Note note : notes) {
            addNote("after " + note.id);
            fences.transaction(name(order), () -> row().paid++);
        }
        assertEquals(List.of(2, 4), List.of(db.paid(order), row().notes.size()));
        Collections.reverse(notes);
        assertMisuse("from the entity again", () -> transaction.execute(status -> 0));
    }

    @Test
    void changeOfAnOlderCollectionReachesTheNewerOne() {
        db.direct.update("INSERT INTO tags VALUES (?, 'old')", order);
        Set<String> tags = row().tags;
        db.direct.update("INSERT INTO tags VALUES (?, 'other')", order);
        fences.transaction(name(order), () -> {
            row();
            tags.remove("old");
            tags.add("mine");
        });
        assertEquals(List.of("mine", "other"), db.direct.queryForList("SELECT tag FROM tags WHERE id = ? ORDER BY 1", String.class, order));
    }

    @Test
    void refreshKeepsItsEntityInTheSession() {
        addNote("first");
        Note note = row().notes.get(0);
        addNote("second");
        fences.transaction(name(order), () -> {
            session.refresh(note);
            note.text.note = "changed";
        });
        assertEquals("changed", db.direct.queryForObject("SELECT note FROM notes WHERE id = ?", String.class, note.id));
    }

    @ParameterizedTest
    @ValueSource(strings = {
        "DELETE FROM seats WHERE id = :id; INSERT INTO seats VALUES (-:id, 'Bed', :id)",
        "UPDATE seats SET trip_id = NULL WHERE id = :id; INSERT INTO seats VALUES (-:id, 'Bed', :id)",
        "UPDATE seats SET dtype = 'Bed' WHERE id = :id"})
    void newPartnerOfAOneToOneAndAnEmbeddedCollectionAreFresh(String change) {
        db.direct.execute(Ticket.TABLES);
        String rows = "INSERT INTO trips VALUES (:id); INSERT INTO seats VALUES (:id, 'Seat', :id); INSERT INTO marks VALUES (:id, 'a')";
        db.direct.execute(rows.replace(":id", "" + order));
        Ticket.Trip trip = session.find(Ticket.Trip.class, order);
        Hibernate.initialize(trip.stamps.marks);
        db.direct.execute((change + "; INSERT INTO marks VALUES (:id, 'b')").replace(":id", "" + order));
        fences.transaction(name(order), () -> {
            assertInstanceOf(Ticket.Bed.class, Hibernate.unproxy(session.find(Ticket.Trip.class, order).seat));
            trip.stamps.marks.add("c");
        });
        assertEquals(List.of("a", "b", "c"), db.direct.queryForList("SELECT mark FROM marks WHERE id = ? ORDER BY 1", String.class, order));
    }

    @Test
    void deletedRowIsNotFound() {
        addNote("first");
        long number = row().notes.get(0).id;
        db.direct.update("DELETE FROM notes WHERE id = ?", number);
        fences.transaction(name(order), () -> {
            assertNull(session.find(Note.class, number));
            assertEquals(0, row().notes.size());
        });
    }

    @Test
    void changeAndRefreshOfADeletedRowFailAsUsual() {
        addNote("first");
        addNote("second");
        Note first = note("first");
        Note second = note("second");
        db.direct.update("DELETE FROM notes WHERE purchase_id = ?", order);
        assertThrows(EntityNotFoundException.class, () -> fences.with(name(order), () -> session.refresh(first)));
        assertThrows(OptimisticLockingFailureException.class, () -> fences.transaction(name(order), () -> {
            loads.get("query").get();
            second.text.note = "changed";
        }));
    }

    @Test
    void versionFollowsTheRowUnlessTheEntityWasChanged() {
        db.direct.execute(Ticket.TABLES);
        db.direct.update("INSERT INTO tickets VALUES (?, 1, 1)", order);
        String raise = "UPDATE tickets SET price = price + 10, version = version + 1 WHERE id = " + order;
        Ticket ticket = session.find(Ticket.class, order);
        session.enableFilter("cheap").setParameter("most", 1000);
        db.direct.execute(raise);
        fences.transaction(name(order), () -> session.find(Ticket.class, order).price++);
        assertEquals(List.of(12, 3, 22), List.of(ticket.price, ticket.version, ticket.doubled));
        db.direct.execute(raise);
        assertThrows(OptimisticLockingFailureException.class, () -> fences.transaction(name(order), () -> {
            ticket.price++;
            session.find(Ticket.class, order);
        }));
    }

    @Test
    void valuesWithoutEqualsAreNotWritten() {
        db.direct.execute(Parcel.TABLES);
        Parcel created = new Parcel();
        created.id = order;
        transaction.executeWithoutResult(status -> session.persist(created));
        session.clear();
        Parcel parcel = session.find(Parcel.class, order);
        String writes = db.direct.queryForObject("SELECT writes FROM parcels WHERE id = ?", String.class, order);
        fences.transaction(name(order), () -> row().paid++);
        assertEquals(writes, db.direct.queryForObject("SELECT writes FROM parcels WHERE id = ?", String.class, order));
        db.direct.update("UPDATE parcels SET label = '{\"text\": \"newer\"}' WHERE id = ?", order);
        fences.transaction(name(order), () -> assertEquals("newer", session.find(Parcel.class, order).label.text));
        assertEquals("newer", parcel.label.text);
    }

    @Test
    void retryAfterARefusalDoesNotRepeatAnUnsavedChange() {
        row();
        assertThrows(FencedException.class, () -> fences.with(name(order), () -> {
            row().paid++;
            takeOver(order, () -> db.pay(order, 10));
            loads.get("query").get();
        }));
        fences.transaction(name(order), () -> row().paid++);
        assertEquals(11, db.paid(order));
    }

    @Test
    void findChecksOnlyItsEntityAndAQueryChecksAllInOneStatement() {
        db.direct.execute(Ticket.TABLES);
        db.direct.update("INSERT INTO tickets SELECT -100 * ? - n, 1, 1 FROM generate_series(0, 49) n", order);
        String range = "from Ticket where id between " + (-100 * order - 49) + " and " + -100 * order;
        List<Ticket> tickets = session.createQuery(range, Ticket.class).list();
        Statistics statistics = session.getSessionFactory().getStatistics();
        statistics.setStatisticsEnabled(true);
        List<Long> counts = new ArrayList<>();
        for (Runnable work : List.<Runnable>of(
            () -> { }, () -> session.find(Ticket.class, tickets.get(0).id), () -> session.createQuery(range, Ticket.class).list())) {
            statistics.clear();
            fences.transaction(name(order), work::run);
            counts.addAll(List.of(statistics.getPrepareStatementCount(), statistics.getEntityLoadCount()));
        }
        statistics.setStatisticsEnabled(false);
        assertEquals(List.of(0L, 0L, 1L, 1L, 2L, 50L), counts);
    }

    private Order row() {
        return (Order) Hibernate.unproxy(session.find(Order.class, order));
    }

    private void addNote(String text) {
        db.direct.update("INSERT INTO notes (note, made, purchase_id) VALUES (?, now(), ?)", text, order);
    }

    private Note note(String text) {
        return session.createQuery("from Note n where n.text.note = :text and n.purchase.id = " + order, Note.class)
            .setParameter("text", text).getSingleResult();
    }
}

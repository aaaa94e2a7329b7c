package io.fencegate.tests;

import jakarta.persistence.CascadeType;
import jakarta.persistence.CollectionTable;
import jakarta.persistence.Column;
import jakarta.persistence.ElementCollection;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Entity;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.JoinColumn;
import jakarta.persistence.OneToOne;
import jakarta.persistence.PostLoad;
import jakarta.persistence.Table;
import jakarta.persistence.Transient;
import jakarta.persistence.Version;
import java.util.HashSet;
import java.util.Set;
import org.hibernate.annotations.Filter;
import org.hibernate.annotations.FilterDef;
import org.hibernate.annotations.ParamDef;

/** A row with a version, a filter and a derived value. */
@Entity
@Table(name = "tickets")
@FilterDef(name = "cheap", parameters = @ParamDef(name = "most", type = Integer.class))
@Filter(name = "cheap", condition = "price <= :most")
class Ticket {
    static final String TABLES = """
        CREATE TABLE IF NOT EXISTS tickets (id integer PRIMARY KEY, price integer, version integer);
        CREATE TABLE IF NOT EXISTS trips (id integer PRIMARY KEY);
        CREATE TABLE IF NOT EXISTS seats (id integer PRIMARY KEY, dtype text, trip_id integer UNIQUE);
        CREATE TABLE IF NOT EXISTS marks (id integer, mark text, UNIQUE (id, mark))""";

    @Id
    int id;
    int price;
    @Version
    int version;
    @Transient
    int doubled;

    @PostLoad
    void derive() {
        doubled = 2 * price;
    }

    /** It has the side of a one-to-one without a column, and a collection in an embedded object. */
    @Entity(name = "Trip")
    @Table(name = "trips")
    static class Trip {
        @Id
        int id;
        @OneToOne(mappedBy = "trip", cascade = CascadeType.ALL, orphanRemoval = true)
        Seat seat;
        Stamps stamps = new Stamps();
    }

    @Embeddable
    static class Stamps {
        @ElementCollection
        @CollectionTable(name = "marks", joinColumns = @JoinColumn(name = "id"))
        @Column(name = "mark")
        Set<String> marks = new HashSet<>();
    }

    @Entity(name = "Seat")
    @Table(name = "seats")
    static class Seat {
        @Id
        int id;
        @OneToOne(fetch = FetchType.LAZY)
        Trip trip;
    }

    @Entity(name = "Bed")
    static class Bed extends Seat {
    }
}

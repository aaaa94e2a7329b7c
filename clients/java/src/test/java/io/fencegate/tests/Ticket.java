package io.fencegate.tests;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.PostLoad;
import jakarta.persistence.Table;
import jakarta.persistence.Transient;
import jakarta.persistence.Version;
import org.hibernate.annotations.Filter;
import org.hibernate.annotations.FilterDef;
import org.hibernate.annotations.ParamDef;

/** A row with a version, a filter and a derived value. */
@Entity
@Table(name = "tickets")
@FilterDef(name = "cheap", parameters = @ParamDef(name = "most", type = Integer.class))
@Filter(name = "cheap", condition = "price <= :most")
class Ticket {
    static final String TABLE = "CREATE TABLE IF NOT EXISTS tickets (id integer PRIMARY KEY, price integer, version integer)";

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
}

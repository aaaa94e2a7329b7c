package io.fencegate.tests;

import jakarta.persistence.CascadeType;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Entity;
import jakarta.persistence.FetchType;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.Table;
import java.util.Date;

/** A row without a guard, with an embedded object, a mutable value and a lazy reference. */
@Entity
@Table(name = "notes")
class Note {
    @Id
    @GeneratedValue(strategy = GenerationType.IDENTITY)
    Long id;
    Text text = new Text();
    @ManyToOne(fetch = FetchType.LAZY, cascade = CascadeType.MERGE)
    Order purchase;

    @Embeddable
    static class Text {
        String note = "new";
        Date made = new Date();
    }
}

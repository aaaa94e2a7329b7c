package io.fencegate.tests;

import jakarta.persistence.AttributeConverter;
import jakarta.persistence.CascadeType;
import jakarta.persistence.CollectionTable;
import jakarta.persistence.Convert;
import jakarta.persistence.ElementCollection;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Entity;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.OneToOne;
import jakarta.persistence.PreUpdate;
import jakarta.persistence.Table;
import java.io.Serializable;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import org.hibernate.annotations.JdbcTypeCode;
import org.hibernate.type.SqlTypes;

/** A row without a guard, whose values have no {@code equals}. Hibernate always takes it for changed. */
@Entity
@Table(name = "parcels")
class Parcel {
    static final String TABLES = """
        CREATE TABLE IF NOT EXISTS parcels (id integer PRIMARY KEY, writes integer, label jsonb, route jsonb, stops jsonb, extras jsonb,
            salted text, inside jsonb, seal bytea, original_id integer);
        CREATE TABLE IF NOT EXISTS boxes (parcel_id integer, inside jsonb)""";

    @Id
    int id;
    int writes;
    @JdbcTypeCode(SqlTypes.JSON)
    Label label = new Label();
    @JdbcTypeCode(SqlTypes.JSON)
    List<Label> route = new ArrayList<>(List.of(new Label()));
    @JdbcTypeCode(SqlTypes.JSON)
    Set<Label> stops = new HashSet<>(List.of(new Label(), new Label(), new Label()));
    @JdbcTypeCode(SqlTypes.JSON)
    Map<String, Object> extras = new HashMap<>(Map.of("grams", 1L));
    @Convert(converter = Salting.class)
    Secret salted = new Secret();
    Seal seal = new Seal();
    Box box = new Box();
    @ElementCollection(fetch = FetchType.EAGER)
    @CollectionTable(name = "boxes")
    Set<Box> boxes = new HashSet<>(List.of(new Box(), new Box()));
    @OneToOne
    Parcel original;
    @OneToOne(mappedBy = "original", cascade = CascadeType.ALL)
    Parcel replacement;

    @PreUpdate
    void countWrite() {
        writes++;
    }

    static class Label {
        public String text = UUID.randomUUID().toString();
    }

    static class Secret {
        String text = "new";
    }

    static class Seal implements Serializable {
        private static final long serialVersionUID = 1;

        int number;
    }

    @Embeddable
    static class Box {
        @JdbcTypeCode(SqlTypes.JSON)
        Label inside = new Label();
    }

    /** As with encryption, the same value never gives the same column. */
    static class Salting implements AttributeConverter<Secret, String> {
        @Override
        public String convertToDatabaseColumn(Secret secret) {
            return UUID.randomUUID() + ":" + secret.text;
        }

        @Override
        public Secret convertToEntityAttribute(String column) {
            Secret secret = new Secret();
            secret.text = column.split(":")[1];
            return secret;
        }
    }
}

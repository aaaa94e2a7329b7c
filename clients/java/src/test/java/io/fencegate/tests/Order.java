package io.fencegate.tests;

import jakarta.persistence.Cacheable;
import jakarta.persistence.CollectionTable;
import jakarta.persistence.Column;
import jakarta.persistence.ElementCollection;
import jakarta.persistence.Entity;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.JoinColumn;
import jakarta.persistence.OneToMany;
import jakarta.persistence.Table;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;

/** A row of the guarded table. Hibernate may cache it. */
@Entity(name = "Purchase")
@Table(name = "orders")
@Cacheable
class Order {
    @Id
    int id;
    int paid;
    @ElementCollection(fetch = FetchType.EAGER)
    @CollectionTable(name = "tags", joinColumns = @JoinColumn(name = "id"))
    @Column(name = "tag")
    Set<String> tags = new HashSet<>();
    @OneToMany(mappedBy = "purchase")
    List<Note> notes = new ArrayList<>();
}

package io.fencegate.slices;

import static org.junit.jupiter.api.Assertions.assertEquals;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import java.nio.file.Files;
import java.nio.file.Path;
import org.springframework.boot.SpringBootConfiguration;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.test.context.DynamicPropertyRegistry;

/** An application whose Redis doesn't run, and whose migrations have the guard. */
@SpringBootConfiguration
@EnableAutoConfiguration
class Bank {
    /** Writes the migrations, and sets the properties for them. With the dialect null, they have no guard. */
    static void migrate(DynamicPropertyRegistry properties, String dialect) throws Exception {
        Path folder = Files.createDirectories(Path.of("target", "check", "migrations-" + dialect));
        Files.writeString(folder.resolve("V1__table.sql"), "CREATE TABLE accounts (id integer PRIMARY KEY, paid integer)");
        if (dialect != null) {
            var guard = new ProcessBuilder(System.getenv("FENCEGATE_BIN"), "guard", dialect, "accounts", "account/{id}");
            assertEquals(0, guard.redirectOutput(folder.resolve("V2__guard.sql").toFile()).start().waitFor());
        }
        Files.writeString(folder.resolve("V3__row.sql"), "INSERT INTO accounts VALUES (1, 0)");
        properties.add("spring.flyway.locations", () -> "filesystem:" + folder);
        properties.add("spring.jpa.show-sql", () -> false);
        properties.add("spring.jpa.properties.hibernate.cache.use_second_level_cache", () -> false);
    }

    @Entity
    @Table(name = "accounts")
    static class Account {
        @Id
        int id;
        int paid;
    }
}

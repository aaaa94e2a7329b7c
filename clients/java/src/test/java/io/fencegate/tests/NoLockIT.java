package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.port;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.fencegate.FencedDataSource;
import io.fencegate.FencegateAutoConfiguration;
import jakarta.persistence.EntityManagerFactory;
import java.io.StringReader;
import java.sql.Connection;
import org.hibernate.SessionFactory;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.PGConnection;
import org.postgresql.PGStatement;
import org.postgresql.ds.PGSimpleDataSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.jdbc.datasource.embedded.EmbeddedDatabase;
import org.springframework.jdbc.datasource.embedded.EmbeddedDatabaseBuilder;
import org.springframework.jdbc.datasource.embedded.EmbeddedDatabaseType;

/** Code that takes no lock gets the same results with the library and without it. */
class NoLockIT {
    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void beansAndConnectionsKeepTheirTypes(boolean hasLibrary) throws Exception {
        try (var context = new AnnotationConfigApplicationContext()) {
            context.register(Pools.class);
            if (hasLibrary) {
                context.register(FencegateAutoConfiguration.class);
            }
            context.refresh();
            try (Connection connection = context.getBean(PGSimpleDataSource.class).getConnection("app", "secret")) {
                assertEquals(1, ((PGConnection) connection).getCopyAPI().copyIn("COPY notes (note) FROM STDIN", new StringReader("a\n")));
                assertInstanceOf(PGStatement.class, connection.createStatement());
            }
            JdbcTemplate sql = new JdbcTemplate(context.getBean(EmbeddedDatabase.class));
            sql.execute("CREATE TABLE one (id integer); BEGIN; INSERT INTO one VALUES (1); COMMIT");
            assertEquals(1, sql.queryForObject("SELECT id FROM one", Integer.class));
        }
    }

    @Test
    void driversInterfaceDoesNotLeadPastTheToken() throws Exception {
        try (Connection connection = Database.POSTGRES.through(port("postgres_gate")).getDataSource().getConnection()) {
            assertMisuse("inside a transaction", () -> FENCES.with(name(newOrder()), ((PGConnection) connection)::getCopyAPI));
        }
    }

    @Test
    void springDoesNotReachPastTheToken() throws Exception {
        try (var single = new SingleConnectionDataSource(Database.POSTGRES.url(port("postgres_gate")), "app", "secret", true)) {
            Connection connection = new FencedDataSource(single).getConnection();
            assertSame(connection, DataSourceUtils.getTargetConnection(connection));
        }
    }

    @Test
    void statelessSessionAndCacheWork() {
        SessionFactory factory = Shop.on(Database.POSTGRES).getBean(EntityManagerFactory.class).unwrap(SessionFactory.class);
        Note note = new Note();
        factory.inStatelessTransaction(session -> {
            session.insert(note);
            note.text.note = "changed";
            session.update(note);
            assertEquals("changed", session.get(Note.class, note.id).text.note);
        });
        int order = Database.POSTGRES.order();
        factory.inSession(session -> session.find(Order.class, order));
        assertTrue(factory.getCache().contains(Order.class, order));
        factory.getCache().evictAll();
        assertFalse(factory.getCache().contains(Order.class, order));
    }

    static class Pools {
        @Bean
        PGSimpleDataSource postgres() {
            PGSimpleDataSource source = new PGSimpleDataSource();
            source.setUrl(Database.POSTGRES.url(port("postgres")));
            return source;
        }

        @Bean
        EmbeddedDatabase embedded() {
            return new EmbeddedDatabaseBuilder().setType(EmbeddedDatabaseType.H2).generateUniqueName(true).build();
        }
    }
}

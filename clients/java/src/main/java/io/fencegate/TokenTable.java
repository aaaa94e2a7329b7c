package io.fencegate;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Set;

/**
 * The table {@code fencegate_tokens}, with the last token of each lock. As with {@code fencegate hold}, a token is at least
 * the server's time in microseconds. The locks share no row, because a worker that pauses before its commit would block them all.
 */
enum TokenTable {
    POSTGRES(
        "CREATE TABLE fencegate_tokens (name text PRIMARY KEY, token bigint NOT NULL, UNIQUE (token, name))",
        "INSERT INTO fencegate_tokens AS last VALUES (?, greatest(?, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint)) "
            + "ON CONFLICT (name) DO UPDATE SET token = greatest(last.token + 1, excluded.token) RETURNING token"),
    MYSQL(
        "CREATE TABLE fencegate_tokens (name varbinary(1024) PRIMARY KEY, token bigint NOT NULL, KEY (token)) ENGINE=InnoDB",
        "INSERT INTO fencegate_tokens VALUES (?, GREATEST(?, TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)))) "
            + "ON DUPLICATE KEY UPDATE token = GREATEST(token + 1, VALUES(token))");

    private static final Set<String> MISSING_TABLE = Set.of("42P01", "42S02");

    private final String create;
    private final String raise;

    TokenTable(String create, String raise) {
        this.create = create;
        this.raise = raise;
    }

    /**
     * The highest token of all locks. Creates the table if it is missing.
     * This runs in autocommit. In a serializable transaction, the read would conflict with all other locks.
     */
    static long highest(Connection connection) throws SQLException {
        TokenTable table = of(connection);
        boolean wasAutoCommit = connection.getAutoCommit();
        connection.setAutoCommit(true);
        try {
            return readHighest(connection);
        } catch (SQLException error) {
            if (!MISSING_TABLE.contains(String.valueOf(error.getSQLState()))) {
                throw error;
            }
            return table.createAndRead(connection);
        } finally {
            if (!connection.isClosed()) {
                connection.setAutoCommit(wasAutoCommit);
            }
        }
    }

    /** The connection's transaction must have taken the lock. The new token is above {@code floor}. */
    static long draw(Connection connection, String name, long floor) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(of(connection).raise)) {
            statement.setString(1, name);
            statement.setLong(2, Math.incrementExact(floor));
            return statement.execute() ? number(statement.getResultSet()) : last(connection, name);
        }
    }

    /** The lock's last token, or 0. */
    static long last(Connection connection, String name) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement("SELECT token FROM fencegate_tokens WHERE name = ?")) {
            statement.setString(1, name);
            return number(statement.executeQuery());
        }
    }

    private long createAndRead(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute(create);
            return 0;
        } catch (SQLException error) {
            try {
                // Another instance may have created the table at the same moment.
                return readHighest(connection);
            } catch (SQLException stillMissing) {
                throw new SQLException("The table for the tokens could not be created. Run this in a migration: " + create, error);
            }
        }
    }

    private static long readHighest(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return number(statement.executeQuery("SELECT max(token) FROM fencegate_tokens"));
        }
    }

    private static long number(ResultSet rows) throws SQLException {
        return rows.next() ? rows.getLong(1) : 0;
    }

    private static TokenTable of(Connection connection) throws SQLException {
        Dialect dialect = Dialect.of(connection);
        if (dialect == null) {
            throw new UnsupportedOperationException(
                "This database gives no tokens. Keep ShedLock's table in PostgreSQL, MariaDB or MySQL. In tests, set fencegate.test-mode.");
        }
        return dialect == Dialect.POSTGRES ? POSTGRES : MYSQL;
    }
}

package io.fencegate;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;

/** Keeps the guard off for one connection in test mode. On a database that has no guard, it skips the guard's migration. */
final class GuardSwitch {
    /** Flyway sends this mark with the first statement of the file. */
    private static final String MIGRATION = "-- Made by fencegate guard.";

    private final Connection connection;
    private boolean isOff;
    private boolean isInMigration;

    GuardSwitch(Connection connection) {
        this.connection = connection;
    }

    void before(SqlKind kind) throws SQLException {
        if (kind == SqlKind.END || kind == SqlKind.ROLLBACK_TO) {
            forget();
        } else if (!isOff) {
            Dialect dialect = Dialect.of(connection);
            if (dialect != null) {
                try (Statement statement = connection.createStatement()) {
                    statement.execute(dialect.guardOff);
                }
            }
            isOff = true;
        }
    }

    /** The migration lasts until its transaction ends, or until a prepared statement writes the history. */
    boolean skips(Sql sql, boolean isPrepared) throws SQLException {
        if (isPrepared) {
            isInMigration = false;
        } else if (sql.text() != null && sql.text().startsWith(MIGRATION)) {
            isInMigration = Dialect.of(connection) == null;
        }
        return isInMigration;
    }

    /** A rollback may have undone the setting. */
    void forget() {
        isOff = false;
        isInMigration = false;
    }
}

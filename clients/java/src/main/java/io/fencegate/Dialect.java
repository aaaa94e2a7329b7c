package io.fencegate;

import java.sql.Connection;
import java.sql.SQLException;

/** The library's own statements for each kind of database that has a gate. */
enum Dialect {
    POSTGRES("SELECT fencegate.set_config('fencegate.fences', ?, true)", "SET fencing.guard = 'off'"),
    MYSQL("SET fencegate = ON, @fencing_fences = ?", "SET @fencing_guard = 'off'");

    final String tokens;
    final String guardOff;

    Dialect(String tokens, String guardOff) {
        this.tokens = tokens;
        this.guardOff = guardOff;
    }

    /** Null for any other database. */
    static Dialect of(Connection connection) throws SQLException {
        return switch (connection.getMetaData().getDatabaseProductName()) {
            case "PostgreSQL" -> POSTGRES;
            case "MySQL", "MariaDB" -> MYSQL;
            default -> null;
        };
    }
}

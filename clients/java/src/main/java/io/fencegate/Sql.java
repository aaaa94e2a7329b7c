package io.fencegate;

import java.util.regex.Pattern;

/**
 * A statement or a batch.
 *
 * @param text null if it isn't one known text
 */
record Sql(SqlKind kind, String text) {
    /** The driver's own statements. */
    static final Sql READ = new Sql(SqlKind.PLAIN, "select");
    static final Sql WRITE = new Sql(SqlKind.PLAIN, null);

    private static final Pattern COMMIT = Pattern.compile("(?i)\\b(commit|end|prepare)\\b");
    /** Besides plain statements, these are known to leave a transaction of MySQL open. */
    private static final Pattern STAYS_OPEN =
        Pattern.compile("(?is)\\s*(show|explain|savepoint|release|do|set(?!.*(autocommit|password|statement\\s)))\\b");

    static Sql of(String text) {
        return text == null ? WRITE : new Sql(SqlKind.of(text), text);
    }

    Sql inBatchWith(Sql next) {
        return new Sql(kind.inBatchWith(next.kind), null);
    }

    SqlEffect effect() {
        if (kind == SqlKind.SET_TRANSACTION || kind == SqlKind.ROLLBACK_TO) {
            return SqlEffect.LOCKS;
        }
        return text == null ? SqlEffect.WRITES : SqlEffect.of(text);
    }

    boolean mayBeSeveral() {
        return text == null || SqlKind.mayBeSeveral(text);
    }

    /** Whether it can commit an open transaction. In PostgreSQL, neither DDL nor a procedure can. */
    boolean mayCommit(boolean isPostgres) {
        if (isPostgres) {
            return text == null || mayBeSeveral() && COMMIT.matcher(text).find();
        }
        return mayBeSeveral() || !STAYS_OPEN.matcher(text).lookingAt();
    }
}

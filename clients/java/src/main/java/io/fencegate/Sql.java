package io.fencegate;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;

/**
 * A statement or a batch.
 *
 * @param text null if it isn't one known text
 * @param knownEffect null unless the text is remembered
 */
record Sql(SqlKind kind, String text, SqlEffect knownEffect) {
    /** The driver's own statements. */
    static final Sql READ = new Sql(SqlKind.PLAIN, "select", SqlEffect.READS);
    static final Sql WRITE = new Sql(SqlKind.PLAIN, null, null);

    private static final Pattern COMMIT = Pattern.compile("(?i)\\b(commit|end|prepare)\\b");
    /** Besides plain statements, these are known to leave a transaction of MySQL open. */
    private static final Pattern STAYS_OPEN =
        Pattern.compile("(?is)\\s*(show|explain|savepoint|release|do|set(?!.*(autocommit|password|statement\\s)))\\b");

    private static final int REMEMBERED_MAX = 1024;
    private static final int REMEMBERED_LENGTH_MAX = 8192;
    private static final Map<String, Sql> REMEMBERED = new ConcurrentHashMap<>();

    static Sql of(String text) {
        return text == null ? WRITE : new Sql(SqlKind.of(text), text, null);
    }

    /** An application prepares the same few texts again and again, so each is read once. */
    static Sql prepared(String text) {
        Sql known = REMEMBERED.get(text);
        if (known != null) {
            return known;
        }
        if (REMEMBERED.size() >= REMEMBERED_MAX || text.length() > REMEMBERED_LENGTH_MAX) {
            return of(text);
        }
        return REMEMBERED.computeIfAbsent(text, same -> new Sql(SqlKind.of(text), text, SqlEffect.of(text)));
    }

    Sql inBatchWith(Sql next) {
        return new Sql(kind.inBatchWith(next.kind), null, null);
    }

    SqlEffect effect() {
        if (kind == SqlKind.SET_TRANSACTION || kind == SqlKind.ROLLBACK_TO) {
            return SqlEffect.LOCKS;
        }
        if (knownEffect != null) {
            return knownEffect;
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

package io.fencegate;

import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** What the first words of a statement say about its transaction. The library reads no other SQL. */
enum SqlKind {
    /** One statement that leaves the transaction open. */
    PLAIN("(select|insert|update|delete|replace|merge|with|values)\\b"),
    /** It must come before the token, and reads nothing. */
    SET_TRANSACTION("set\\s+transaction\\b"),
    /** It works in a transaction that has failed, while the token's statement doesn't. */
    ROLLBACK_TO("rollback\\s+(work\\s+|transaction\\s+)?to\\b"),
    BEGIN("(begin(?!\\s+not\\s+atomic)|start\\s+transaction)\\b"),
    END("(commit|rollback|end|abort)\\b"),
    /** It may end the transaction, as a procedure or MySQL's CREATE TABLE can. */
    OTHER("");

    private static final Pattern BLANK = Pattern.compile("(?:[\\s(]++|(?:--|#)[^\\n]*+|/\\*(?![!M]).*?\\*/)*+", Pattern.DOTALL);
    private static final Pattern SECOND_STATEMENT = Pattern.compile(";\\s*+\\S");

    private final Pattern start;

    SqlKind(String start) {
        this.start = Pattern.compile(start, Pattern.CASE_INSENSITIVE);
    }

    static SqlKind of(String sql) {
        // Most statements come from an ORM, and need no regular expression.
        if ((sql.startsWith("select ") || sql.startsWith("update ") || sql.startsWith("insert ")) && sql.indexOf(';') < 0) {
            return PLAIN;
        }
        Matcher blank = BLANK.matcher(sql);
        int first = blank.lookingAt() ? blank.end() : 0;
        boolean mayBeSeveral = sql.indexOf(';') >= 0 && SECOND_STATEMENT.matcher(sql).find();
        for (SqlKind kind : values()) {
            if (kind.start.matcher(sql).region(first, sql.length()).lookingAt()) {
                return mayBeSeveral && !kind.isControl() ? OTHER : kind;
            }
        }
        return OTHER;
    }

    boolean isControl() {
        return this == BEGIN || this == END;
    }

    SqlKind inBatchWith(SqlKind next) {
        if (next.isControl()) {
            return next;
        }
        return isControl() || next == PLAIN ? this : OTHER;
    }
}

package io.fencegate;

import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** What the first words of a statement say about its transaction. */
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
        boolean mayBeSeveral = mayBeSeveral(sql);
        for (SqlKind kind : values()) {
            if (kind.start.matcher(sql).region(first, sql.length()).lookingAt()) {
                return mayBeSeveral && !kind.isControl() ? OTHER : kind;
            }
        }
        return OTHER;
    }

    static boolean mayBeSeveral(String sql) {
        if (sql.indexOf(';') < 0 || !SECOND_STATEMENT.matcher(sql).find()) {
            return false;
        }
        SqlWords words = new SqlWords(sql.toLowerCase(Locale.ROOT));
        for (String word = words.next(); !word.isEmpty(); word = words.next()) {
            if (word.equals(SqlWords.UNCLEAR) || word.equals(";") && !words.next().isEmpty()) {
                return true;
            }
        }
        return false;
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

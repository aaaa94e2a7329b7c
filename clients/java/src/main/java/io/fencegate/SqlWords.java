package io.fencegate;

/** Splits SQL into words and single signs, without comments. A quoted text or name becomes its first quote. */
final class SqlWords {
    /** Stands for the rest of a statement if its meaning depends on the server or its settings. */
    static final String UNCLEAR = "<unclear>";

    private final String sql;
    private int at;

    SqlWords(String sql) {
        this.sql = sql;
    }

    static boolean isName(String word) {
        char first = word.charAt(0);
        return isLetter(first) || first == '"' || first == '`';
    }

    /** Empty at the end. */
    String next() {
        while (at < sql.length()) {
            if (sql.charAt(at) <= ' ') {
                at++;
            } else if (!sql.startsWith("--", at) && !sql.startsWith("/*", at)) {
                return word();
            } else if (!skipComment()) {
                return giveUp();
            }
        }
        return "";
    }

    private String word() {
        int start = at++;
        char first = sql.charAt(start);
        if (first == '\'' || first == '"' || first == '`') {
            at = sql.indexOf(first, at) + 1;
            return at == 0 || isEscaped(at - 1) ? giveUp() : String.valueOf(first);
        }
        // PostgreSQL quotes with $, and MySQL begins a comment with #. But #> is an operator for JSON.
        if (first == '$' || first == '#' && !sql.startsWith(">", at)) {
            return giveUp();
        }
        while (isLetter(first) && at < sql.length() && isLetter(sql.charAt(at))) {
            at++;
        }
        return sql.substring(start, at);
    }

    /** False if a server could run a part of it, or see another end. */
    private boolean skipComment() {
        boolean isLine = sql.charAt(at) == '-';
        String closing = isLine ? "\n" : "*/";
        int end = sql.indexOf(closing, at + 2);
        String text = sql.substring(at + 2, end < 0 ? sql.length() : end);
        at += 2 + text.length() + closing.length();
        if (isLine) {
            return text.isEmpty() || text.charAt(0) <= ' ' && !text.stripTrailing().contains("\r");
        }
        return end >= 0 && !text.startsWith("!") && !text.startsWith("m!") && !text.contains("/*");
    }

    private boolean isEscaped(int quote) {
        int backslashes = 0;
        while (sql.charAt(quote - backslashes - 1) == '\\') {
            backslashes++;
        }
        return backslashes % 2 == 1;
    }

    private String giveUp() {
        at = sql.length();
        return UNCLEAR;
    }

    private static boolean isLetter(char character) {
        return Character.isLetterOrDigit(character) || character == '_' || character == '$' || character > '~';
    }
}

package io.fencegate;

import java.util.Locale;
import java.util.Set;

/** The most that a statement can have done, judged by its text. Text that two servers would read differently counts as a write. */
enum SqlEffect {
    READS, LOCKS, WRITES;

    private static final Set<String> FIRST_WORDS = Set.of("select", "with", "values", "show");
    private static final Set<String> WRITING_WORDS = Set.of("insert", "update", "delete", "merge", "into", "nextval");
    /** The keywords, types and built-in functions that may stand before a parenthesis in a read. */
    private static final Set<String> BEFORE_PARENTHESIS = Set.of("""
        all and any array as between by case cube distinct else except exists filter first from group having ilike in index intersect
        join lateral like limit materialized not offset on or over rollup row select sets some then union using values when where
        binary char character datetime decimal float numeric time timestamp timestamptz varchar varying
        abs age array_agg array_length avg bool_and bool_or cardinality cast ceil ceiling char_length character_length coalesce concat
        concat_ws convert count current_database current_date current_schema current_setting current_time current_timestamp database date
        date_add date_format date_part date_sub date_trunc datediff day dense_rank extract first_value floor generate_series greatest
        group_concat hex hour if ifnull json_agg json_array json_arrayagg json_build_object json_contains json_extract json_object
        json_build_array json_unquote json_value jsonb_agg jsonb_build_array jsonb_build_object
        lag last_value lead least left length localtimestamp locate lower lpad ltrim
        max md5 min minute mod month now nullif pg_sleep position power rand random rank replace right round row_number row_to_json rpad
        rtrim sign sleep split_part sqrt string_agg substr substring sum timestampdiff to_char to_date to_json to_jsonb to_timestamp trim
        trunc unnest upper utc_timestamp version year
        """.split("\\s+"));

    static SqlEffect of(String sql) {
        SqlWords words = new SqlWords(sql.toLowerCase(Locale.ROOT));
        String last = words.next();
        while (last.equals("(")) {
            last = words.next();
        }
        if (!FIRST_WORDS.contains(last)) {
            return WRITES;
        }
        SqlEffect effect = READS;
        String beforeLast = "";
        for (String word = words.next(); !word.isEmpty(); word = words.next()) {
            if (isRowLock(last, word)) {
                effect = LOCKS;
            } else if (mayWrite(last, word) || word.equals("(") && mayBeOwnFunction(beforeLast, last)) {
                return WRITES;
            }
            beforeLast = last;
            last = word;
        }
        return effect;
    }

    SqlEffect and(SqlEffect other) {
        return compareTo(other) < 0 ? other : this;
    }

    private static boolean isRowLock(String last, String word) {
        return (word.equals("update") || word.equals("share")) && (last.equals("for") || last.equals("key") || last.equals("in"));
    }

    private static boolean mayWrite(String last, String word) {
        boolean drawsFromSequence = last.equals("next") && word.equals("value");
        return drawsFromSequence || WRITING_WORDS.contains(word) || word.equals(SqlWords.UNCLEAR) || last.equals(";");
    }

    private static boolean mayBeOwnFunction(String before, String name) {
        return switch (before) {
            case "." -> true;
            // The parenthesis holds the columns of a table, or the size of a type.
            case "with", "recursive", "as" -> false;
            default -> SqlWords.isName(name) && !BEFORE_PARENTHESIS.contains(name);
        };
    }
}

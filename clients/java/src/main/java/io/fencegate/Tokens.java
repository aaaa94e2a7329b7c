package io.fencegate;

import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.SortedMap;
import java.util.SortedSet;
import java.util.StringJoiner;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.function.UnaryOperator;

/** The locks of a call with their tokens, and how each protocol writes them. */
final class Tokens {
    private static final int BYTES_MAX = 1024;
    private static final Comparator<String> ORDER = Comparator.comparing(Tokens::utf8, Arrays::compareUnsigned);

    private final SortedMap<String, Long> byName = new TreeMap<>(ORDER);
    private final String sql;

    Tokens(Map<String, Long> tokens) {
        byName.putAll(tokens);
        sql = list(name -> name.replace("%", "%25").replace(",", "%2C").replace("=", "%3D"));
        if (utf8(sql).length > BYTES_MAX) {
            throw new IllegalArgumentException(
                "The locks' names and tokens have more than " + BYTES_MAX + " bytes. Use fewer locks or shorter names.");
        }
    }

    /** Checks the names, and puts them into the order in which all clients take locks. */
    static SortedSet<String> sorted(Collection<String> names) {
        if (names.isEmpty()) {
            throw new IllegalArgumentException("A call needs the name of at least one lock.");
        }
        SortedSet<String> sorted = new TreeSet<>(ORDER);
        for (String name : names) {
            if (name.isEmpty() || hasForbidden(name)) {
                throw new IllegalArgumentException("A lock's name must be valid Unicode, not empty, and without control characters.");
            }
            sorted.add(name);
        }
        return sorted;
    }

    boolean has(String name) {
        return byName.containsKey(name);
    }

    String sql() {
        return sql;
    }

    Map<String, String> headers() {
        if (byName.size() > 1) {
            return Map.of("Fencing-Token", "by-lock", "Fencing-Tokens", list(Tokens::ascii));
        }
        String name = byName.firstKey();
        return Map.of("Fencing-Token", token(name), "Fencing-Lock", ascii(name));
    }

    /** The words after {@code FENCE}. */
    List<String> redis() {
        if (byName.size() > 1) {
            return List.of("ENFORCED", "TOKENS", list(Tokens::ascii));
        }
        String name = byName.firstKey();
        return List.of("ENFORCED", token(name), "LOCK", ascii(name));
    }

    private String list(UnaryOperator<String> encode) {
        StringJoiner list = new StringJoiner(",");
        for (String name : byName.keySet()) {
            list.add(encode.apply(name) + "=" + token(name));
        }
        return list.toString();
    }

    private String token(String name) {
        return Long.toUnsignedString(byName.get(name));
    }

    private static String ascii(String name) {
        return URLEncoder.encode(name, StandardCharsets.UTF_8).replace("+", "%20").replace("%2F", "/");
    }

    /** UTF-8 has no form for half a surrogate pair, so two such names would become one. */
    private static boolean hasForbidden(String name) {
        for (int at = 0; at < name.length(); at = name.offsetByCodePoints(at, 1)) {
            int character = name.codePointAt(at);
            if (Character.isISOControl(character) || Character.getType(character) == Character.SURROGATE) {
                return true;
            }
        }
        return false;
    }

    private static byte[] utf8(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }
}

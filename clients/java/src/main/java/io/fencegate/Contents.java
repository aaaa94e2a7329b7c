package io.fencegate;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.Collection;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.LinkedList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.BiPredicate;

/** Compares objects that have no {@code equals} by their fields. Objects whose fields it can't read differ. */
final class Contents {
    /** The pairs that are being compared further up. This ends a circle of references. */
    private final Map<Object, Object> entered = new IdentityHashMap<>();

    private Contents() {
    }

    static boolean areEqual(Object one, Object other) {
        return new Contents().match(one, other);
    }

    static boolean matchInOrder(Collection<?> some, Collection<?> others, BiPredicate<Object, Object> matches) {
        Iterator<?> other = others.iterator();
        return some.size() == others.size() && some.stream().allMatch(one -> matches.test(one, other.next()));
    }

    static boolean matchInAnyOrder(Collection<?> some, Collection<?> others, BiPredicate<Object, Object> matches) {
        List<Object> unmatched = new LinkedList<>(others);
        return some.size() == others.size() && some.stream().allMatch(one -> removeMatch(one, unmatched, matches));
    }

    private static boolean removeMatch(Object one, List<Object> others, BiPredicate<Object, Object> matches) {
        for (Iterator<Object> other = others.iterator(); other.hasNext();) {
            if (matches.test(one, other.next())) {
                other.remove();
                return true;
            }
        }
        return false;
    }

    private boolean match(Object one, Object other) {
        if (one == null || other == null) {
            return one == other;
        }
        if (entered.containsKey(one)) {
            return entered.get(one) == other;
        }
        entered.put(one, other);
        boolean matches = one == other || one.getClass() == other.getClass() && matchParts(one, other);
        entered.remove(one);
        return matches;
    }

    private boolean matchParts(Object one, Object other) {
        return switch (one) {
            case Map<?, ?> map -> matchInAnyOrder(map.entrySet(), ((Map<?, ?>) other).entrySet(), this::match);
            case Map.Entry<?, ?> entry when other instanceof Map.Entry<?, ?> second ->
                match(entry.getKey(), second.getKey()) && match(entry.getValue(), second.getValue());
            case Set<?> set -> matchInAnyOrder(set, (Set<?>) other, this::match);
            case Collection<?> list -> matchInOrder(list, (Collection<?>) other, this::match);
            case Object[] array -> matchInOrder(Arrays.asList(array), Arrays.asList((Object[]) other), this::match);
            default -> isOfPlatform(one.getClass()) ? Objects.deepEquals(one, other) : matchFields(one, other);
        };
    }

    private static boolean isOfPlatform(Class<?> type) {
        return type.isArray() || type.getName().startsWith("java.");
    }

    private boolean matchFields(Object one, Object other) {
        for (Class<?> type = one.getClass(); type != null; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                if (!Modifier.isStatic(field.getModifiers()) && !matchField(field, one, other)) {
                    return false;
                }
            }
        }
        return true;
    }

    private boolean matchField(Field field, Object one, Object other) {
        try {
            return field.trySetAccessible() && match(field.get(one), field.get(other));
        } catch (IllegalAccessException closed) {
            return false;
        }
    }
}

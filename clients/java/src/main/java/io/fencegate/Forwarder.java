package io.fencegate;

import java.lang.reflect.Constructor;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;

/** The base of a proxy that passes most methods on to one object. A proxy is equal only to itself. */
abstract class Forwarder implements InvocationHandler {
    /** The interfaces of a driver or pool that a proxy of this library can have. */
    private static final ClassValue<Set<Class<?>>> INTERFACES = new ClassValue<>() {
        @Override
        protected Set<Class<?>> computeValue(Class<?> type) {
            Set<Class<?>> found = new LinkedHashSet<>(type.getSuperclass() == null ? Set.of() : get(type.getSuperclass()));
            Stream.of(type.getInterfaces()).filter(Forwarder::canImplement).forEach(found::add);
            return found;
        }
    };

    /** For each class of a target and each type. {@code Proxy} would look the class up for each statement. */
    private static final ClassValue<Map<Class<?>, Constructor<?>>> CONSTRUCTORS = new ClassValue<>() {
        @Override
        protected Map<Class<?>, Constructor<?>> computeValue(Class<?> type) {
            return new ConcurrentHashMap<>();
        }
    };

    final Object target;

    Forwarder(Object target) {
        this.target = target;
    }

    abstract Object handle(Object proxy, Method method, Object[] arguments) throws Throwable;

    @Override
    public final Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
        if (method.getDeclaringClass() != Object.class) {
            return handle(proxy, method, arguments);
        }
        return switch (method.getName()) {
            case "equals" -> proxy == arguments[0];
            case "hashCode" -> System.identityHashCode(proxy);
            default -> target.toString();
        };
    }

    @SuppressWarnings("deprecation") // Its successor makes the very check that this avoids.
    final Object forward(Method method, Object[] arguments) throws Throwable {
        // Otherwise, Java checks the caller's access at each call.
        if (!method.isAccessible()) {
            method.trySetAccessible();
        }
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException error) {
            throw error.getCause();
        }
    }

    final <T> T proxy(Class<T> type) {
        return type.cast(Proxy.newProxyInstance(Forwarder.class.getClassLoader(), new Class<?>[] {type}, this));
    }

    /** Also has the target's other interfaces, because applications cast to those of their driver or pool. */
    final <T> T proxyLikeTarget(Class<T> type) {
        Map<Class<?>, Constructor<?>> known = CONSTRUCTORS.get(target.getClass());
        try {
            Constructor<?> constructor = known.get(type);
            if (constructor != null) {
                return type.cast(constructor.newInstance(this));
            }
            T proxy = newProxyLikeTarget(type);
            constructor = proxy.getClass().getConstructor(InvocationHandler.class);
            if (constructor.trySetAccessible()) {
                known.put(type, constructor);
            }
            return proxy;
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException("Java has made no proxy for " + type.getName(), error);
        }
    }

    private <T> T newProxyLikeTarget(Class<T> type) {
        Set<Class<?>> others = INTERFACES.get(target.getClass());
        if (others.isEmpty()) {
            return proxy(type);
        }
        Class<?>[] types = Stream.concat(Stream.of(type), others.stream()).toArray(Class<?>[]::new);
        try {
            return type.cast(Proxy.newProxyInstance(Forwarder.class.getClassLoader(), types, this));
        } catch (IllegalArgumentException conflictingMethods) {
            return proxy(type);
        }
    }

    private static boolean canImplement(Class<?> type) {
        // Through its own interfaces, Spring would reach past the proxy.
        if (type.getName().startsWith("java.") || type.getName().startsWith("org.springframework.")) {
            return false;
        }
        try {
            return Modifier.isPublic(type.getModifiers()) && !type.isSealed() && type.getModule().isExported(type.getPackageName())
                && Class.forName(type.getName(), false, Forwarder.class.getClassLoader()) == type;
        } catch (ClassNotFoundException invisible) {
            return false;
        }
    }
}

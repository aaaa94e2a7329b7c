package io.fencegate;

import java.lang.reflect.Modifier;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.util.ClassUtils;

/** Makes proxies that keep a bean's class where Java allows it, because applications inject types such as HikariDataSource. */
final class BeanProxies {
    private BeanProxies() {
    }

    static Object intercept(Object bean, MethodInterceptor interceptor) {
        ProxyFactory factory = new ProxyFactory(bean);
        factory.setProxyTargetClass(canExtend(ClassUtils.getUserClass(bean)));
        factory.addAdvice(interceptor);
        return factory.getProxy();
    }

    /** A final method would run on the proxy's own empty fields. */
    private static boolean canExtend(Class<?> type) {
        return !Modifier.isFinal(type.getModifiers())
            && Stream.of(type.getDeclaredConstructors()).anyMatch(constructor -> !Modifier.isPrivate(constructor.getModifiers()))
            && Stream.of(type.getMethods())
                .filter(method -> !Modifier.isStatic(method.getModifiers()))
                .noneMatch(method -> method.getDeclaringClass() != Object.class && Modifier.isFinal(method.getModifiers()));
    }
}

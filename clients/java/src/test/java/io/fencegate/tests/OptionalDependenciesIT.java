package io.fencegate.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.fencegate.FencegateAutoConfiguration;
import io.fencegate.Fences;
import io.fencegate.Locks;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;

/** The jar must work in an application that has only some of the frameworks. */
class OptionalDependenciesIT {
    @Test
    void jarWorksAlone() throws Exception {
        assertEquals("7", run(Alone.class, "none"));
    }

    @Test
    void jarWorksWithSpringBootAlone() throws Exception {
        assertEquals("7", run(WithBoot.class, "spring-(boot|boot-autoconfigure|core|jcl|beans|context|aop|expression)|commons-logging"));
    }

    private static Object run(Class<? extends Callable<?>> program, String artifacts) throws Exception {
        String names = "test-classes|(fencegate|" + artifacts + ")-[0-9.]+jar";
        return ClassPath.run(ClassPath.ofTests().filter(file -> file.getName().matches(names)), program);
    }

    public static final class Alone implements Callable<String> {
        @Override
        public String call() {
            Fences fences = new Fences(name -> new Locks.Held(7, () -> { }));
            return fences.with("a", fences::headers).get("Fencing-Token");
        }
    }

    @ImportAutoConfiguration(FencegateAutoConfiguration.class)
    public static final class WithBoot implements Callable<String> {
        @Override
        public String call() {
            try (var context = new AnnotationConfigApplicationContext()) {
                context.registerBean(Locks.class, () -> name -> new Locks.Held(7, () -> { }));
                context.register(WithBoot.class);
                context.refresh();
                Fences fences = context.getBean(Fences.class);
                return fences.with("a", fences::headers).get("Fencing-Token");
            }
        }
    }
}

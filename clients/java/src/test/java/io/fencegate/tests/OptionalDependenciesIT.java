package io.fencegate.tests;

import static io.fencegate.tests.Site.elsewhere;
import static org.junit.jupiter.api.Assertions.assertEquals;

import io.fencegate.FencegateAutoConfiguration;
import io.fencegate.Fences;
import io.fencegate.Locks;
import java.io.File;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Supplier;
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
        assertEquals("7", run(WithBoot.class, "spring-(boot|boot-autoconfigure|core|jcl|beans|context|aop|expression)"));
    }

    private static Object run(Class<?> program, String artifacts) throws Exception {
        List<URL> path = new ArrayList<>();
        for (String entry : System.getProperty("java.class.path").split(File.pathSeparator)) {
            File file = new File(entry);
            if (file.getName().matches("test-classes|(fencegate|" + artifacts + ")-[0-9.]+jar")) {
                path.add(file.toURI().toURL());
            }
        }
        try (var loader = new URLClassLoader(path.toArray(URL[]::new), ClassLoader.getPlatformClassLoader())) {
            return elsewhere(() -> {
                Thread.currentThread().setContextClassLoader(loader);
                return ((Supplier<?>) loader.loadClass(program.getName()).getConstructor().newInstance()).get();
            });
        }
    }

    public static final class Alone implements Supplier<String> {
        @Override
        public String get() {
            Fences fences = new Fences(name -> new Locks.Held(7, () -> { }));
            return fences.with("a", fences::headers).get("Fencing-Token");
        }
    }

    @ImportAutoConfiguration(FencegateAutoConfiguration.class)
    public static final class WithBoot implements Supplier<String> {
        @Override
        public String get() {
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

package io.fencegate.tests;

import static io.fencegate.tests.Site.elsewhere;

import java.io.File;
import java.io.IOException;
import java.net.URL;
import java.net.URLClassLoader;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.stream.Stream;

/** Runs a program with other jars than the tests have. */
final class ClassPath {
    private ClassPath() {
    }

    static Stream<File> ofTests() {
        return Stream.of(System.getProperty("java.class.path").split(File.pathSeparator)).map(File::new);
    }

    /** Replaces one jar with a version that pom.xml has fetched. */
    static Stream<File> with(String artifact, String version) {
        File jar = new File("target/check/dependency/" + artifact + "-" + version + ".jar");
        return ofTests().map(file -> file.getName().startsWith(artifact + "-") ? jar : file);
    }

    static Object run(Stream<File> files, Class<? extends Callable<?>> program, Object... arguments) throws IOException {
        List<URL> path = new ArrayList<>();
        for (File file : files.toList()) {
            path.add(file.toURI().toURL());
        }
        try (var loader = new URLClassLoader(path.toArray(URL[]::new), ClassLoader.getPlatformClassLoader())) {
            return elsewhere(() -> {
                Thread.currentThread().setContextClassLoader(loader);
                return ((Callable<?>) loader.loadClass(program.getName()).getConstructors()[0].newInstance(arguments)).call();
            });
        }
    }
}

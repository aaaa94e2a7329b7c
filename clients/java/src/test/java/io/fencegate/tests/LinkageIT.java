package io.fencegate.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import io.fencegate.Fences;
import java.lang.classfile.ClassFile;
import java.lang.classfile.constantpool.FieldRefEntry;
import java.lang.classfile.constantpool.InterfaceMethodRefEntry;
import java.lang.classfile.constantpool.MemberRefEntry;
import java.lang.classfile.constantpool.PoolEntry;
import java.lang.invoke.MethodType;
import java.lang.reflect.Modifier;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/** The jar is compiled with the latest frameworks. So no compiler notices if it uses something that the previous ones lack. */
class LinkageIT {
    private final List<String> missing = new ArrayList<>();

    @Test
    void frameworksHaveAllThatTheJarNeeds() throws Exception {
        Path jar = Path.of(Fences.class.getProtectionDomain().getCodeSource().getLocation().toURI());
        try (var archive = FileSystems.newFileSystem(jar); var files = Files.walk(archive.getPath("/"))) {
            List<Path> classes = files.filter(file -> file.toString().endsWith(".class")).toList();
            assertFalse(classes.isEmpty());
            for (Path file : classes) {
                check(file);
            }
        }
        assertEquals(List.of(), missing);
    }

    private void check(Path file) throws Exception {
        var model = ClassFile.of().parse(file);
        Class<?> own = load(model.thisClass().asInternalName());
        for (PoolEntry entry : model.constantPool()) {
            if (entry instanceof MemberRefEntry member && !member.owner().asInternalName().startsWith("java/") && !exists(member)) {
                missing.add(own.getName() + " uses " + member.owner().name() + "." + member.name() + member.type());
            }
        }
        if (!Modifier.isAbstract(own.getModifiers())) {
            Stream.of(own.getMethods()).filter(method -> Modifier.isAbstract(method.getModifiers()))
                .forEach(method -> missing.add(own.getName() + " doesn't implement " + method));
        }
    }

    private static boolean exists(MemberRefEntry member) throws ClassNotFoundException {
        Class<?> owner = load(member.owner().asInternalName());
        // A call also fails if a class has become an interface, or the reverse.
        boolean hasSameKind = member instanceof FieldRefEntry || owner.isInterface() == member instanceof InterfaceMethodRefEntry;
        Stream<String> members = member.name().equalsString("<init>") ? constructors(owner) : members(owner);
        return hasSameKind && members.anyMatch((member.name().stringValue() + member.type().stringValue())::equals);
    }

    private static Stream<String> constructors(Class<?> type) {
        return Stream.of(type.getDeclaredConstructors()).map(each -> "<init>" + descriptor(void.class, each.getParameterTypes()));
    }

    private static Stream<String> members(Class<?> type) {
        var fields = Stream.of(type.getDeclaredFields()).map(each -> each.getName() + each.getType().descriptorString());
        var methods = Stream.of(type.getDeclaredMethods())
            .map(each -> each.getName() + descriptor(each.getReturnType(), each.getParameterTypes()));
        Class<?> superclass = type.isInterface() ? Object.class : type.getSuperclass();
        var parents = Stream.concat(Stream.ofNullable(superclass), Stream.of(type.getInterfaces()));
        return Stream.concat(Stream.concat(fields, methods), parents.flatMap(LinkageIT::members));
    }

    private static String descriptor(Class<?> result, Class<?>[] parameters) {
        return MethodType.methodType(result, parameters).descriptorString();
    }

    private static Class<?> load(String internalName) throws ClassNotFoundException {
        return Class.forName(internalName.replace('/', '.'), false, LinkageIT.class.getClassLoader());
    }
}

package shim;

import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Pattern;
import java.util.zip.ZipEntry;
import java.util.zip.ZipFile;
import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtMethod;
import javassist.Modifier;
import javassist.NotFoundException;
import javassist.bytecode.AnnotationsAttribute;
import javassist.bytecode.ClassFile;
import javassist.bytecode.ConstPool;
import javassist.bytecode.annotation.Annotation;

/** Lists the test methods of the classes that start a cluster. It reads class files, because loading them is slow. */
public final class TestList {
    private static final Pattern HARNESS =
        Pattern.compile("/(ClusterInstance|KafkaClusterTestKit|QuorumTestHarness|EmbeddedKafkaCluster)(;|$)");
    private static final Pattern TEST_ANNOTATION =
        Pattern.compile("\\.(Test|ParameterizedTest|RepeatedTest|ClusterTests?|ClusterTemplate)$");
    private static final ClassPool POOL = ClassPool.getDefault();

    /** usage: TestList JAR... */
    public static void main(String[] jars) throws Exception {
        for (String jar : jars) {
            try (ZipFile zip = new ZipFile(jar)) {
                for (String entry : zip.stream().map(ZipEntry::getName).sorted().toList()) {
                    if (entry.endsWith("Test.class") && !entry.contains("$")) {
                        list(entry.replace(".class", "").replace('/', '.'));
                    }
                }
            }
        }
    }

    private static void list(String className) throws NotFoundException {
        CtClass type = POOL.get(className);
        if (Modifier.isAbstract(type.getModifiers()) || !mentions(className, HARNESS)) return;

        Set<String> methods = new TreeSet<>();
        Set<String> overridden = new TreeSet<>();
        for (; type.getName().contains("kafka"); type = type.getSuperclass()) {
            for (CtMethod method : type.getDeclaredMethods()) {
                // An override without an annotation removes a test from its subclass.
                boolean isVisible = overridden.add(method.getName() + method.getSignature());
                if (isVisible && isTest(method)) methods.add(method.getName());
            }
        }
        methods.forEach(method -> System.out.println(className + "." + method));
    }

    private static boolean isTest(CtMethod method) {
        if (method.getMethodInfo2().getAttribute(AnnotationsAttribute.visibleTag) instanceof AnnotationsAttribute all) {
            for (Annotation annotation : all.getAnnotations()) {
                if (TEST_ANNOTATION.matcher(annotation.getTypeName()).find()) return true;
            }
        }
        return false;
    }

    /** Returns whether a name or string in a Kafka class, or in one of its superclasses, matches the pattern. */
    static boolean mentions(String className, Pattern pattern) {
        CtClass type = className.contains("kafka") ? POOL.getOrNull(className) : null;
        if (type == null) return false;

        ClassFile file = type.getClassFile2();
        ConstPool constants = file.getConstPool();
        for (int i = 1; i < constants.getSize(); i++) {
            if (constants.getTag(i) == ConstPool.CONST_Utf8 && pattern.matcher(constants.getUtf8Info(i)).find()) return true;
        }
        return mentions(file.getSuperclass(), pattern);
    }
}

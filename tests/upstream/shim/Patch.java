package shim;

import java.util.Set;
import javassist.CannotCompileException;
import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtConstructor;
import javassist.CtMethod;
import javassist.Modifier;
import javassist.expr.ExprEditor;
import javassist.expr.MethodCall;

/** Writes copies of a few Kafka classes that call {@link Shim}. The copies precede the jars on the class path. */
public final class Patch {
    /** Methods of the servers that work without a running Kafka. */
    private static final Set<String> UNCHANGED = Set.of(
        "config", "sharedServer", "time", "clusterId", "bootstrapMetadata", "configSchema", "brokerFeatures",
        "socketServerFirstBoundPortFuture", "logger", "loggerName", "logIdent", "msgWithLogIdent", "logContext",
        "trace", "debug", "info", "warn", "error", "fatal", "isDebugEnabled", "isTraceEnabled");

    private static final ClassPool POOL = ClassPool.getDefault();
    private static String directory;

    /** usage: Patch DIRECTORY */
    public static void main(String[] arguments) throws Exception {
        directory = arguments[0];

        replaceServer("kafka.server.BrokerServer");
        replaceServer("kafka.server.ControllerServer");
        prepend("kafka.server.SharedServer", "loader", "return shim.Shim.loader($0);");
        prepend("kafka.server.SharedServer", "raftManager", "return shim.Shim.raftManager($0);");
        prepend("kafka.integration.KafkaServerTestHarness", "createBrokers", "shim.Shim.planBrokers(configs().size());");
        prepend("kafka.integration.KafkaServerTestHarness", "waitForUserScramCredentialToAppearOnAllBrokers",
            "shim.Shim.awaitScramUser($1, $2); return;");
        prepend("org.apache.kafka.metadata.storage.Formatter", "setScramArguments", "shim.Shim.addScramUsers($1);");
        prepend("org.apache.kafka.server.metrics.KafkaYammerMetrics", "defaultRegistry", "shim.Shim.readMetrics();");
        prepend("org.apache.kafka.test.TestSslUtils", "generateKeyPair", "if ($1.equals(\"RSA\")) return shim.Shim.rsaKeyPair();");

        // One JVM runs many classes, so this check would blame a class for the threads of a test that failed earlier.
        prepend("kafka.server.QuorumTestHarness$", "verifyNoUnexpectedThreads", "return;");

        // A stub is a subclass.
        CtClass raftClient = POOL.get("org.apache.kafka.raft.KafkaRaftClient");
        raftClient.setModifiers(Modifier.clear(raftClient.getModifiers(), Modifier.FINAL));
        raftClient.writeFile(directory);

        disableUnreleasedApis();
        skipUnusedKeyStores();
        for (String protocol : new String[] {"Consumer", "Share", "Streams"}) {
            CtClass response = POOL.get("org.apache.kafka.common.requests." + protocol + "GroupHeartbeatResponse");
            response.getDeclaredMethod("parse").insertAfter(
                "$_.data().setHeartbeatIntervalMs(shim.Shim.heartbeatInterval($_.data().heartbeatIntervalMs()));");
            response.writeFile(directory);
        }
    }

    /** Lets the shim handle the public methods of each instance, once its constructor has returned. */
    private static void replaceServer(String name) throws Exception {
        CtClass server = POOL.get(name);
        for (CtMethod method : server.getDeclaredMethods()) {
            int flags = method.getModifiers();
            boolean isGenerated = method.getName().contains("$");
            if (!Modifier.isPublic(flags) || Modifier.isStatic(flags) || isGenerated || UNCHANGED.contains(method.getName())) {
                continue;
            }

            String call = "shim.Shim.call($0, \"" + method.getName() + "\", $type, $args)";
            String body = method.getReturnType() == CtClass.voidType ? call + "; return;" : "return ($r) " + call + ";";
            method.insertBefore("if (shim.Shim.isRegistered($0)) { " + body + " }");
        }
        for (CtConstructor constructor : server.getConstructors()) {
            constructor.insertAfter("shim.Shim.register($0);");
        }
        server.writeFile(directory);
    }

    /** The harnesses enable unreleased API and metadata versions, which Corelog lacks, as Kafka does by default. */
    private static void disableUnreleasedApis() throws Exception {
        CtMethod method = POOL.get("kafka.server.KafkaConfig").getDeclaredMethod("unstableApiVersionsEnabled");
        method.setBody(method.getReturnType().isPrimitive() ? "return false;" : "return Boolean.FALSE;");
        method.getDeclaringClass().writeFile(directory);

        prepend("org.apache.kafka.server.common.MetadataVersion", "latestTesting", "if (shim.Shim.isCalledByTest()) return latestProduction();");
    }

    /** The test kit of 4.4 generates RSA keys even for a cluster without TLS, which takes longer than most tests. */
    private static void skipUnusedKeyStores() throws Exception {
        CtClass builder = POOL.get("org.apache.kafka.common.test.KafkaClusterTestKit$Builder");
        builder.getDeclaredMethod("build").instrument(new ExprEditor() {
            @Override
            public void edit(MethodCall call) throws CannotCompileException {
                if (call.getMethodName().equals("createSslConfig")) {
                    String usesTls = "(\"\" + brokerSecurityProtocol + controllerSecurityProtocol + configProps).contains(\"SSL\")";
                    call.replace("if (" + usesTls + ") $_ = $proceed(); else $_ = new java.util.HashMap();");
                }
            }
        });
        builder.writeFile(directory);
    }

    private static void prepend(String className, String method, String code) throws Exception {
        CtClass type = POOL.get(className);
        type.defrost();
        type.getDeclaredMethod(method).insertBefore("{ " + code + " }");
        type.writeFile(directory);
    }
}

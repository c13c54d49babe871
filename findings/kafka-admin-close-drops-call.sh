#!/usr/bin/env bash
# Apache Kafka 4.4.0: Admin.close() is documented to wait for current operations, but can fail one that was started just before it.
#
# The client's thread takes the new calls and then checks whether it is idle and closed. It misses a call that arrives in between.
# Kafka's own ClientQuotasRequestTest closes its client before it reads the result, and so fails now and then with any broker.
#
# Seen without a broker, where each call should end with "Timed out waiting for a node assignment": three of about 60,000 calls
# ended with "The AdminClient thread has exited" instead. The search takes a few minutes.
#
# Needs Java 17, Maven and two cores.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >pom.xml <<'END'
<project><modelVersion>4.0.0</modelVersion><groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-clients</artifactId><version>4.4.0</version>
</dependency></dependencies></project>
END
mvn -B -q -ntp org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory=jars
cat >Close.java <<'END'
import java.util.Map;
import org.apache.kafka.clients.admin.*;

public class Close {
    static String callAndClose() throws Exception {
        ListTopicsResult result;
        try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", "127.0.0.1:1", "retry.backoff.ms", 1))) {
            result = admin.listTopics(new ListTopicsOptions().timeoutMs(1));
        }
        return result.names().toCompletionStage().handle((names, error) -> error.getMessage()).toCompletableFuture().get();
    }

    public static void main(String[] arguments) throws Exception {
        int calls = 1;
        String error;
        while ((error = callAndClose()).contains("Timed out waiting for a node assignment")) calls++;

        System.out.println("call " + calls + ": " + error);
        System.exit(error.contains("The AdminClient thread has exited") ? 0 : 1);
    }
}
END
timeout 900 java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp 'jars/*' Close.java

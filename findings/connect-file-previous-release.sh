#!/usr/bin/env bash
# kafka-clients 4.4.0: Kafka's own file connector of the previous release, 4.3.1, no longer works with it.
#
# The connector takes its version from org.apache.kafka.common.utils.AppInfoParser, which 4.4.0 moved to the package
# utils.internals. A Connect 4.4.0 worker therefore starts, but responds to a request for this connector with HTTP 500.
#
# Seen, calling FileStreamSourceConnector.version() of connect-file 4.3.1:
#   kafka-clients and connect-api 4.3.1    4.3.1
#   kafka-clients and connect-api 4.4.0    java.lang.NoClassDefFoundError: org/apache/kafka/common/utils/AppInfoParser
#
# Needs Java 17 and Maven.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
items=
for jar in org.apache.kafka:{connect-file:4.3.1,{kafka-clients,connect-api}:{4.3.1,4.4.0}} org.slf4j:slf4j-api:1.7.36; do
    IFS=: read -r group artifact version <<<"$jar"
    items+="<artifactItem><groupId>$group</groupId><artifactId>$artifact</artifactId><version>$version</version></artifactItem>"
done
cat >pom.xml <<EOF
<project><modelVersion>4.0.0</modelVersion><groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
<build><plugins><plugin><artifactId>maven-dependency-plugin</artifactId><version>3.8.1</version>
<configuration><outputDirectory>.</outputDirectory><artifactItems>$items</artifactItems></configuration>
</plugin></plugins></build></project>
EOF
mvn -B -q -ntp dependency:copy
cat >Version.java <<'EOF'
public class Version {
    public static void main(String[] arguments) {
        try {
            System.out.println(new org.apache.kafka.connect.file.FileStreamSourceConnector().version());
        } catch (LinkageError error) {
            System.out.println(error);
        }
    }
}
EOF
version() { java -cp "connect-file-4.3.1.jar:slf4j-api-1.7.36.jar:kafka-clients-$1.jar:connect-api-$1.jar" Version.java 2>/dev/null; }
version 4.3.1 | grep -Fx 4.3.1
version 4.4.0 | grep -Fx 'java.lang.NoClassDefFoundError: org/apache/kafka/common/utils/AppInfoParser'

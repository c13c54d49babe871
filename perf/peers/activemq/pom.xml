<?xml version="1.0" encoding="UTF-8"?>
<!-- Apache ActiveMQ, pinned. Nothing is compiled: `mvn dependency:copy-dependencies` fetches the jars. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>corelog</groupId>
  <artifactId>activemq</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <properties>
    <activemq.version>6.4.1</activemq.version>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.apache.activemq</groupId>
      <artifactId>activemq-broker</artifactId>
      <version>${activemq.version}</version>
    </dependency>
    <!-- Message store. -->
    <dependency>
      <groupId>org.apache.activemq</groupId>
      <artifactId>activemq-kahadb-store</artifactId>
      <version>${activemq.version}</version>
    </dependency>
    <!-- Protocol used by the load generator. -->
    <dependency>
      <groupId>org.apache.activemq</groupId>
      <artifactId>activemq-amqp</artifactId>
      <version>${activemq.version}</version>
    </dependency>
  </dependencies>
</project>

<?xml version="1.0" encoding="UTF-8"?>
<!-- Resolves Lettuce's class path for src/bench/TypedDocuments.java. Jackson comes from the kvstore
     client's class path, so that both sides use the same version. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>io.github.kvstore</groupId>
    <artifactId>kvstore-parent</artifactId>
    <version>0.8.0</version>
    <relativePath>../../../clients/java</relativePath>
  </parent>
  <artifactId>lettuce-baseline</artifactId>

  <dependencies>
    <dependency>
      <groupId>io.lettuce</groupId>
      <artifactId>lettuce-core</artifactId>
      <version>7.9.0.RELEASE</version>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-nop</artifactId>
      <version>2.0.20</version>
    </dependency>
  </dependencies>
</project>

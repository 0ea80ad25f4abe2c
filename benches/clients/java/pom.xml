<?xml version="1.0" encoding="UTF-8"?>
<!-- Resolves jetcd's class path for ../run. The kvstore client has its own class path, so that each
     client runs with the gRPC and Netty versions that it declares. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>io.github.kvstore</groupId>
    <artifactId>kvstore-parent</artifactId>
    <version>0.8.0</version>
    <relativePath>../../../clients/java</relativePath>
  </parent>
  <artifactId>jetcd-baseline</artifactId>

  <dependencies>
    <dependency>
      <groupId>io.etcd</groupId>
      <artifactId>jetcd-core</artifactId>
      <version>0.8.7</version>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-nop</artifactId>
      <version>2.0.20</version>
    </dependency>
  </dependencies>

  <profiles>
    <!-- Applies the client's formatter and static analysis: mvn -Plint compile spotless:check -->
    <profile>
      <id>lint</id>
      <dependencies>
        <dependency>
          <groupId>io.github.kvstore</groupId>
          <artifactId>kvstore-client</artifactId>
          <version>${project.version}</version>
        </dependency>
        <dependency>
          <groupId>io.lettuce</groupId>
          <artifactId>lettuce-core</artifactId>
          <version>7.9.0.RELEASE</version>
        </dependency>
      </dependencies>
      <build>
        <directory>target/lint</directory>
        <plugins>
          <plugin>
            <artifactId>maven-compiler-plugin</artifactId>
            <configuration>
              <compileSourceRoots>
                <root>${project.basedir}/src</root>
              </compileSourceRoots>
            </configuration>
          </plugin>
          <plugin>
            <groupId>com.diffplug.spotless</groupId>
            <artifactId>spotless-maven-plugin</artifactId>
            <configuration>
              <java>
                <includes>
                  <include>**/src/**/*.java</include>
                </includes>
              </java>
            </configuration>
          </plugin>
        </plugins>
      </build>
    </profile>
  </profiles>
</project>

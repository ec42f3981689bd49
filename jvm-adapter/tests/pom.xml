<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.scifs</groupId>
    <artifactId>scifs-jvm-parent</artifactId>
    <version>0.4.0</version>
  </parent>
  <artifactId>scifs-jvm-tests</artifactId>
  <description>
    Acceptance tests of the JVM adapter. They need -Dscifs.binary=PATH; SCIFS_FULL=1 runs every combination of
    program, JDK, cluster size and collector.
  </description>

  <properties>
    <maven.compiler.release>17</maven.compiler.release>
    <!-- The JVM of JUnit only starts jobs and waits for them. They do not inherit these options. -->
    <argLine>-XX:TieredStopAtLevel=1 -XX:+UseSerialGC</argLine>
  </properties>

  <dependencies>
    <dependency>
      <groupId>org.scifs</groupId>
      <artifactId>scifs-api</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>com.google.guava</groupId>
      <artifactId>guava-testlib</artifactId>
      <version>33.8.0-jre</version>
    </dependency>
    <dependency>
      <groupId>junit</groupId>
      <artifactId>junit</artifactId>
      <version>4.13.2</version>
    </dependency>
    <dependency>
      <groupId>org.jgrapht</groupId>
      <artifactId>jgrapht-core</artifactId>
      <version>1.5.3</version>
    </dependency>
    <dependency>
      <groupId>org.apache.commons</groupId>
      <artifactId>commons-math3</artifactId>
      <version>3.6.1</version>
    </dependency>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <scope>test</scope>
    </dependency>
  </dependencies>

  <profiles>
    <!-- A full run expects an idle machine, so its tests do not overlap. -->
    <profile>
      <id>full</id>
      <activation>
        <property>
          <name>env.SCIFS_FULL</name>
          <value>1</value>
        </property>
      </activation>
      <properties>
        <argLine>-Djunit.jupiter.execution.parallel.enabled=false</argLine>
      </properties>
    </profile>
  </profiles>
</project>

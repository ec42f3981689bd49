<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.scifs</groupId>
    <artifactId>scifs-jvm-parent</artifactId>
    <version>0.4.0</version>
  </parent>
  <artifactId>scifs-api</artifactId>
  <build>
    <finalName>scifs-api</finalName>
  </build>
</project>

<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>io.github.decree-tx</groupId>
    <artifactId>decree-parent</artifactId>
    <version>0.7.0</version>
  </parent>

  <artifactId>decree-tutorial</artifactId>
  <description>The program of docs/start/tutorial.md</description>

  <dependencies>
    <dependency>
      <groupId>io.github.decree-tx</groupId>
      <artifactId>decree-jta</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>org.postgresql</groupId>
      <artifactId>postgresql</artifactId>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <groupId>org.codehaus.mojo</groupId>
        <artifactId>exec-maven-plugin</artifactId>
        <version>3.8.1</version>
        <configuration>
          <mainClass>Tutorial</mainClass>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>

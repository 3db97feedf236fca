<!-- Resolves one client library, which `run` names. A shared class path would mix the libraries' dependencies. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>io.trierarch</groupId>
  <artifactId>clients</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>${client.group}</groupId>
      <artifactId>${client.artifact}</artifactId>
      <version>${client.version}</version>
    </dependency>
  </dependencies>
</project>

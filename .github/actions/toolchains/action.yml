name: toolchains
description: Puts the toolchains of the third-party clients on the PATH. Debian 12's are too old.

runs:
  using: composite
  steps:
    # The builds of actions/setup-python need a newer C library than the container has.
    - uses: mamba-org/setup-micromamba@v2
      with:
        environment-name: clients
        micromamba-root-path: /opt/micromamba
        create-args: --channel conda-forge openjdk=25 nodejs=26 python=3.15
        init-shell: none
    - uses: actions/setup-go@v5
      with:
        go-version-file: tests/clients/go/go.mod
        cache: false
    - shell: bash
      env:
        MAVEN: 3.10.3
      run: |
        curl -fsSL "https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/$MAVEN/apache-maven-$MAVEN-bin.tar.gz" | tar -xz -C /opt
        printf '%s\n' /opt/micromamba/envs/clients/bin "/opt/apache-maven-$MAVEN/bin" >>"$GITHUB_PATH"

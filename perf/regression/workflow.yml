# Benchmarks a pull request's broker against that of its base branch. Copy this file to .github/workflows/performance.yml.
#
# Nothing is built. Your repository provides:
# - the variables CORELOG_URL and CORELOG_SHA256, for your copy of the `corelog` binary;
# - a script `start-broker PORT DATA_DIR`, which execs any Kafka-compatible broker with the version and settings under test.
# See perf/regression/README.md.
name: performance
on: pull_request
permissions:
  contents: read
jobs:
  compare:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          ref: ${{ github.event.pull_request.base.sha }}
          path: base
      - uses: actions/checkout@v4
        with:
          path: new
      - name: Install corelog
        env:
          URL: ${{ vars.CORELOG_URL }}
          SHA256: ${{ vars.CORELOG_SHA256 }}
        run: |
          curl --fail --silent --show-error --location --output corelog "$URL"
          echo "$SHA256  corelog" | sha256sum --check
          sudo install corelog /usr/local/bin/
      - name: Compare
        # An inconclusive result fails the job. To accept it, append `|| test $? = 3`.
        run: |
          mkdir results
          corelog bench compare \
            --base 'base/start-broker {port} {data}' --new 'new/start-broker {port} {data}' \
            --threshold 10 --tail-threshold 50 --min in-records-per-s=49000 \
            --markdown "$GITHUB_STEP_SUMMARY" --junit results/junit.xml --report results/report.html --save results \
            -- run partitions-100 --rate 50000 --warm-up 5 --duration 15
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: performance
          path: results

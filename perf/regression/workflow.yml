# Performance regression checks for pull requests. Copy this file to .github/workflows/performance.yml.
#
# `counts` checks instruction and allocation counts against the baseline. `compare` benchmarks the change against its
# base commit. See perf/regression/README.md.
name: performance
on: pull_request
permissions:
  contents: read
jobs:
  counts:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: perf/regression/run counts
  compare:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the base commit is built, too
      - run: cargo xtask compare HEAD^1 # HEAD is a merge commit whose first parent is the base branch
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: performance
          path: target/regression/report.html
          if-no-files-found: ignore

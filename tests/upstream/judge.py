"""Judges the results of a run: judge.py [--no-skips] DIRECTORY

Reads raw.tsv and selected.txt, applies known.tsv, writes results.tsv and prints the failures and the counts.
Exits with 1 if a case failed, if a selected method has no result, or with --no-skips if a case was skipped.
"""

import re
import sys
from collections import Counter, namedtuple
from pathlib import Path

Case = namedtuple("Case", "name result seconds note")
Known = namedtuple("Known", "tests notes kind reason")


def read_rows(path):
    lines = path.read_text().splitlines() if path.exists() else []
    return [line.split("\t") for line in lines if line and not line.startswith("#")]


def explain(case, known):
    """Turns a failure into a skip if a row of known.tsv matches its name and its message."""
    if case.result != "fail":
        return case
    for row in known:
        if re.search(row.tests, case.name) and re.search(row.notes, case.note):
            return case._replace(result="skip", note=f"{row.kind}: {row.reason}")
    return case


def missing(cases, selected):
    """Returns a failure for each selected method without a result."""
    methods = {case.name.partition("[")[0] for case in cases}
    return [Case(method, "fail", "0", "no result") for method in selected if method not in methods]


def main():
    *options, directory = sys.argv[1:]
    directory = Path(directory)
    known = [Known(*row) for row in read_rows(Path(__file__).with_name("known.tsv"))]
    selected = (directory / "selected.txt").read_text().split()

    cases = [explain(Case(*row), known) for row in read_rows(directory / "raw.tsv")]
    cases = sorted(cases + missing(cases, selected))
    (directory / "results.tsv").write_text("".join("\t".join(case) + "\n" for case in cases))

    accepted = ["pass"] if "--no-skips" in options else ["pass", "skip"]
    failures = [case for case in cases if case.result not in accepted]
    for case in failures:
        print(f"FAILED {case.name}: {case.note}")
    if failures:
        print(f"logs: {directory / 'logs'}")

    skips = Counter(case.note.partition(":")[0] for case in cases if case.result == "skip")
    for kind, count in skips.most_common():
        print(f"{count:5} skipped: {kind}")
    results = Counter(case.result for case in cases)
    print(f"{len(selected)} methods: {results['pass']} cases passed, {results['fail']} failed, {results['skip']} skipped")
    sys.exit(1 if failures or not cases else 0)


main()

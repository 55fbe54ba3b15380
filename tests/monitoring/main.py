"""Runs the tests of the alerts and the dashboard, several at a time, since they mostly wait."""

import re
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from live import MANUAL, every_query_of_the_dashboard_has_data
from nodes import CHECKOUT
from recording import ALERTS
from scenarios import SCENARIOS

TESTS_AT_A_TIME = 6


def the_manual_and_the_alerts_agree(_):
    rows = re.findall(r"^\| `(Posthaste\w+)`(, critical)? \|", MANUAL, re.MULTILINE)
    listed = {alert: "critical" if is_critical else "warning" for alert, is_critical in rows}
    assert listed == {alert: re.search(r"severity: (\w+)", rule)[1] for alert, rule in ALERTS.items()}
    for alert, rule in ALERTS.items():
        assert "summary: " in rule and "description: " in rule, alert
        for page, anchor in re.findall(r"(docs/[\w/-]+\.md)#?([\w-]*)", rule):
            headings = re.findall(r"^#+ (.*)", (CHECKOUT / page).read_text(), re.MULTILINE)
            assert anchor in ["", *(it.lower().replace(" ", "-") for it in headings)], f"{alert}: {page}#{anchor}"
    return set()


def attempt(name, test):
    """The alerts that a test has seen fire, or None if it failed."""
    began = time.monotonic()
    with tempfile.TemporaryDirectory() as home:
        try:
            fired = test(Path(home))
        except Exception:  # noqa: BLE001 The other tests go on.
            logs = (f"-- {log.relative_to(home)}\n{log.read_text()[-2_000:]}" for log in Path(home).glob("*/*.log"))
            again = f"FAILED: tests/monitoring/run {name}"
            print(f"{again}\n{''.join(logs)}{traceback.format_exc()}", flush=True)
            return None
    print(f"ok {time.monotonic() - began:3.0f} s  {name}  {' '.join(sorted(fired))}", flush=True)
    return fired


def main(words):
    others = (every_query_of_the_dashboard_has_data, the_manual_and_the_alerts_agree)
    tests = {test.__name__: test for test in others} | SCENARIOS
    chosen = {name: test for name, test in tests.items() if not words or any(word in name for word in words)}
    if not chosen:
        sys.exit(f"no test has such a name; there are: {', '.join(tests)}")
    with ThreadPoolExecutor(TESTS_AT_A_TIME) as pool:
        results = list(pool.map(attempt, chosen, chosen.values()))
    if None in results:
        sys.exit(f"{results.count(None)} of {len(results)} tests failed")
    fired = set().union(*results)
    if not words and (silent := sorted(set(ALERTS) - fired)):
        sys.exit(f"no scenario raises {', '.join(silent)}; add one to tests/monitoring/scenarios.py")
    print(f"{len(results)} tests passed, and {len(fired)} of {len(ALERTS)} alerts fired")


main(sys.argv[1:])

"""Records the scrapes of real nodes, and has `promtool test rules` judge them with the rules that are shipped.

Only the time axis is made up: each scrape counts as a minute. So a test does not depend on how fast the machine is.
"""

import json
import re
from collections import Counter

from nodes import CHECKOUT, run

RULES = CHECKOUT / "node/package/monitoring/alerts.yml"
# The text of each rule, by the name of its alert.
ALERTS = {rule.split()[0]: rule for rule in RULES.read_text().split("- alert: ")[1:]}
FIRING = 'ALERTS{alertstate="firing"}'


class Recording:
    def __init__(self, cluster):
        self.cluster, self.scrapes, self.expectations = cluster, [], []
        # The alerts that were expected so far.
        self.fired = set()

    def minutes(self, count, work=lambda: None):
        """Scrapes all nodes so many times, each after doing the work."""
        for _ in range(count):
            work()
            samples = {}
            for node in self.cluster.nodes:
                scraped = self.cluster.scrape(node)
                for series, value in {"up": str(int(bool(scraped))), **scraped}.items():
                    name, _, labels = series.removesuffix("}").partition("{")
                    samples[f'{name}{{job="posthaste",instance="node{node}",{labels}}}'] = value
            self.scrapes.append(samples)

    def expect(self, *names):
        """Exactly these alerts fire now, each as often as it is named, and only expected ones have ever fired."""
        alerts = Counter(f"Posthaste{name}" for name in names)
        self.fired |= set(alerts)
        self.expect_counts(f"count by (alertname) ({FIRING})", alerts)
        ever = f"group by (alertname) (last_over_time({FIRING}[1d]))"
        self.expect_counts(ever, dict.fromkeys(self.fired, 1))
        for alert, count in alerts.items():
            # An annotation would have a gap where it names a label that the alert lacks.
            named = "".join(f',{label}!=""' for label in re.findall(r"\$labels\.(\w+)", ALERTS[alert]))
            self.expect_counts(f'count by (alertname) (ALERTS{{alertname="{alert}"{named}}})', {alert: count})

    def expect_counts(self, query, counts):
        samples = [{"labels": f'{{alertname="{alert}"}}', "value": count} for alert, count in counts.items()]
        self.expectations.append({"expr": query, "eval_time": f"{len(self.scrapes) - 1}m", "exp_samples": samples})

    def check(self):
        assert self.expectations, "nothing is expected"
        series = [
            {"series": series, "values": " ".join(scrape.get(series, "stale") for scrape in self.scrapes)}
            for series in sorted(set().union(*self.scrapes))
        ]
        test = {"interval": "1m", "input_series": series, "promql_expr_test": self.expectations}
        file = self.cluster.home / "test.json"
        file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [test]}))
        run("promtool", "test", "rules", file)

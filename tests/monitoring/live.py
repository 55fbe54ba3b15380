"""A real Prometheus, configured as the manual says, scrapes real nodes and answers the dashboard's queries."""

import contextlib
import json
import math
import os
import re
import subprocess
import urllib.parse

from nodes import CHECKOUT, PROGRAMS, Cluster, free_address, get, run, until
from recording import RULES
from scenarios import lease, work

MANUAL = (CHECKOUT / "docs/guide/monitoring.md").read_text()
DASHBOARD = json.loads(RULES.with_name("dashboard.json").read_text())
# What Grafana would put in the place of its variables.
VARIABLES = {"$job": "posthaste", "$queue": ".+", "$__rate_interval": "5m"}


def blocks(language):
    return "".join(re.findall(rf"```{language}\n(.*?)```", MANUAL, re.DOTALL))


@contextlib.contextmanager
def prometheus(home, targets):
    """Runs Prometheus with the manual's configuration, and gives a function that calls its API."""
    config = blocks("yaml").replace("15s", "1s").replace("/usr/share/posthaste/monitoring", str(RULES.parent))
    (home / "prometheus.yml").write_text(re.sub(r"10\.0\.\d\.\d:7401", lambda found: targets[found[0]], config))
    run("promtool", "check", "config", "--lint-fatal", home / "prometheus.yml")
    address = free_address()

    def api(path, **parameters):
        answer = get(address, f"/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
        assert answer, f"Prometheus refuses {path} {parameters}"
        return json.loads(answer)["data"]

    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--log.level=error"]
    with subprocess.Popen([*command, f"--web.listen-address={address}"], cwd=home) as process:
        try:
            until("Prometheus is ready", lambda: get(address, "/-/ready"))
            yield api
        finally:
            process.kill()


def expand(query):
    return re.sub(r"\$\w+", lambda found: VARIABLES[found[0]], query)


def make_observer(cluster, home):
    """Runs the manual's commands for a secured cluster."""
    variables = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}", "POSTHASTE_PASS": f"{cluster.home}/1/admin.pass"}
    run("sh", "-ec", blocks("sh"), cwd=home, env=os.environ | variables)


def every_query_of_the_dashboard_has_data(home):
    with Cluster(home / "open", 3) as cluster, Cluster(home / "secured", secure=True) as secured:
        secured.start(1)
        cluster.start_all()
        make_observer(secured, home)
        cluster.posthaste("queue", "create", "failing", "--max-deliveries=1", "--dead-letter=dead")
        cluster.posthaste("subscribe", "paused", "shop")
        cluster.posthaste("queue", "pause", "paused")
        targets = {f"10.0.0.{node}:7401": address for node, address in cluster.metrics.items()}
        with prometheus(home, targets | {"10.0.1.1:7401": secured.metrics[1]}) as api:

            def values(query):
                found = api("query", query=expand(query))["result"]
                return [value for series in found if math.isfinite(value := float(series["value"][1]))]

            until("all nodes are scraped", lambda: values("sum(up)") == [4])
            # A dead letter raises an alert at once, for the panel of alerts.
            cluster.send("failing")
            lease(cluster, "failing", "1ms")
            queries = [target["expr"] for panel in DASHBOARD["panels"] for target in panel.get("targets", [])]
            assert queries
            for query in queries:
                until(f"there is data for {query}", lambda query=query: values(query) or work(cluster))
            check_variables(api)
            check_annotations(api)
            further = re.findall(r"^\| `([^`]*posthaste_[^`]*)` \|", MANUAL, re.MULTILINE)
            assert further
            shown = set(api("label/__name__/values"))
            for expression in further:
                values(expression)
                assert set(re.findall(r"posthaste_\w+", expression)) <= shown, expression
    return set()


def check_variables(api):
    found = {}
    for variable in DASHBOARD["templating"]["list"]:
        if variable["type"] == "query":
            series, label = re.fullmatch(r"label_values\((.*), (\w+)\)", expand(variable["query"])).groups()
            found[variable["name"]] = api(f"label/{label}/values", **{"match[]": series})
    assert found["job"] == ["posthaste", "posthaste-secured"], found
    assert "failing" in found["queue"], found


def check_annotations(api):
    """An alert that Prometheus itself has raised names its queue and its cluster."""
    alerts = api("alerts")["alerts"]
    (texts,) = (it["annotations"] for it in alerts if it["labels"]["alertname"] == "PosthasteDeadLetters")
    assert texts["summary"].startswith("Messages of failing have failed"), texts
    assert "queue of posthaste," in texts["description"], texts

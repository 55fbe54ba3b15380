"""The Helm chart does what docs/guide/kubernetes.md says, with the real controllers. The longest tests come first."""

import contextlib
import http.client
import itertools
import json
import os
import re
import signal
import ssl
import subprocess
import threading
import time
import urllib.request

import pytest
import yaml
from cluster import until
from containers import PACKAGE, with_engine
from helm_release import CHART, DOMAIN, Kubernetes, blocks, render
from manual import ROOT
from support import bodies
from test_containers import TAG, use

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="containers need root, for their namespaces and users")

OLD_RELEASE = "c48f5725"


class Producer(contextlib.AbstractContextManager):
    """Sends numbers through the Service without a pause, and notes which are acknowledged."""

    def __init__(self, kubernetes):
        self.kubernetes, self.acknowledged, self.ended = kubernetes, [], threading.Event()
        pod, file = kubernetes.pods[f"{kubernetes.name}-1"], "/var/lib/posthaste/shop.pass"
        pod.run("posthaste", "user", "add", "shop", "--send", "orders", "--browse", "orders", "--out", file)
        self.token = pod.run("posthaste", "--pass", file, "pass", "token").strip()
        self.fetch_authority()
        self.thread = threading.Thread(target=self.send_all)
        self.thread.start()

    def __exit__(self, *_):
        self.ended.set()
        self.thread.join()

    def fetch_authority(self):
        self.context = ssl.create_default_context(cadata=self.kubernetes.pods[f"{self.kubernetes.name}-1"].run("posthaste", "pass", "authority"))

    def request(self, path, body=None):
        url = f"https://{self.kubernetes.name}-http.{DOMAIN}:9324/queues/orders/{path}"
        request = urllib.request.Request(url, body, {"Authorization": f"Bearer {self.token}"})
        with urllib.request.urlopen(request, timeout=30, context=self.context) as answer:
            return json.load(answer)

    def send_all(self):
        numbers = itertools.count()
        while not self.ended.wait(0.1):
            number = next(numbers)
            with contextlib.suppress(OSError, http.client.HTTPException):
                self.request("messages", str(number).encode())
                self.acknowledged.append(number)

    def check(self):
        """Sends succeed, and each acknowledged message is stored once."""
        count = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > count + 5)
        expected, stored, after = set(self.acknowledged), [], ""
        while after is not None:
            page = self.request(f"messages?max=1000{after}")
            stored += [int(it["body"]) for it in page["messages"]]
            after = page["next"] and f"&after={page['next']}"
        assert expected - set(stored) == set() and len(stored) == len(set(stored))


def install(engine):
    kubernetes = Kubernetes(engine)
    kubernetes.follow("Install")
    assert kubernetes.wait_until_rolled_out() == [1, 2, 3]
    return kubernetes, engine.enter_context(Producer(kubernetes))


def refusal(kubernetes, values):
    return kubernetes.sh(f"! helm upgrade posthaste node/package/chart --reuse-values --set {values} 2>&1")


def make_parent(home, dependency):
    """A chart `shop`, with the packaged dependency."""
    (home / "shop/charts").mkdir(parents=True, exist_ok=True)
    for package in (home / "shop/charts").iterdir():
        package.unlink()
    subprocess.check_call(["helm", "package", dependency, "--destination", home / "shop/charts"])
    needs = {"name": "posthaste", "version": "*", "condition": "posthaste.enabled"}
    (home / "shop/Chart.yaml").write_text(yaml.dump({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [needs]}))
    return home / "shop"


def old_chart(home):
    (home / "old").mkdir()
    subprocess.check_call(["sh", "-ec", f'git -C "$0" archive {OLD_RELEASE} node/package | tar -x -C old', ROOT], cwd=home)
    return home / "old/node/package/chart"


@with_engine
def test_no_rollout_takes_the_quorum(engine):
    kubernetes, producer = install(engine)
    kubernetes.power_off_host_of("posthaste-0")
    assert "would lose the quorum, with posthaste-0 not ready" in refusal(kubernetes, "image.tag=wrong")
    # This restarts no pod.
    kubernetes.upgrade("backup.keep=3")

    # A rollout that Helm does not see.
    needed = kubernetes.pods["posthaste-2"].process
    kubernetes.sh("kubectl rollout restart statefulset posthaste")
    until(lambda: len(kubernetes.endpoints()) == 1)
    deadline = time.monotonic() + 15
    while time.monotonic() < deadline:
        producer.check()
        assert needed.poll() is None, "the quorum needs this pod"
    kubernetes.follow("A dead host")
    assert kubernetes.wait_until_rolled_out() == [4, 2, 3]
    producer.check()

    kubernetes.upgrade("image.tag=wrong")
    until(lambda: "posthaste-2" not in kubernetes.pods)
    producer.check()
    kubernetes.upgrade("image.tag=")
    assert kubernetes.wait_until_rolled_out() == [4, 2, 3]
    producer.check()


@with_engine
def test_no_message_is_lost_through_a_rotation_scaling_and_lost_or_larger_volumes(engine):
    kubernetes, producer = install(engine)
    before = dict(kubernetes.pods)
    assert "#larger-volumes" in refusal(kubernetes, "storage.size=40Gi")
    kubernetes.follow("Larger volumes")
    kubernetes.wait_until_rolled_out()
    assert kubernetes.pods == before, "no pod restarts"

    kubernetes.follow("Grow and shrink")
    nodes = kubernetes.wait_until_rolled_out()
    assert sorted(nodes) == [1, 2, 3, 4, 5]
    sizes = {it["metadata"]["name"]: it["spec"]["resources"]["requests"]["storage"] for it in kubernetes.get("pvc")["items"]}
    assert sizes == {f"data-posthaste-{it}": "40Gi" for it in range(5)} | {"posthaste-backups": "320Gi"}
    assert "posthaste-3 is still ready" in refusal(kubernetes, "replicas=3")
    kubernetes.follow("Fewer pods")
    assert kubernetes.wait_until_rolled_out() == [1, 2, 3]
    producer.check()

    [rotation] = blocks("Rotate the secret")
    begin, rest = rotation.split("step switch")
    kubernetes.sh(begin)
    producer.fetch_authority()
    kubernetes.follow("A lost volume")
    assert kubernetes.wait_until_rolled_out() == [1, 2, 6]
    kubernetes.sh(begin.split("docker run")[0] + "step switch" + rest)
    producer.check()
    assert {(it.volume / "secret").read_text().strip() for it in kubernetes.pods.values()} == {(engine.home / "new").read_text().strip()}
    assert not any("different cluster secret" in it.read_text() for it in engine.home.glob("pod-*.log"))


@with_engine
def test_a_backup_is_restored_beside_a_dead_host(engine):
    kubernetes, producer = install(engine)
    producer.check()
    kubernetes.upgrade("backup.keep=1")
    backups = kubernetes.kubelet.volume("posthaste-backups")
    (backups / "20200101T000000Z.posthaste").touch()
    count = len(producer.acknowledged)
    kubernetes.follow("Backups")
    [backup] = backups.glob("*.posthaste")
    assert backup.read_bytes() == (engine.home / "all.posthaste").read_bytes()

    kubernetes.power_off_host_of("posthaste-2")
    kubernetes.follow("Stop all pods")
    del producer.acknowledged[count:]
    (backups / "20200101T000000Z.posthaste").touch()
    kubernetes.sh("kubectl create job failing --from=cronjob/posthaste-backup")
    until(lambda: any(it["status"]["phase"] == "Failed" for it in kubernetes.kubelet.pods.values() if "failing" in it["metadata"]["name"]))
    kubernetes.sh("kubectl delete job failing")
    assert list(backups.glob("*.posthaste")) == [backup], "a failing job makes room, and deletes none of the kept backups"

    restore, clean_up = blocks("Restore from a backup")
    prepare, upload = restore.split("until ")
    kubernetes.sh(prepare)
    first = until(lambda: kubernetes.pods.get("posthaste-0"))
    (first.volume / "restore.posthaste").write_bytes(backup.read_bytes()[:-100])
    until(lambda: "waiting for the file to change" in first.log.read_text())
    assert kubernetes.endpoints() == [] and kubernetes.kubelet.passes(kubernetes.get("pod posthaste-0"), first, "livenessProbe")
    os.chown(first.volume / "restore.posthaste", first.spec.user, -1)
    kubernetes.sh(f"until {upload}")
    kubernetes.wait_until_rolled_out()
    kubernetes.sh(clean_up)
    kubernetes.wait_until_rolled_out()
    producer.check()


@with_engine
def test_the_newest_volume_snapshot_is_restored(engine):
    kubernetes, producer = install(engine)
    snapshots = {}
    for number in (0, 2, 1):
        producer.check()
        count, pod = len(producer.acknowledged), kubernetes.pods[f"posthaste-{number}"]
        index = max(it["match_index"] for it in kubernetes.posthaste("members"))
        until(lambda index=index: min(it["match_index"] for it in kubernetes.posthaste("members")) >= index)
        snapshots[f"data-posthaste-{number}"] = snapshot = pod.volume.with_suffix(".snapshot")
        pod.process.send_signal(signal.SIGSTOP)
        subprocess.check_call(["cp", "-a", pod.volume, snapshot])
        pod.process.send_signal(signal.SIGCONT)
    kubernetes.follow("Stop all pods")
    del producer.acknowledged[count:]
    kubernetes.sh("kubectl delete pvc --selector app=posthaste")
    kubernetes.kubelet.snapshots = snapshots

    restore, clean_up = blocks("Restore from volume snapshots")
    kubernetes.sh(restore.replace("=ID", "=show"))
    until(lambda: len(set(kubernetes.kubelet.exits)) == 3)
    cluster = re.search(r"belongs to cluster (\S+); to restore it", (engine.home / "pod-posthaste-0.log").read_text())[1]
    kubernetes.follow("Stop all pods")
    kubernetes.kubelet.exits.clear()
    kubernetes.sh(restore.replace("=ID", f"={cluster}"))
    nodes = kubernetes.wait_until_rolled_out()
    assert nodes[1] == min(nodes), "the newest copy was restored"
    kubernetes.sh("kubectl delete pod posthaste-1")
    assert kubernetes.wait_until_rolled_out() == nodes, "the setting restores only once"
    kubernetes.sh(f"for pod in 0 1 2; do kubectl exec posthaste-$pod -- rm -r /var/lib/posthaste/before-restore-{cluster}; done; {clean_up}")
    assert kubernetes.wait_until_rolled_out() == nodes
    producer.check()


@with_engine
def test_the_last_release_upgrades_in_place_and_a_paused_rollout_repairs_a_pod(engine):
    kubernetes = Kubernetes(engine)
    kubernetes.sh(blocks("Install")[0].replace("node/package/chart", str(old_chart(engine.home))))
    kubernetes.wait_until_rolled_out()
    producer = engine.enter_context(Producer(kubernetes))
    hold, roll_back_and_finalise = blocks("Upgrade and roll back")
    before = dict(kubernetes.pods)
    before["posthaste-0"].process.send_signal(signal.SIGSTOP)
    until(lambda: len(kubernetes.endpoints()) == 2)
    assert "would lose the quorum" in kubernetes.sh(f"! {hold.strip()} 2>&1"), "the old pods have no stop hook"

    pause, repair = blocks("Rollouts")[0].split("\n", 1)
    advice = re.search("`(kubectl .*?)`", kubernetes.sh(f"! {pause} 2>&1"))[1]
    kubernetes.sh(f"{advice}\n{pause}\n{hold}")
    producer.check()
    assert kubernetes.pods == before
    before["posthaste-0"].process.send_signal(signal.SIGCONT)
    kubernetes.sh(repair)
    assert kubernetes.wait_until_rolled_out() == [1, 2, 3]
    assert all(it.spec.variables["POSTHASTE_HOLD_FEATURE_LEVEL"] in hold for it in kubernetes.pods.values())
    producer.check()
    kubernetes.sh(roll_back_and_finalise.splitlines()[0])
    assert kubernetes.wait_until_rolled_out() == [1, 2, 3]
    producer.check()
    kubernetes.sh(roll_back_and_finalise.splitlines()[1])
    assert kubernetes.wait_until_rolled_out() == [1, 2, 3]
    kubernetes.sh("helm upgrade posthaste node/package/chart --reset-values --set rollout.paused=true")
    assert kubernetes.get("pvc posthaste-backups")["spec"]["resources"]["requests"]["storage"] == "50Gi"


@with_engine
def test_a_dependency_serves_over_ipv6_with_its_own_settings_and_a_host_for_each_pod(engine):
    kubernetes = Kubernetes(engine, hosts=2, is_ipv6=True)
    kubernetes.name = "shop-posthaste"
    make_parent(engine.home, CHART)
    values = "enabled=true security.enabled=false holdFeatureLevel=10 env.POSTHASTE_HTTP_NAMES=mq.example.test env.POSTHASTE_HTTP=[::]:8080"
    kubernetes.sh("helm install shop ./shop " + " ".join(f"--set 'posthaste.{it}'" for it in values.split()))
    until(lambda: len(kubernetes.pods) == 2 and "anti-affinity" in kubernetes.sh("sleep 1; kubectl get pods -o json"), 120)
    assert kubernetes.endpoints() == []
    kubernetes.add_host("third")
    assert kubernetes.wait_until_rolled_out() == [1, 2, 3]
    url = f"http://shop-posthaste-http.{DOMAIN}:9324"
    use(url).send("boots")
    assert bodies(use(url).receive()) == ["boots"]
    urllib.request.urlopen(urllib.request.Request(url, headers={"Host": "mq.example.test"}), timeout=30).close()
    assert kubernetes.posthaste("--nodes", f"shop-posthaste.{DOMAIN}:7400", "members")[0]["cluster_level"] == 10
    kubernetes.sh("kubectl create job now --from=cronjob/shop-posthaste-backup; kubectl wait --for condition=Complete job/now --timeout 2m")
    kubernetes.sh("helm uninstall shop; kubectl get pvc shop-posthaste-backups")
    until(lambda: not kubernetes.pods)


def custom_resource(kind):
    """Stands in for a definition of the Prometheus Operator, without its schema."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    plural, group = f"{kind.lower()}s", "monitoring.coreos.com"
    return {
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": f"{plural}.{group}"},
        "spec": {
            "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }


@with_engine
def test_the_api_server_accepts_all_values_and_names_and_old_installations_keep_theirs(engine):
    kubernetes = Kubernetes(engine, hosts=0)
    sh, apply = kubernetes.sh, "kubectl apply --validate=strict --warnings-as-errors -f -"
    sh("kubectl apply -f -; kubectl wait --for condition=established crd --all", yaml.dump_all(map(custom_resource, ["PodMonitor", "PrometheusRule"])))
    for namespace in ["plain", "all"]:
        sh(f"kubectl create namespace {namespace}; kubectl label namespace {namespace} pod-security.kubernetes.io/warn=restricted")
    sh(f"helm lint --strict {CHART}")
    # Many fields of a StatefulSet are immutable.
    old = old_chart(engine.home)
    for manifest in [old.parent / "kubernetes.yaml", PACKAGE / "kubernetes.yaml"]:
        sh(f"{apply} --namespace plain", manifest.read_text())
        # Only a bound claim can grow.
        sh("""kubectl --namespace plain patch pvc posthaste-backups --subresource status --patch '{"status": {"phase": "Bound"}}'""")
    everything = render(
        "monitoring.enabled=true,backup.reader=true,backup.existingClaim=own,antiAffinity.required=false,storage.className=fast",
        "nodeSelector.disk=ssd,tolerations[0].operator=Exists,podAnnotations.a=b,image.pullSecrets[0].name=registry",
        "env.POSTHASTE_LOG=json,publicUrl=https://mq.example.test",
    )
    assert everything["PrometheusRule", "posthaste"]["spec"] == yaml.safe_load((PACKAGE / "monitoring/alerts.yml").read_text())
    sh(f"{apply} --namespace all", yaml.dump_all(everything.values()))

    make_parent(engine.home, old)
    sh(f"helm install shop ./shop; helm install posthaste {old}; helm install mq {old}")
    make_parent(engine.home, CHART)
    sh(f"helm upgrade shop ./shop --reuse-values; helm upgrade mq {CHART} --reuse-values")
    sh(f"for it in true false; do helm upgrade mq {CHART} --reuse-values --set rollout.paused=$it; done")
    sh("kubectl delete statefulset shop; helm upgrade shop ./shop --reuse-values; touch posthaste.token posthaste.pem")
    kubernetes.follow("Monitoring")
    assert sh("kubectl get statefulsets -o name").split() == [f"statefulset.apps/{it}" for it in ["mq", "posthaste", "shop"]]
    for length in (46, 53):
        sh(f"helm install {'n' * length} {CHART}")
    until(lambda: len(kubernetes.kubelet.pods) == 15)


def test_a_dependency_has_its_own_names_and_can_be_disabled(tmp_path):
    parent = make_parent(tmp_path, CHART)
    for (_, name), it in render("posthaste.monitoring.enabled=true", release="shop", chart=parent).items():
        assert name.startswith("shop-posthaste") and it["metadata"]["labels"]["app.kubernetes.io/name"] == "posthaste"
        assert "app: shop\n" not in yaml.dump(it)
    assert render("posthaste.enabled=false", release="shop", chart=parent) == {}
    assert ("StatefulSet", "shop") in render("posthaste.fullnameOverride=shop", release="shop", chart=parent)


@pytest.mark.parametrize(("values", "size"), [("replicas=3", "160Gi"), ("storage.size=1.5Ti,backup.keep=1", "3072Gi"), ("backup.size=9Gi", "9Gi")])
def test_the_backup_volume_fits_the_kept_backups_and_the_next(values, size):
    assert render(values)["PersistentVolumeClaim", "posthaste-backups"]["spec"]["resources"]["requests"]["storage"] == size


@pytest.mark.parametrize(("succeeded", "active", "suspended", "alerts"), [
    (200, 0, 0, []),
    (50, 0, 0, ["Failed", "Overdue"]),
    (None, 0, 0, ["Failed", "Overdue"]),
    (50, 1, 0, ["Overdue"]),
    (200, 0, 1, ["Unmonitored"]),
])
def test_an_alert_fires_when_no_backup_succeeds(tmp_path, succeeded, active, suspended, alerts):
    (tmp_path / "rules").write_text(yaml.dump(render("monitoring.enabled=true")["PrometheusRule", "posthaste-backup"]["spec"]))
    metrics = {"status_last_schedule_time": 100, "status_last_successful_time": succeeded, "status_active": active, "spec_suspend": suspended}
    labels = '{namespace="default", cronjob="posthaste-backup"}'
    series = [{"series": f"kube_cronjob_{name}{labels}", "values": f"{value}+0x420"} for name, value in metrics.items() if value is not None]
    firing = [{"labels": f'{{alertname="PosthasteBackup{it}"}}', "value": 1} for it in alerts]
    query = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "7h", "exp_samples": firing}
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
    (tmp_path / "test").write_text(yaml.dump({"rule_files": ["rules"], "tests": [test]}))
    subprocess.check_call(["promtool", "test", "rules", "test"], cwd=tmp_path)


def test_the_plain_manifest_is_that_of_the_chart():
    manifest = subprocess.check_output([PACKAGE / "render-manifest"], text=True)
    assert manifest == (PACKAGE / "kubernetes.yaml").read_text(), "run node/package/render-manifest"
    assert set(re.findall(r"image: (.*)", manifest)) == {TAG}


@pytest.mark.parametrize("values", ["replicas=1", "replica=5", "backup.keep=0", "restore.volumes=yes", "restore.backup=true,restore.volumes=show"])
def test_wrong_values_are_refused(values):
    with pytest.raises(subprocess.CalledProcessError):
        render(values)

"""The Helm chart does what docs/guide/kubernetes.md says. No kubelet runs: see `helm_release`."""

import contextlib
import http.client
import itertools
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import threading
import urllib.request

import pytest
import yaml
from cluster import run, until
from containers import PACKAGE, stop, with_engine
from helm_release import CHART, DOMAIN, NAMESPACE, Release, render, replace_volume
from manual import ROOT
from support import bodies
from test_containers import TAG, open_and_secured, use

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="containers need root, for their namespaces and users")

SERVICE = f"posthaste-http.{DOMAIN}:9324"


def test_the_plain_manifest_is_that_of_the_chart():
    manifest = subprocess.check_output([PACKAGE / "render-manifest"], text=True)
    assert manifest == (PACKAGE / "kubernetes.yaml").read_text(), "run node/package/render-manifest"
    assert set(re.findall(r"image: (.*)", manifest)) == {TAG}


@pytest.mark.parametrize("values", ["replicas=1", "replica=5", "backup.keep=0", "restore.volumes=yes", "restore.backup=true,restore.volumes=show"])
def test_wrong_values_are_refused(values):
    with pytest.raises(subprocess.CalledProcessError):
        render(values)


@open_and_secured
@with_engine
def test_it_serves_another_namespace_and_starts_a_pod_again(engine, is_secured):
    release = Release(engine, *([] if is_secured else ["security.enabled=false"]), "holdFeatureLevel=9")
    pods = release.pods
    release.start(pods[0])
    until(lambda: release.passes(pods[0], "livenessProbe"))
    assert release.ready_pods() == []
    for pod in pods[1:]:
        release.start(pod)
    assert release.wait_until_whole() == [1, 2, 3]

    def queue():
        return use(f"https://{SERVICE}", pods[0]) if is_secured else use(f"http://{SERVICE}")

    queue().send("boots")
    pods[2].process.terminate()
    until(lambda: release.ready_pods() == pods[:2])
    queue().send("hats")
    assert pods[2].process.wait(pods[2].spec.grace_seconds) == 0
    release.start(pods[2])
    assert release.wait_until_whole() == [1, 2, 3]
    assert bodies(queue().receive()) == ["boots", "hats"]
    assert release.posthaste("--nodes", f"posthaste.{DOMAIN}:7400", "members")[0]["cluster_level"] == 9
    assert release.run_backup_job()[0] == 0


class Producer(contextlib.AbstractContextManager):
    """Sends numbers through the Service without a pause, and notes which are acknowledged."""

    def __init__(self, release):
        self.release, self.acknowledged, self.ended = release, [], threading.Event()
        pod, file = release.pods[0], "/var/lib/posthaste/shop.pass"
        pod.run("posthaste", "user", "add", "shop", "--send", "orders", "--browse", "orders", "--out", file)
        self.token = pod.run("posthaste", "--pass", file, "pass", "token").strip()
        self.fetch_authority()
        self.thread = threading.Thread(target=self.send_all)
        self.thread.start()

    def __exit__(self, *_):
        self.ended.set()
        self.thread.join()

    def fetch_authority(self):
        self.context = ssl.create_default_context(cadata=self.release.pods[0].run("posthaste", "pass", "authority"))

    def request(self, path, body=None):
        request = urllib.request.Request(f"https://{SERVICE}/queues/orders/{path}", body, {"Authorization": f"Bearer {self.token}"})
        with urllib.request.urlopen(request, timeout=30, context=self.context) as answer:
            return json.load(answer)

    def send_all(self):
        numbers = itertools.count()
        while not self.ended.wait(0.02):
            number = next(numbers)
            with contextlib.suppress(OSError, http.client.HTTPException):
                self.request("messages", str(number).encode())
                self.acknowledged.append(number)

    def check(self):
        """Sends succeed, and each acknowledged message is stored once."""
        count = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > count + 10)
        expected, stored, after = set(self.acknowledged), [], ""
        while after is not None:
            page = self.request(f"messages?max=1000{after}")
            stored += [int(it["body"]) for it in page["messages"]]
            after = page["next"] and f"&after={page['next']}"
        assert expected - set(stored) == set() and len(stored) == len(set(stored))


@with_engine
def test_no_message_is_lost_through_lost_volumes_scaling_a_rotation_and_restores(engine):
    release = Release(engine, "backup.keep=1")
    release.upgrade()
    release.wait_until_whole()
    producer = engine.enter_context(Producer(release))
    assert release.run_backup_job()[0] == 0
    for step in [lose_each_volume, grow, shrink, rotate_secret, restore_backup, lose_each_volume, restore_volume_snapshots]:
        step(release, producer)
        release.wait_until_whole()
        producer.check()
        print(step.__name__, len(producer.acknowledged), "messages")
    assert not any("different cluster secret" in pod.log.read_text() for pod in release.hosts.values())


def lose_each_volume(release, producer):
    for number, pod in enumerate(release.pods):
        expected = release.wait_until_whole()
        expected[number] = max(expected) + 1
        replace_volume(pod)
        release.start(pod)
        assert release.wait_until_whole() == expected
        producer.check()


def grow(release, _):
    release.upgrade("replicas=5")
    assert sorted(release.wait_until_whole()) == [4, 5, 6, 7, 8]


def shrink(release, _):
    for node in release.wait_until_whole()[3:]:
        release.posthaste("members", "remove", str(node))
    release.upgrade("replicas=3")
    assert release.wait_until_whole() == [4, 5, 6]


def rotate_secret(release, producer):
    def on_each_pod(step):
        for pod in release.pods:
            pod.run("sh", "-c", f"POSTHASTE_SECRET=$(cat) posthasted secure --data /var/lib/posthaste --replace {step}", stdin=new)

    old, new = release.secret, run("posthasted", "secret").strip()
    release.secret = f"{old}\n{new}"
    on_each_pod("begin")
    producer.fetch_authority()
    replace_volume(release.pods[1])
    release.start(release.pods[1])
    release.wait_until_whole()
    on_each_pod("switch")
    release.secret = new
    on_each_pod("end")
    release.upgrade()
    assert {(pod.volume / "secret").read_text().strip() for pod in release.pods} == {new}


def restore_backup(release, producer):
    count = len(producer.acknowledged)
    code, [backup] = release.run_backup_job()
    assert code == 0
    producer.check()
    for pod in release.pods:
        replace_volume(pod)
    code, files = release.run_backup_job()
    assert code != 0 and files == [backup], "a failed job deletes no backup"
    del producer.acknowledged[count:]
    release.upgrade("restore.backup=true")
    first = release.pods[0]
    upload = first.volume / "restore.posthaste"
    upload.write_bytes(backup.read_bytes()[:-100])
    until(lambda: "waiting for the file to change" in first.log.read_text())
    assert release.ready_pods() == [] and release.passes(first, "livenessProbe")
    shutil.copyfile(backup, upload)


def restore_volume_snapshots(release, producer):
    snapshots = {}
    for pod in [release.pods[number] for number in (0, 2, 1)]:
        producer.check()
        count = len(producer.acknowledged)
        index = max(it["match_index"] for it in release.posthaste("members"))
        until(lambda index=index: min(it["match_index"] for it in release.posthaste("members")) >= index)
        snapshots[pod] = pod.volume.with_suffix(".snapshot")
        pod.process.send_signal(signal.SIGSTOP)
        subprocess.check_call(["cp", "-a", pod.volume, snapshots[pod]])
        pod.process.send_signal(signal.SIGCONT)
    stop(*release.pods)
    del producer.acknowledged[count:]
    for pod, snapshot in snapshots.items():
        replace_volume(pod, snapshot)
    release.upgrade("restore.backup=false", "restore.volumes=show")
    assert [pod.process.wait(30) for pod in release.pods] == [1, 1, 1]
    cluster = re.search(r"belongs to cluster (\S+); to restore it", release.pods[0].log.read_text())[1]
    release.upgrade(f"restore.volumes={cluster}")
    nodes = release.wait_until_whole()
    assert nodes[1] == min(nodes), "the newest copy was restored"
    release.pods[1].kill()
    release.start(release.pods[1])
    assert release.wait_until_whole() == nodes, "the setting restores only once"


def start_api_server(engine):
    """Returns a function that runs a shell command against it. It listens on the loopback of the private network."""
    home = engine.home
    (home / "tokens").write_text("test,admin,admin,system:masters\n")
    subprocess.check_call(["openssl", "genrsa", "-out", home / "key"])
    api_server = """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=198.51.100.1
        --cert-dir=. --token-auth-file=tokens --service-account-issuer=test --service-account-key-file=key
        --service-account-signing-key-file=key --service-cluster-ip-range=192.0.2.0/24 --disable-admission-plugins=ServiceAccount"""
    for command in [["etcd"], api_server.split()]:
        log = engine.enter_context((home / f"{command[0]}.log").open("w"))
        engine.callback(engine.enter_context(subprocess.Popen(command, cwd=home, stderr=log)).kill)
    (home / "config").write_text(json.dumps({
        "clusters": [{"name": "it", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": "apiserver.crt"}}],
        "users": [{"name": "it", "user": {"token": "test"}}],
        "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it", "namespace": NAMESPACE}}],
        "current-context": "it",
    }))
    variables = {"PATH": os.environ["PATH"], "HOME": home, "KUBECONFIG": home / "config"}

    def shell(command, stdin=""):
        return subprocess.check_output(["sh", "-ec", command], input=stdin, env=variables, cwd=ROOT, text=True, timeout=120)

    until(lambda: shell("sleep 1; kubectl get --raw /readyz 2>&1 || true") == "ok", 180)
    return shell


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
def test_a_real_api_server_accepts_the_chart_and_each_helm_command_of_the_manual(engine):
    shell, apply = start_api_server(engine), "kubectl apply --validate=strict --warnings-as-errors -f -"
    shell("kubectl apply -f -; kubectl wait --for condition=established crd --all", yaml.dump_all(map(custom_resource, ["PodMonitor", "PrometheusRule"])))
    for namespace in [NAMESPACE, "plain", "all"]:
        shell(f"kubectl create namespace {namespace}; kubectl label namespace {namespace} pod-security.kubernetes.io/warn=restricted")
    shell(f"helm lint --strict {CHART}")
    # Many fields of a StatefulSet are immutable.
    for manifest in [shell("git show c48f5725:node/package/kubernetes.yaml"), (PACKAGE / "kubernetes.yaml").read_text()]:
        shell(f"{apply} --namespace plain", manifest)
    everything = render(
        "monitoring.enabled=true,backup.reader=true,backup.existingClaim=own,antiAffinity.required=true,storage.className=fast",
        "nodeSelector.disk=ssd,tolerations[0].operator=Exists,podAnnotations.a=b,image.pullSecrets[0].name=registry",
        "env.POSTHASTE_LOG=json,publicUrl=https://mq.example.test",
    )
    assert everything["PrometheusRule", "posthaste"]["spec"] == yaml.safe_load((PACKAGE / "monitoring/alerts.yml").read_text())
    shell(f"{apply} --namespace all", yaml.dump_all(everything.values()))

    page = (ROOT / "docs/guide/kubernetes.md").read_text().replace("=ID", "=01020304-0506-0708-443e-f5be4c17ee8e")
    # Without controllers, a deletion in the foreground would never end.
    commands = re.findall(r"^ *(helm .*|kubectl delete statefulset \w+)", page, re.MULTILINE)
    assert len(commands) > 10
    for command in commands:
        shell(command)
    shell("kubectl get statefulset posthaste; helm uninstall posthaste; kubectl get pvc posthaste-backups")

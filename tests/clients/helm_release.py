"""A real control plane on the loopback of a private network, and a release of the chart in it. Next: `kubelet`."""

import base64
import contextlib
import http.client
import json
import os
import re
import ssl
import subprocess
import textwrap
import threading
import time

import yaml
from cluster import PROGRAMS, until
from containers import NETWORK, NETWORK_V6, PACKAGE, shell
from kubelet import Kubelet
from manual import ROOT

CHART = PACKAGE / "chart"
NAMESPACE = "shop"
DOMAIN = f"{NAMESPACE}.svc.cluster.local"
# Without `cronjob`, so that the time of day starts no backup.
CONTROLLERS = "statefulset,garbagecollector,pvc-protection,endpointslice,job,disruption,serviceaccount"
# What the manual's commands need of a kubelet and of Docker.
FUNCTIONS = """
docker() { shift 3; posthasted "$@"; }
inside() { sh "exec/$@"; }
kubectl() {
    case "$*" in
    "exec -i "*) local pod="${3#pod/}"; shift 4; inside "$pod" "$@" ;;
    "exec "*) local pod="$2"; shift 3; inside "$pod" "$@" ;;
    "cp "*:*" "*) inside "${2%:*}" cat "${2#*:}" >"$3" ;;
    "cp "*) inside "${3%:*}" tee "${3#*:}" <"$2" >/dev/null ;;
    *) command kubectl "$@" ;;
    esac
}
"""


def render(*values, release="posthaste", chart=CHART):
    text = subprocess.check_output(["helm", "template", release, chart, *(f"--set={it}" for it in values)], text=True)
    return {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all(text) if it}


def blocks(heading):
    """The commands between this heading of the manual and the next."""
    _, below = re.split(rf"(?m)^#+ {re.escape(heading)}$", (ROOT / "docs/guide/kubernetes.md").read_text())
    return [textwrap.dedent(it) for it in re.findall(r"(?ms)^ *```sh\n(.*?)^ *```$", below.split("\n#")[0])]


class Api(threading.local):
    """One connection for each thread."""

    def __init__(self, home):
        self.connection = http.client.HTTPSConnection("127.0.0.1", 6443, timeout=60, context=ssl.create_default_context(cafile=home / "apiserver.crt"))
        self.used_at = time.monotonic()

    def __call__(self, method, path, body=None, tolerated=()):
        # The server closes a connection after 90 idle seconds.
        if time.monotonic() > self.used_at + 30:
            self.connection.close()
        self.used_at = time.monotonic()
        kind = "merge-patch+json" if method == "PATCH" else "json"
        self.connection.request(method, path, body and json.dumps(body), {"Authorization": "Bearer test", "Content-Type": f"application/{kind}"})
        response = self.connection.getresponse()
        content = json.load(response)
        assert response.status < 300 or response.status in tolerated, content
        return content

    def secret(self, path, key):
        return base64.b64decode(self("GET", path)["data"][key]).decode()


class Kubernetes:
    def __init__(self, engine, hosts=6, is_ipv6=False):
        self.engine, self.home, self.name = engine, engine.home, "posthaste"
        (self.home / "node").symlink_to(ROOT / "node")
        (self.home / "tokens").write_text("test,admin,admin,system:masters\n")
        (self.home / "config").write_text(json.dumps({
            "clusters": [{"name": "it", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": "apiserver.crt"}}],
            "users": [{"name": "it", "user": {"token": "test"}}],
            "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it", "namespace": NAMESPACE}}],
            "current-context": "it",
        }))
        self.sh("openssl ecparam -name prime256v1 -genkey -noout -out key")
        if is_ipv6:
            shell(f"ip address add {NETWORK_V6}:1/64 nodad dev switch")
        address, services = (f"{NETWORK_V6}:1", f"{NETWORK_V6}1::/112") if is_ipv6 else (f"{NETWORK}.1", "192.0.2.0/24")
        self.start("etcd --unsafe-no-fsync")
        self.start(f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address={address}
            --cert-dir=. --token-auth-file=tokens --service-account-issuer=test --service-account-key-file=key
            --service-account-signing-key-file=key --service-cluster-ip-range={services}
            --disable-admission-plugins=ServiceAccount,TaintNodesByCondition""")
        until(lambda: self.sh("sleep 2; kubectl get --raw /readyz 2>&1 || true") == "ok", 240)
        common = "--kubeconfig=config --leader-elect=false --secure-port=0"
        self.start(f"kube-controller-manager {common} --controllers={CONTROLLERS}")
        self.start(f"kube-scheduler {common} --pod-max-in-unschedulable-pods-duration=1s")
        self.api = api = Api(self.home)
        api("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        default = {"name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        api("POST", "/apis/storage.k8s.io/v1/storageclasses", {"metadata": default, "provisioner": "test", "allowVolumeExpansion": True})
        for number in range(hosts):
            self.add_host(f"host-{number}")
        self.kubelet = engine.enter_context(Kubelet(engine, api, NAMESPACE, is_ipv6))
        self.pods = self.kubelet.running
        engine.forward((f"{NETWORK}.1", 9324), self.endpoints)

    def start(self, command):
        words = command.split()
        log = self.engine.enter_context((self.home / f"{words[0]}.log").open("w"))
        self.engine.callback(self.engine.enter_context(subprocess.Popen(words, cwd=self.home, stderr=log)).kill)

    def sh(self, script, stdin=""):
        variables = {"PATH": f"{os.environ['PATH']}:{PROGRAMS}", "HOME": self.home, "KUBECONFIG": self.home / "config"}
        command = ["timeout", "300", "sh", "-ec", FUNCTIONS + script]
        result = subprocess.run(command, input=stdin, env=variables, cwd=self.home, text=True, capture_output=True, check=False)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout

    def follow(self, heading):
        return self.sh("".join(blocks(heading)))

    def upgrade(self, values):
        self.sh(f"helm upgrade posthaste node/package/chart --reuse-values --set {values}")

    def get(self, *words):
        return json.loads(self.sh(f"kubectl get -o json {' '.join(words)}"))

    def endpoints(self):
        return self.kubelet.endpoints.get(f"{self.name}-http.{DOMAIN}", [])

    def add_host(self, name):
        status = {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "100"}}
        self.api("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "status": status})

    def power_off_host_of(self, pod):
        host, count = self.get("pod", pod)["spec"]["nodeName"], len(self.endpoints())
        self.api("PATCH", f"/api/v1/nodes/{host}", {"spec": {"unschedulable": True}})
        self.kubelet.dead_hosts.add(host)
        until(lambda: len(self.endpoints()) < count)

    def posthaste(self, *words):
        return [json.loads(line) for line in self.pods[f"{self.name}-1"].run("posthaste", "--json", *words).splitlines()]

    def wait_until_rolled_out(self):
        """Returns the node id of each pod, once all are current, ready and vote. No node may have exited by itself."""

        def voters():
            assert not self.kubelet.errors and not self.kubelet.exits, (self.kubelet.errors, self.kubelet.exits)
            self.kubelet.ended.wait(0.5)
            it = self.api("GET", f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{self.name}")
            status, count = it["status"], it["spec"]["replicas"]
            counts = {status.get(key) for key in ["replicas", "updatedReplicas", "readyReplicas"]} | {len(self.endpoints())}
            if status.get("observedGeneration") == it["metadata"]["generation"] and counts == {count}:
                with contextlib.suppress(subprocess.CalledProcessError):
                    members = self.posthaste("members")
                    if len(members) == count and all(it.get("role") == "voter" and it["in_touch"] for it in members):
                        return [it["node"] for it in sorted(members, key=lambda it: it["address"])]
            return None

        return until(voters, 240)

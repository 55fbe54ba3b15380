"""Runs what the Helm chart renders, in the place of the StatefulSet controller and the kubelet."""

import dataclasses
import json
import re
import shutil
import subprocess

import yaml
from cluster import probe, run, until
from containers import NETWORK, PACKAGE, image, stop

CHART = PACKAGE / "chart"
NAMESPACE = "shop"
DOMAIN = f"{NAMESPACE}.svc.cluster.local"


def render(*values):
    text = subprocess.check_output(["helm", "template", "posthaste", CHART, *(f"--set={it}" for it in values)], text=True)
    return {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all(text)}


class Release:
    """Only full names resolve, as for a client in another namespace. A pod that exits by itself fails the test."""

    def __init__(self, engine, *values):
        self.engine, self.values, self.hosts, self.pods = engine, [], {}, []
        self.secret = run("posthasted", "secret").strip()
        self.set(*values)
        headless, http = (self.objects["Service", name]["spec"] for name in [self.stateful["serviceName"], "posthaste-http"])
        assert headless["selector"] == http["selector"] == self.stateful["template"]["metadata"]["labels"]
        assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"] and "publishNotReadyAddresses" not in http
        [port] = http["ports"]
        engine.resolve(f"posthaste-http.{DOMAIN}", f"{NETWORK}.1")
        engine.forward((f"{NETWORK}.1", port["port"]), lambda: [(it.address, self.ports[port["targetPort"]]) for it in self.ready_pods()])

    def set(self, *values):
        """Like `helm upgrade --reuse-values`, before any pod is started."""
        self.values += values
        self.objects = render(*self.values)
        self.stateful = self.objects["StatefulSet", "posthaste"]["spec"]
        [self.container] = self.stateful["template"]["spec"]["containers"]
        self.ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        surplus = self.pods[self.stateful["replicas"] :]
        self.pods = [self.host(f"posthaste-{number}") for number in range(self.stateful["replicas"])]
        stop(*surplus)

    def upgrade(self, *values):
        """Starts the missing pods at once, and then replaces the others one by one."""
        self.set(*values)
        outdated = [pod for pod in self.pods if pod.process and pod.process.poll() is None]
        for pod in set(self.pods) - set(outdated):
            self.start(pod)
        for pod in reversed(outdated):
            self.wait_until_whole()
            stop(pod)
            self.start(pod)

    def host(self, name):
        if name not in self.hosts:
            pod = self.hosts[name] = self.engine.create(name, image())
            if name != "backup":
                self.engine.resolve(f"{name}.posthaste.{DOMAIN}", pod.address)
                self.engine.resolve(f"posthaste.{DOMAIN}", pod.address)
        return self.hosts[name]

    def start(self, pod, template=None):
        spec, base = (template or self.stateful)["template"]["spec"], image()
        [container], context = spec["containers"], spec["securityContext"]
        assert container["resources"]["limits"]["memory"] and not spec["enableServiceLinks"]
        claim, *empty = (mount["mountPath"] for mount in container["volumeMounts"])
        pod.spec = dataclasses.replace(
            base, entrypoint=container.get("command", base.entrypoint), arguments=container["args"],
            variables=base.variables | self.variables(container), volume_path=claim, empty_folders=empty,
            folder=container.get("workingDir", "/"), user=context["runAsUser"], group=context["runAsGroup"],
            grace_seconds=spec.get("terminationGracePeriodSeconds", 30),
            is_root_read_only=container["securityContext"]["readOnlyRootFilesystem"],
        )
        pod.apply_fs_group(context["fsGroup"])
        pod.start()

    def variables(self, container):
        variables = {}
        for variable in container["env"]:
            match variable:
                case {"value": text}:
                    value = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)
                case {"valueFrom": {"secretKeyRef": {"name": "posthaste", "key": "POSTHASTE_SECRET"}}}:
                    value = self.secret
                case _:
                    assert variable["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.namespace"}}
                    value = NAMESPACE
            variables[variable["name"]] = value
        return variables

    def passes(self, pod, kind):
        request = self.container[kind]["httpGet"]
        return probe(pod.address, self.ports[request["port"]], request["path"]) == 200

    def ready_pods(self):
        return [pod for pod in self.pods if self.passes(pod, "readinessProbe")]

    def posthaste(self, *words):
        return [json.loads(line) for line in self.pods[0].run("posthaste", "--json", *words).splitlines()]

    def wait_until_whole(self):
        """Returns the node id of each pod, once all are ready and vote."""

        def voters():
            for pod in self.pods:
                assert pod.process.poll() is None, pod.log.read_text()
            members = self.posthaste("members") if self.ready_pods() == self.pods else []
            if len(members) == len(self.pods) and all(it.get("role") == "voter" and it["in_touch"] for it in members):
                return [it["node"] for it in sorted(members, key=lambda it: it["address"])]

        return until(voters)

    def run_backup_job(self):
        """Returns its exit code, and the files on its volume."""
        job = self.host("backup")
        self.start(job, self.objects["CronJob", "posthaste-backup"]["spec"]["jobTemplate"]["spec"])
        return job.process.wait(60), sorted(job.volume.iterdir())


def replace_volume(pod, snapshot=None):
    pod.kill()
    shutil.rmtree(pod.volume)
    if snapshot:
        snapshot.rename(pod.volume)
    else:
        (pod.volume / "lost+found").mkdir(parents=True)

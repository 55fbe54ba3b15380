"""Plays the kubelets, the storage driver, DNS and kube-proxy of a cluster whose control plane is real."""

import contextlib
import dataclasses
import os
import re
import shlex
import subprocess
import threading
import time
import traceback

from cluster import probe
from containers import NETWORK, image, shell


class Kubelet(contextlib.AbstractContextManager):
    """Only full names resolve, as for a client in another namespace. An image with the tag `wrong` cannot be pulled."""

    def __init__(self, engine, api, namespace, is_ipv6):
        self.engine, self.api, self.namespace, self.is_ipv6 = engine, api, namespace, is_ipv6
        self.base = f"/api/v1/namespaces/{namespace}"
        self.pods, self.containers, self.running, self.endpoints = {}, {}, {}, {}
        # The hosts that are off, the pods whose nodes ended by themselves, and exceptions of threads.
        self.dead_hosts, self.exits, self.errors = set(), [], []
        # The content of the next volume of a claim.
        self.snapshots = {}
        self.ended, self.threads = threading.Event(), []
        (engine.home / "exec").mkdir()
        self.spawn(self.watch)

    def __exit__(self, *_):
        self.ended.set()
        for thread in self.threads:
            thread.join()
        assert not self.errors, "\n".join(self.errors)

    def spawn(self, function, *arguments):
        def run():
            try:
                function(*arguments)
            except Exception:  # noqa: BLE001
                self.errors.append(traceback.format_exc())

        self.threads.append(threading.Thread(target=run))
        self.threads[-1].start()

    def watch(self):
        while not self.ended.wait(0.4):
            self.pods = {it["metadata"]["uid"]: it for it in self.api("GET", f"{self.base}/pods")["items"]}
            for claim in self.api("GET", f"{self.base}/persistentvolumeclaims")["items"]:
                if "volumeName" not in claim["spec"]:
                    self.provision(claim)
            for uid, pod in self.pods.items():
                if uid not in self.containers and pod["spec"].get("nodeName") not in {None, *self.dead_hosts}:
                    self.containers[uid] = self.engine.create(uid, image(), self.is_ipv6)
                    self.spawn(self.run_pod, pod, self.containers[uid])
            self.publish_endpoints()

    def provision(self, claim):
        name, volume = claim["metadata"]["name"], f"pv-{claim['metadata']['uid']}"
        if name in self.snapshots:
            self.snapshots.pop(name).rename(self.engine.home / volume)
        else:
            (self.engine.home / volume / "lost+found").mkdir(parents=True)
        spec = {"capacity": claim["spec"]["resources"]["requests"], "accessModes": ["ReadWriteOnce"]}
        self.api("POST", "/api/v1/persistentvolumes", {"metadata": {"name": volume}, "spec": spec | {"hostPath": {"path": f"/{volume}"}}})
        path, bound = f"{self.base}/persistentvolumeclaims/{name}", {"pv.kubernetes.io/bind-completed": "yes"}
        self.api("PATCH", f"{path}/status", {"status": spec | {"phase": "Bound"}})
        self.api("PATCH", path, {"metadata": {"annotations": bound}, "spec": {"volumeName": volume}})
        # This change makes the scheduler try a waiting pod again.
        self.api("PATCH", f"/api/v1/persistentvolumes/{volume}/status", {"status": {"phase": "Bound"}})

    def volume(self, claim):
        return self.engine.home / self.api("GET", f"{self.base}/persistentvolumeclaims/{claim}")["spec"]["volumeName"]

    def publish_endpoints(self):
        lines, endpoints = ["127.0.0.1 localhost"], {}
        for part in self.api("GET", f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices")["items"]:
            labels = part["metadata"]["labels"]
            name = f"{labels['kubernetes.io/service-name']}.{self.namespace}.svc.cluster.local"
            ready = [it for it in part["endpoints"] or [] if it["conditions"]["ready"]]
            if "service.kubernetes.io/headless" in labels:
                lines += [f"{it['addresses'][0]} {name}" for it in ready]
                lines += [f"{it['addresses'][0]} {it['hostname']}.{name}" for it in ready if "hostname" in it]
            else:
                lines.append(f"{NETWORK}.1 {name}")
                endpoints.setdefault(name, []).extend((it["addresses"][0], part["ports"][0]["port"]) for it in ready)
        self.endpoints = endpoints
        # One write that never shortens the file, since nodes read it meanwhile.
        with self.engine.hosts.open("r+b", buffering=0) as hosts:
            hosts.write("\n".join([*lines, ""]).encode().ljust(4096, b"\n"))

    def variables(self, container):
        variables = {}
        for variable in container.get("env", []):
            match variable:
                case {"value": text}:
                    value = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)
                case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                    value = self.api.secret(f"{self.base}/secrets/{name}", key)
                case _:
                    assert variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.namespace"
                    value = self.namespace
            variables[variable["name"]] = value
        return variables

    def start(self, pod, it):
        spec, base, name = pod["spec"], image(), pod["metadata"]["name"]
        [container], context = spec["containers"], spec["securityContext"]
        assert not spec["enableServiceLinks"]
        claim, *empty = (mount["mountPath"] for mount in container["volumeMounts"])
        [source] = (volume["persistentVolumeClaim"] for volume in spec["volumes"] if "persistentVolumeClaim" in volume)
        it.hostname, it.volume, it.log = name, self.volume(source["claimName"]), self.engine.home / f"pod-{name}.log"
        it.spec = dataclasses.replace(
            base, entrypoint=container.get("command", base.entrypoint), arguments=container.get("args", []),
            variables=base.variables | self.variables(container), volume_path=claim, empty_folders=empty,
            folder=container.get("workingDir", "/"), user=context["runAsUser"], group=context["runAsGroup"],
            is_root_read_only=container["securityContext"]["readOnlyRootFilesystem"],
        )
        it.apply_fs_group(context["fsGroup"])
        it.start()
        self.running[name] = it
        # For `kubectl exec`.
        (self.engine.home / "exec" / name).write_text(f'exec {shlex.join(it.command(["@"]))} sh "$@"'.replace(" @'", " \"$@\"'"))

    def passes(self, pod, it, kind):
        [container] = pod["spec"]["containers"]
        if kind not in container:
            return True
        request, ports = container[kind]["httpGet"], {port["name"]: port["containerPort"] for port in container["ports"]}
        return probe(it.address, ports[request["port"]], request["path"], container[kind]["timeoutSeconds"]) == 200

    def report(self, pod, it, phase, is_ready):
        conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}]
        status = {"phase": phase, "conditions": conditions, "podIP": it.address, "podIPs": [{"ip": it.address}]}
        self.api("PATCH", f"{self.base}/pods/{pod['metadata']['name']}/status", {"metadata": {"uid": it.name}, "status": status}, (404, 409, 422))

    def run_pod(self, pod, it):
        name, [container] = pod["metadata"]["name"], pod["spec"]["containers"]
        reported, start_at, failures, hook, deleted_at, is_signalled = ("Pending", False), 0, 2, None, None, False
        self.report(pod, it, *reported)
        while not self.ended.wait(0.5) and it.name in self.pods:
            if pod["spec"]["nodeName"] in self.dead_hosts:
                # The node controller marks its pods.
                self.report(pod, it, "Running", False)
                break
            grace_seconds = self.pods.get(it.name, pod)["metadata"].get("deletionGracePeriodSeconds")
            code = it.process and it.process.poll()
            is_running = it.process is not None and code is None
            if grace_seconds is not None:
                if not is_running:
                    if is_signalled and container["name"] == "posthasted":
                        assert code == 0, it.log.read_text()
                    self.report(pod, it, "Succeeded", False)
                    options = {"gracePeriodSeconds": 0, "preconditions": {"uid": it.name}}
                    self.api("DELETE", f"{self.base}/pods/{name}", options, (404, 409))
                    break
                if not deleted_at and "lifecycle" in container:
                    hook = subprocess.Popen(it.command(container["lifecycle"]["preStop"]["exec"]["command"]), stderr=subprocess.DEVNULL)
                deleted_at = deleted_at or time.monotonic()
                if not is_signalled and (not hook or hook.poll() is not None or time.monotonic() > deleted_at + grace_seconds):
                    it.process.terminate()
                    is_signalled = True
            elif code is not None and pod["spec"]["restartPolicy"] == "Never":
                self.report(pod, it, "Failed" if code else "Succeeded", False)
                break
            elif code is not None:
                self.exits.append(name)
                it.process, start_at = None, time.monotonic() + 10
            elif not is_running and time.monotonic() > start_at and not container["image"].endswith(":wrong"):
                self.start(pod, it)
            failures = 2 if not is_running else 0 if self.passes(pod, it, "readinessProbe") else failures + 0.25
            if it.process and reported != (state := ("Running", failures < 2)):
                self.report(pod, it, *(reported := state))
        it.kill()
        if hook:
            hook.kill()
            hook.wait()
        if self.running.get(name) is it:
            del self.running[name]
            os.remove(self.engine.home / "exec" / name)
        shell(f"ip -n {it.name} link delete eth0")

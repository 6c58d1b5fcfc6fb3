"""The set-up that the scenes act on: a Helm release, two Prometheus pods, and the storage.

It runs on the node of `cluster`. The namespace enforces the restricted pod security standard.
"""
import glob
import hashlib
import io
import json
import os
import re
import subprocess
import tarfile
import threading
import time
import urllib.request

from storage import INTERVAL, PORT, TARGETS, Storage

SELECTOR = "app.kubernetes.io/name=highlander"
LOGS = "/var/log/scenes"
# `kubectl proxy` answers here, which is far cheaper than a kubectl for each question.
API = "http://127.0.0.1:8001/api/v1/namespaces"
# Every command and every wait ends after this many seconds, so that a run always has a table.
TIMEOUT = 420
STARTED = time.time()


class Failure(Exception):
    pass


class Stage:
    def __init__(self, release, before, prometheus):
        self.address = os.environ["NODE_ADDRESS"]
        self.storage = Storage(self.address)
        self.chart, self.before = import_release(release, "highlander"), before
        self.admin_login = {}
        # Rounds count from this time on. It is None while no sender runs.
        self.judged_from = None
        self.uninstalled_at = 0
        self.reported = set()
        import_image("prometheus", {"bin/prometheus": prometheus})
        self.create_namespace()
        os.makedirs(LOGS, exist_ok=True)
        for work in self.storage.serve_forever, self.watch:
            threading.Thread(target=work, daemon=True).start()

    def create_namespace(self):
        sh("kubectl config set-context --current --namespace monitoring")
        apply("Namespace", "monitoring", {"pod-security.kubernetes.io/enforce": "restricted"})
        apply("Service", "storage", spec={"ports": [{"port": PORT}]})
        apply("EndpointSlice", "storage", {"kubernetes.io/service-name": "storage"},
              apiVersion="discovery.k8s.io/v1", addressType="IPv4",
              endpoints=[{"addresses": [self.address]}], ports=[{"name": "", "port": PORT}])
        login = {key: {"name": "storage-login", "key": key} for key in ("username", "password")}
        entry = {"url": f"http://storage:{PORT}/api/v1/write", "remoteTimeout": "30s",
                 "basicAuth": login, "queueConfig": {"maxSamplesPerSend": 2000}}
        with open("values.yaml", "w") as file:
            json.dump({"remoteWrite": [entry]}, file)

    def install(self, flags="", chart=None):
        self.storage.passwords = {"first"}
        set_storage_password("first")
        sh(f"helm install highlander {chart or self.chart} -f values.yaml {flags}")

    def install_before(self, flags=""):
        """Installs 1.3.0. Its image gets another name, because both versions may be equal."""
        chart = import_release(self.before, "highlander-before")
        self.install(f"--set image.repository=highlander-before {flags}", chart)

    def upgrade(self, flags, replicas=2):
        old = uids()
        sh(f"helm upgrade highlander {self.chart} --reuse-values {flags}")
        wait_ready(replicas, old)

    def uninstall(self):
        self.judged_from, self.admin_login, self.storage.is_up = None, {}, True
        sh("kubectl delete pod -l app=sender --now")
        if "highlander" in sh("helm list --short"):
            sh("helm uninstall highlander")
            wait("no pod is left", lambda: not pods())
            sh("kubectl delete pvc --all")
            self.uninstalled_at = time.time()

    def start_senders(self):
        for name in "ab":
            targets = [{"targets": [f"{self.address}:{PORT}"], "labels": {"instance": f"t{n}"}}
                       for n in range(TARGETS)]
            start_prometheus(f"sender-{name}", {
                "global": {"scrape_interval": f"{INTERVAL}s",
                           "external_labels": {"prometheus_replica": name}},
                "scrape_configs": [{"job_name": "work", "static_configs": targets}],
                "remote_write": [{"url": "http://highlander.monitoring:9091/api/v1/write"},
                                 {"url": f"http://{self.address}:{PORT}/twin/{name}"}]})
        now, storage = time.time(), self.storage
        wait("both senders push", lambda: all(storage.has_all_after(now, it) for it in "ab"))
        self.judged_from = time.time()
        wait("the storage has their samples", lambda: storage.has_all_after(self.judged_from))

    def ask(self, pod, path):
        try:
            return get(f"http://{pod['status']['podIP']}:9092{path}", self.admin_login)
        except (OSError, KeyError):
            return ""

    def leader(self):
        def leaders():
            pattern = r"(?m)^highlander_leader\S* 1$"
            found = [name_of(it) for it in pods() if re.search(pattern, self.ask(it, "/metrics"))]
            return len(found) == 1 and found[0]
        return wait("one pod leads", leaders)

    def watch(self):
        """Prints each change of the pods, and copies their logs, which the kubelet deletes."""
        files, before = {}, None
        while True:
            time.sleep(1)
            try:
                for path in set(glob.glob("/var/log/pods/monitoring_*/*/*.log")) - set(files):
                    files[path] = open(path, "rb")
                states = [self.state_of(pod) for pod in pods()]
            except (OSError, ValueError):
                # A pod has gone in the middle of this.
                continue
            for path, file in files.items():
                pod = path.split("/")[4].removeprefix("monitoring_")
                with open(f"{LOGS}/{pod}.log", "ab") as out:
                    out.write(file.read())
            if states and states != before:
                say("  " + ";  ".join(states))
            before = states

    def state_of(self, pod):
        """Returns a pod's state in a few words, and prints new faults in its status."""
        state = "ready" if is_ready(pod) else pod["status"]["phase"]
        state = "ending" if "deletionTimestamp" in pod["metadata"] else state
        if status := json.loads(self.ask(pod, "/api/v1/status") or "null"):
            state += "".join(", leads" for group in status["groups"] if group["lead"] == "us")
            losses = [f"loss, {it['cause']}: {it['words']}" for it in status["losses"]]
            for text in status["wrong"] + status["notes"] + losses:
                if (key := re.sub(r"[\d.]+m?s?", "", text)) not in self.reported:
                    self.reported.add(key)
                    say(f"    {name_of(pod)} says: {text}")
        return f"{name_of(pod)}: {state}"


def say(text):
    """Prints a line. Each of the operator's weeks has threads with its name."""
    name = threading.current_thread().name
    week = "" if "Thread" in name else f"{name:7}"
    print(f"{time.time() - STARTED:5.0f} s  {week}{text}\n", end="", flush=True)


def require(condition, otherwise):
    if not condition:
        raise Failure(otherwise)


def attempt(command, given=None):
    """Runs a shell command, and returns its exit status and all that it printed."""
    done = subprocess.run(["timeout", str(TIMEOUT), "sh", "-c", command], input=given or "",
                          text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    return done.returncode, done.stdout


def sh(command, given=None):
    status, output = attempt(command, given)
    require(status == 0, f"{command}: {output}")
    return output


def show(command, expected=0):
    """Runs a command, prints it with its output, and requires an exit status unless it is None."""
    status, output = attempt(command)
    say(f"$ {command}  [exit {status}]\n" + re.sub(r"(?m)^", " " * 11, output.strip()))
    require(expected in (None, status), f"{command} exits with {status}")
    return output


def get(url, headers=None, seconds=3):
    request = urllib.request.Request(url, headers=headers or {})
    with urllib.request.urlopen(request, timeout=seconds) as answer:
        return answer.read().decode()


def wait(event, test, pause=0.3):
    deadline = time.time() + TIMEOUT
    while not (result := test()):
        require(time.time() < deadline, f"not within {TIMEOUT} s: {event}")
        time.sleep(pause)
    say(event)
    return result


def apply(kind, name, labels=None, namespace=None, **rest):
    metadata = {"name": name, "namespace": namespace, "labels": labels or {}}
    manifest = {"apiVersion": "v1", "kind": kind, "metadata": metadata, **rest}
    sh("kubectl apply -f -", json.dumps(manifest))


def set_storage_password(password):
    apply("Secret", "storage-login", stringData={"username": "writer", "password": password})


def pods(selector=SELECTOR, namespace="monitoring"):
    url = f"{API}/{namespace}/pods?labelSelector={selector}"
    return json.loads(get(url, seconds=TIMEOUT))["items"]


def name_of(pod):
    return pod["metadata"]["name"]


def uids(name=None):
    return {pod["metadata"]["uid"] for pod in pods() if name in (None, name_of(pod))}


def is_ready(pod):
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return "deletionTimestamp" not in pod["metadata"] and conditions.get("Ready") == "True"


def wait_ready(replicas=2, replaced=frozenset(), selector=SELECTOR, namespace="monitoring"):
    """Waits until so many pods are ready, and none of them has a uid in `replaced`."""
    def test():
        found = pods(selector, namespace)
        is_new = all(pod["metadata"]["uid"] not in replaced for pod in found)
        return len(found) == replicas and is_new and all(map(is_ready, found))
    wait(f"{replicas} ready" + ("" if selector == SELECTOR else f": {selector}"), test)


def start_prometheus(name, config):
    apply("ConfigMap", name, data={"prometheus.yml": json.dumps(config)})
    container = {
        "name": "prometheus", "image": "prometheus:1",
        "args": ["--config.file=/config/prometheus.yml", "--storage.tsdb.path=/data"],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": it, "mountPath": f"/{it}"} for it in ("config", "data")]}
    apply("Pod", name, {"app": "sender"}, spec={
        "securityContext": {"runAsNonRoot": True, "runAsUser": 65534,
                            "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
        "volumes": [{"name": "config", "configMap": {"name": name}},
                    {"name": "data", "emptyDir": {}}]})


def import_release(folder, repository):
    """Imports a release's image, converted as in docs/install.md, and returns its chart."""
    charts = glob.glob(f"{folder}/highlander-*.tgz")
    require(len(charts) == 1, f"{folder} must have one chart, and has {len(charts)}")
    version = os.path.basename(charts[0]).removeprefix("highlander-").removesuffix(".tgz")
    image = f"{folder}/highlander-{version}-{architecture()}.oci.tar"
    sh(f"skopeo copy oci-archive:{image} docker-archive:image.tar:{repository}:{version}")
    sh("ctr images import image.tar && rm image.tar")
    return charts[0]


def import_image(name, programs, scripts=None):
    """Imports an image of programs and their shared libraries, since none can be pulled.

    `programs` maps a path in the image to a file, and `scripts` to its bytes. The last one starts.
    """
    libraries = re.findall(r"/\S+", "".join(attempt(f"ldd {it}")[1] for it in programs.values()))
    paths = {path[1:]: path for path in libraries} | programs
    files = {path: open(source, "rb").read() for path, source in paths.items()} | (scripts or {})
    layer = archive(files)
    # The operator expects Prometheus to start in the folder of its data.
    start = {"User": "65534", "Entrypoint": ["/" + list(files)[-1]], "Env": ["GOMAXPROCS=1"],
             "WorkingDir": "/prometheus"}
    layers = {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]}
    config = {"os": "linux", "architecture": architecture(), "rootfs": layers, "config": start}
    manifest = [{"Config": "config", "RepoTags": [f"{name}:1"], "Layers": ["layer"]}]
    image = archive({"layer": layer, "config": json.dumps(config).encode(),
                     "manifest.json": json.dumps(manifest).encode()})
    command = "ctr images import -".split()
    subprocess.run(command, input=image, stdout=subprocess.DEVNULL, check=True)


def architecture():
    return sh("kubectl get node node -o jsonpath={.status.nodeInfo.architecture}")


def archive(files):
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name, data in files.items():
            info = tarfile.TarInfo(name)
            info.size, info.mode = len(data), 0o755
            tar.addfile(info, io.BytesIO(data))
    return out.getvalue()

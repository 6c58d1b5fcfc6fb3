"""The set-up of one week, in a namespace of its own: a storage, the chart, and a Prometheus.

The Prometheus resource is that of docs/kubernetes.md, with monitors as in kube-prometheus-stack.
"""
import json
import re
import shlex

from prometheus_operator import NAMESPACE, create_account, create_disk, start_storage
from stage import SELECTOR, apply, get, name_of, pods, say, sh, show, wait_ready
from storage import PORT
from witness import INTERVAL

REPLICAS = "operator.prometheus.io/name=k8s"
MONITORING = "monitoring.coreos.com"
# The Prometheus selects monitors and rules by this label.
STACK = {"release": "stack"}
LOGIN = {"scheme": "https", "tlsConfig": {"insecureSkipVerify": True},
         "bearerTokenFile": "/var/run/secrets/kubernetes.io/serviceaccount/token"}
RULES = [
    {"record": "pod:cpu:rate", "expr":
     "sum by (namespace, pod) (rate(container_cpu_usage_seconds_total{container!=''}[2m]))"},
    {"record": "container:memory:bytes",
     "expr": "container_memory_working_set_bytes{container!=''}"},
    {"record": "job:up:sum", "expr": "sum by (job) (up)"},
    {"record": "all:up:count", "expr": "count(up)"},
    {"alert": "AlwaysOn", "expr": "vector(1)"}]


class Week:
    def __init__(self, name, plan, chart, version):
        """`version` is that of the image of Prometheus."""
        self.name, self.plan, self.chart, self.version = name, plan, chart, version
        self.kind = "PrometheusAgent" if plan.is_agent else "Prometheus"
        self.has_shard_label = False
        # Shards without that label send the same rule results, so `odd_replica` is true until then.
        self.odd_until = 0
        # The faults and alerts that the witness has shown to be true in this step.
        self.true_faults = set()

    def install_chart(self):
        start_storage(self.name, "storage", self.plan.storage)
        entry = {"url": f"http://storage:{PORT}/api/v1/write", "remoteTimeout": "30s",
                 "queueConfig": {"maxSamplesPerSend": 2000}}
        selected = {"enabled": True, "labels": STACK}
        # The request is lowered so that all weeks fit on one small machine.
        values = {"resources": {"requests": {"cpu": "50m"}}, "remoteWrite": [entry],
                  "serviceMonitor": selected, "prometheusRule": selected}
        sh(f"helm install highlander {self.chart} -n {self.name} -f -", json.dumps(values))
        self.wait_ready(SELECTOR, 2)

    def install_prometheus(self):
        create_account(self.name, "prometheus", "scraper")
        self.monitor_kubernetes()
        self.monitor_pods("prometheus", dict([REPLICAS.split("=")]), 9090, only(
            "__name__", "(go|net|prometheus_(http|sd|engine|tsdb_compaction))_.*", "drop"))
        self.apply("PrometheusRule", "own", STACK, apiVersion=f"{MONITORING}/v1",
                   spec={"groups": [{"name": "own", "rules": RULES}]})
        selector = {"matchLabels": STACK}
        spec = {
            "image": "prometheus:1", "version": self.version, "replicas": 2,
            "serviceAccountName": "prometheus", "scrapeInterval": f"{INTERVAL}s",
            "serviceMonitorSelector": selector, "probeSelector": selector,
            "securityContext": {"runAsUser": 1000, "runAsGroup": 2000, "fsGroup": 2000,
                                "runAsNonRoot": True},
            "remoteWrite": [
                {"url": f"http://highlander.{self.name}:9091/api/v1/write",
                 "queueConfig": {"maxSamplesPerSend": 2000}},
                {"url": f"http://witness.{NAMESPACE}:{PORT}/api/v1/write", "name": "witness"}]}
        if not self.plan.is_agent:
            spec |= {"ruleSelector": selector, "evaluationInterval": f"{INTERVAL}s"}
        if self.plan.has_disks:
            spec["storage"] = {"volumeClaimTemplate": {"spec": self.create_volumes()}}
        version = "v1alpha1" if self.plan.is_agent else "v1"
        self.apply(self.kind, "k8s", apiVersion=f"{MONITORING}/{version}", spec=spec)
        self.wait_ready(REPLICAS, 2)

    def create_volumes(self):
        """Creates local volumes for the replicas, and returns a claim for one."""
        common = {"accessModes": ["ReadWriteOnce"], "storageClassName": self.name}
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        apply("StorageClass", self.name, apiVersion="storage.k8s.io/v1",
              provisioner="kubernetes.io/no-provisioner")
        # Enough for three shards.
        for name in (f"{self.name}-{number}" for number in range(6)):
            apply("PersistentVolume", name, spec={
                **common, "capacity": {"storage": "1Gi"}, "local": {"path": create_disk(name)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}}})
        return {**common, "resources": {"requests": {"storage": "1Gi"}}}

    def monitor_kubernetes(self):
        """The kubelet's three pages have one job and instance, and cAdvisor's is scraped more."""
        path = {"sourceLabels": ["__metrics_path__"], "targetLabel": "metrics_path"}
        kubelet = {**LOGIN, "port": "https-metrics", "honorLabels": True, "interval": "30s",
                   "relabelings": [path]}
        own = only("namespace", self.name)
        buckets = "kubelet_(runtime|http|container|pod_start|cgroup|pleg).*_bucket"
        details = "container_(spec|tasks|fs|blkio|memory_failures).*"
        self.monitor("kubelet", "kube-system", {"k8s-app": "kubelet"}, [
            {**kubelet, "metricRelabelings": [only("__name__", "(kubelet|process)_.*"),
                                              only("__name__", buckets, "drop")]},
            {**kubelet, "path": "/metrics/probes",
             "metricRelabelings": [own, only("__name__", ".*_bucket", "drop")]},
            {**kubelet, "path": "/metrics/cadvisor", "interval": f"{INTERVAL}s",
             "trackTimestampsStaleness": True,
             "metricRelabelings": [own, only("__name__", details, "drop")]}], jobLabel="k8s-app")
        if self.plan.scrapes_api_server:
            kept = only("__name__", "process_.*|apiserver_(request_total|storage_objects|"
                                    "current_inflight_requests|longrunning_requests)")
            page = {**LOGIN, "port": "https", "interval": "30s", "metricRelabelings": [kept]}
            self.monitor("apiserver", "default", {"component": "apiserver"}, [page],
                         jobLabel="component")

    def monitor_pods(self, job, labels, port, rule):
        self.apply("Service", job, {"app": job},
                   spec={"selector": labels, "ports": [{"name": "web", "port": port}]})
        self.monitor(job, self.name, {"app": job}, [{"port": "web", "metricRelabelings": [rule]}])

    def monitor(self, name, namespace, labels, endpoints, **rest):
        self.apply("ServiceMonitor", name, STACK, apiVersion=f"{MONITORING}/v1", spec={
            "namespaceSelector": {"matchNames": [namespace]},
            "selector": {"matchLabels": labels}, "endpoints": endpoints, **rest})

    def apply(self, *arguments, **rest):
        apply(*arguments, namespace=self.name, **rest)

    def kubectl(self, command):
        sh(f"kubectl -n {self.name} {command}")

    def change_prometheus(self, **spec):
        patch = shlex.quote(json.dumps({"spec": spec}))
        self.kubectl(f"patch {self.kind} k8s --type merge -p {patch}")

    def uids(self, selector):
        return {pod["metadata"]["uid"] for pod in pods(selector, self.name)}

    def wait_ready(self, selector, replicas, replaced=frozenset()):
        wait_ready(replicas, replaced, selector, self.name)

    def run_in_pod(self, command):
        """Runs a command in a pod of the chart, where the status' URLs and files are valid."""
        show(f"kubectl -n {self.name} exec highlander-0 -- /{command}", None)

    def replica_flags(self):
        service = "prometheus-agent-operated" if self.plan.is_agent else "prometheus-operated"
        return " ".join(f"--replica http://{name_of(pod)}.{service}:9090"
                        for pod in pods(REPLICAS, self.name))

    def statuses(self):
        """Returns the status of each node that answers."""
        found = []
        for pod in pods(SELECTOR, self.name):
            try:
                found.append(json.loads(get(f"http://{pod['status']['podIP']}:9092/api/v1/status")))
            except (OSError, KeyError):
                continue
        return found

    def watch(self, ended):
        """Prints each change of the headline or of a promoted replica, and each new fault."""
        said, before = set(), None
        while not ended.wait(3):
            try:
                statuses = self.statuses()
            except (OSError, ValueError):
                # The API server is slow, or a pod has gone in the middle of its answer.
                continue
            for text in (text for status in statuses for text in remarks_of(status)):
                if (key := re.sub(r"(?<![-#\d])[\d.,]+(h|ms|m|s)?", "", text)) not in said:
                    said.add(key)
                    say(f"    says: {text}")
            line = headline_of(statuses)
            key = re.sub(r"\b[\d.,hm]*[\d.]+m?s\b|[\d,]+ samples", "", line)
            if statuses and key != before:
                before = key
                say(f"  status: {line}")


def only(label, regex, action="keep"):
    return {"sourceLabels": [label], "regex": regex, "action": action}


def remarks_of(status):
    losses = [f"loss, {it['cause']}: {it['words']}" for it in status["losses"]]
    return [re.sub(r"^on node \S+ ", "", it) for it in status["wrong"] + status["notes"]] + losses


def led_groups(statuses):
    return [group for status in statuses for group in status["groups"] if group["lead"] == "us"]


def headline_of(statuses):
    heads = {f"{(it['verdict'] or {}).get('text')}; {it['missing']['text']}" for it in statuses}
    groups = [f"{it.get('group') or '-'}: {it.get('promoted')} of {len(it.get('sources', []))}"
              for it in led_groups(statuses)]
    return f"{' | '.join(sorted(heads))}  [{'; '.join(groups)}]"

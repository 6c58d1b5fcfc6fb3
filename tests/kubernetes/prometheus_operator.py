"""Installs what the weeks share: the prometheus-operator, its CRDs, the images and the witness."""
import os
import shutil

from stage import apply, import_image, sh, wait_ready
from storage import PORT

NAMESPACE = "operator"
RBAC = "rbac.authorization.k8s.io"
# The operator has the reloader listen on all addresses, which nothing here needs.
RELOADER_ON_LOOPBACK = b"""#!/bin/sh
for a; do
    shift
    case $a in --listen-address=:*) a=--listen-address=127.0.0.1:${a##*:} ;; esac
    set -- "$@" "$a"
done
exec /bin/reloader "$@"
"""
STORAGE_FLAGS = {
    "victoria-metrics": ["-storageDataPath=/data/db", "-search.latencyOffset=1s",
                         "-memory.allowedBytes=200MB", f"-httpListenAddr=:{PORT}"],
    "prometheus": ["--config.file=/data/config.yml", "--storage.tsdb.path=/data/db",
                   f"--web.listen-address=:{PORT}", "--web.enable-remote-write-receiver"]}


def install(operator, crds, victoria_metrics):
    reloader = os.path.join(os.path.dirname(operator), "prometheus-config-reloader")
    import_image("victoria-metrics", {"victoria-metrics": victoria_metrics})
    import_image("operator", {"operator": operator})
    import_image("reloader", {"bin/reloader": reloader, "bin/sh": shutil.which("busybox")},
                 {"bin/prometheus-config-reloader": RELOADER_ON_LOOPBACK})
    sh(f"kubectl apply --server-side -f {crds}")
    apply("Namespace", NAMESPACE)
    apply("ClusterRole", "scraper", apiVersion=f"{RBAC}/v1", rules=[
        {"apiGroups": ["", "discovery.k8s.io"], "verbs": ["get", "list", "watch"],
         "resources": ["nodes", "nodes/metrics", "services", "endpoints", "endpointslices",
                       "pods"]},
        {"nonResourceURLs": ["/metrics"], "verbs": ["get"]}])
    start_storage(NAMESPACE, "witness", "victoria-metrics")
    create_account(NAMESPACE, "operator", "cluster-admin")
    flags = ["--web.listen-address=127.0.0.1:8080", "--kubelet-service=kube-system/kubelet",
             "--prometheus-config-reloader=reloader:1", "--config-reloader-cpu-request=0",
             "--config-reloader-cpu-limit=0", "--config-reloader-memory-limit=0"]
    deploy(NAMESPACE, "operator", {"image": "operator:1", "args": flags},
           serviceAccountName="operator")


def start_storage(namespace, name, program):
    """Prometheus refuses a sample that is out of order. VictoriaMetrics takes all, even doubles."""
    folder = create_disk(f"{namespace}-{name}")
    with open(f"{folder}/config.yml", "w") as file:
        file.write("{}")
    apply("Service", name, namespace=namespace,
          spec={"selector": {"app": name}, "ports": [{"port": PORT}]})
    probe = {"httpGet": {"path": "/-/ready", "port": PORT}, "periodSeconds": 5,
             "timeoutSeconds": 5, "failureThreshold": 10}
    container = {"image": f"{program}:1", "args": STORAGE_FLAGS[program], "readinessProbe": probe,
                 "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    deploy(namespace, name, container, volumes=[{"name": "data", "hostPath": {"path": folder}}])


def deploy(namespace, name, container, **pod):
    template = {"metadata": {"labels": {"app": name}},
                "spec": {"containers": [{"name": name, **container}], **pod}}
    apply("Deployment", name, namespace=namespace, apiVersion="apps/v1", spec={
        "replicas": 1, "strategy": {"type": "Recreate"},
        "selector": {"matchLabels": {"app": name}}, "template": template})
    wait_ready(1, selector=f"app={name}", namespace=namespace)


def create_account(namespace, name, role):
    apply("ServiceAccount", name, namespace=namespace)
    apply("ClusterRoleBinding", f"{namespace}-{name}", apiVersion=f"{RBAC}/v1",
          roleRef={"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
          subjects=[{"kind": "ServiceAccount", "name": name, "namespace": namespace}])


def create_disk(name):
    """Returns a folder that any pod can write. The node has a /var/lib of its own."""
    folder = f"/var/lib/disks/{name}"
    os.makedirs(folder)
    os.chmod(folder, 0o777)
    return folder

"""The scenes: things that an operator or a failure does to the pods, in the order of a whole run.

A scene starts with two ready pods under load and leaves them so, unless it `installs` by itself.
It may return a remark for the table. Scenes that need 1.3.0 have names that begin with `upgrade`.
"""
import base64
import collections
import json
import os
import subprocess
import tempfile
import time

from stage import (SELECTOR, apply, attempt, get, is_ready, name_of, pods, require, say,
                   set_storage_password, sh, show, uids, wait, wait_ready)
from storage import INTERVAL

Scene = collections.namedtuple("Scene", "play installs allowed")
SCENES = {}
PODS = "highlander-0", "highlander-1"
# CoreDNS keeps an answer for this many seconds: see `cluster`.
DNS_CACHE = 30


def scene(installs=False, **allowed):
    """Registers a scene. `allowed` names the rounds of each series that may be wrong, by column."""
    def register(play):
        SCENES[play.__name__.replace("_", "-")] = Scene(play, installs, allowed)
    return register


@scene(installs=True)
def first_install(stage):
    """The default values work on one machine, and the pods find each other at once."""
    time.sleep(max(0, stage.uninstalled_at + DNS_CACHE - time.time()))
    began = time.time()
    stage.install()
    wait_ready()
    seconds = time.time() - began
    require(seconds <= 15, f"ready only after {seconds:.0f} s")
    stage.start_senders()
    return f"ready after {seconds:.0f} s"


@scene()
def commands(stage):
    command = "kubectl -n monitoring port-forward highlander-0 9092".split()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as forward:
        try:
            forward.stdout.readline()
            page = get("http://127.0.0.1:9092/", {"Accept": "text/html"})
        finally:
            forward.terminate()
    require("<title>" in page, "port-forward does not lead to the status page")
    leader = stage.leader()
    follower, = set(PODS) - {leader}
    show(f"kubectl exec {follower} -- /highlander status")
    show(f"kubectl exec {follower} -- /highlander ctl promote --source b", 1)
    for command in ("status", "check /etc/highlander/highlander.yml", "ctl reload",
                    """ctl explain 'up{instance="t0"}'""", "ctl promote --source b",
                    "ctl promote --source a", "ctl handover"):
        show(f"kubectl exec {leader} -- /highlander {command}")


@scene()
def helm_test(stage):
    output = show("helm test highlander --logs")
    require(all(f"highlander-test-{n}" in output for n in (0, 1)), "a pod was not asked")


@scene()
def rollout_restart(stage):
    restart()


def restart():
    old = uids()
    sh("kubectl rollout restart statefulset highlander")
    wait_ready(replaced=old)


@scene()
def changed_value(stage):
    stage.upgrade(f"--set holdMemory={300 + int(time.time()) % 200}MiB")


@scene()
def delete_leader(stage):
    delete(stage.leader())


@scene()
def force_delete_leader(stage):
    delete(stage.leader(), "--force --grace-period 0")


def delete(name, flags=""):
    old = uids(name)
    sh(f"kubectl delete pod {name} {flags}")
    wait_ready(replaced=old)


@scene()
def kill_leader(stage):
    signal_and_await_restart(stage.leader(), "KILL")


@scene()
def freeze_leader(stage):
    """The liveness probe has to end the process."""
    signal_and_await_restart(stage.leader(), "STOP")


def signal_and_await_restart(name, signal):
    def container():
        return next(it for it in pods() if name_of(it) == name)["status"]["containerStatuses"][0]
    old = container()
    sh(f"ctr tasks kill --signal {signal} {old['containerID'].removeprefix('containerd://')}")
    wait(f"{name} has restarted", lambda: container()["restartCount"] > old["restartCount"])
    wait_ready()


@scene()
def evict_both(stage):
    """As when machines are drained. The disruption budget has to delay the second eviction."""
    def evict(name):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        path = f"/api/v1/namespaces/monitoring/pods/{name}/eviction"
        return attempt(f"kubectl create --raw {path} -f -", json.dumps(eviction))[0] == 0
    old, leader = uids(), stage.leader()
    follower, = set(PODS) - {leader}
    require(evict(leader), "the first eviction was refused")
    require(not evict(follower), "both pods were evicted at once")
    wait(f"{follower} is evicted", lambda: evict(follower))
    wait_ready(replaced=old)


@scene(missing=1, doubled=1, reordered=1)
def delete_both(stage):
    old = uids()
    sh(f"kubectl delete pod -l {SELECTOR}")
    wait_ready(replaced=old)


@scene()
def restart_in_outage(stage):
    stage.storage.is_up, old = False, uids()
    time.sleep(20)
    sh("kubectl rollout restart statefulset highlander")
    time.sleep(60)
    stage.storage.is_up = True
    say("the storage is back")
    wait_ready(replaced=old)


@scene()
def scale_to_3_and_back(stage):
    """The way back stops two of three pods at once, so the next leader may have no records."""
    stage.upgrade("--set replicas=3", 3)
    time.sleep(20)
    stage.upgrade("--set replicas=2")


@scene(missing=2, doubled=2, reordered=2)
def scale_to_1_and_back(stage):
    """A single pod is no cluster, so nothing is handed over, and each step may cost a round."""
    stage.upgrade("--set replicas=1", 1)
    time.sleep(20)
    stage.upgrade("--set replicas=2")


@scene()
def kubectl_scale(stage):
    """Helm 4 refuses to take `replicas` back from kubectl, unless it is forced."""
    sh("kubectl scale statefulset highlander --replicas 3")
    wait_ready(3)
    time.sleep(10)
    upgrade = f"helm upgrade highlander {stage.chart} --reuse-values"
    require("conflict" in show(upgrade, 1), "the upgrade has failed for another reason")
    sh(f"{upgrade} --force-conflicts")
    wait_ready()


@scene()
def rotated_password(stage):
    """The storage takes both passwords until the pods have the new one."""
    return change_password(stage, stage.storage.passwords)


# The kubelet brings a changed Secret within 90 s.
@scene(missing=90 // INTERVAL + 1)
def revoked_password(stage):
    """The storage refuses the old password at once, long before the kubelet brings the new one."""
    return change_password(stage, set())


def change_password(stage, still_valid):
    storage, old, new, began = stage.storage, uids(), os.urandom(8).hex(), time.time()
    storage.passwords = still_valid | {new}
    set_storage_password(new)
    wait("the storage gets the new password", lambda: storage.last_password == new)
    seconds = time.time() - began
    # The follower's kubelet has its own schedule, and the next scene may make it the leader.
    path = "/var/lib/kubelet/pods/{}/volumes/kubernetes.io~projected/secrets"
    wait("both pods have it", lambda: all(
        attempt(f"grep -rq {new} {path.format(uid)}")[0] == 0 for uid in old))
    storage.passwords = {new}
    require(uids() == old, "a pod was replaced")
    return f"in use after {seconds:.0f} s"


@scene()
def cluster_key(stage):
    """The three steps of docs/cluster.md."""
    encoded = sh("kubectl get secret highlander-keys -o jsonpath={.data.keys}")
    old, new = base64.b64decode(encoded).decode().strip(), base64.b64encode(os.urandom(32)).decode()
    for pause, keys in (0, [old, new]), (15, [new, old]), (15, [new]):
        time.sleep(pause)
        patch = json.dumps({"stringData": {"keys": "\n".join(keys)}})
        sh("kubectl patch secret highlander-keys --patch-file /dev/stdin", patch)
        restart()


@scene()
def admin_password(stage):
    stage.admin_login = {"Authorization": "Basic " + base64.b64encode(b"admin:secret").decode()}
    stage.upgrade("--set adminAuth.password=secret")
    status = "kubectl exec highlander-0 -- /highlander status"
    require("401" in show(status, 1), "the status needs no password")
    show(f"{status} --user admin --password-file /etc/highlander-admin/password")
    show("helm test highlander")
    stage.upgrade("--set adminAuth.password=")
    stage.admin_login = {}


@scene()
def without_io_uring(stage):
    """The default seccomp profile of later container runtimes forbids io_uring."""
    os.makedirs("/var/lib/kubelet/seccomp", exist_ok=True)
    with open("/var/lib/kubelet/seccomp/no-io-uring", "w") as file:
        forbidden = {"names": ["io_uring_setup"], "action": "SCMP_ACT_ERRNO"}
        json.dump({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [forbidden]}, file)
    profile = "podSecurityContext.seccompProfile"
    stage.upgrade(f"--set {profile}.type=Localhost,{profile}.localhostProfile=no-io-uring")
    show("kubectl logs highlander-0 | grep 'on epoll'")


@scene()
def add_disk(stage):
    """The commands of docs/kubernetes.md."""
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    for _ in PODS:
        apply("PersistentVolume", "disk-" + os.urandom(4).hex(), spec={
            "capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"],
            "local": {"path": tempfile.mkdtemp(prefix="disk")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}}})
    old = uids()
    sh("kubectl -n monitoring delete statefulset highlander --cascade=orphan")
    sh(f"helm upgrade highlander {stage.chart} --reuse-values --set persistence.size=10Gi")
    for name in PODS:
        # The new StatefulSet may have deleted the pod already.
        sh(f"kubectl -n monitoring delete pod {name} --ignore-not-found")
        wait(f"{name} is ready", lambda: any(name_of(it) == name and is_ready(it) for it in pods()))
    wait_ready(replaced=old)
    require(show("kubectl get pvc").count("Bound") == 2, "a pod has no disk")


@scene(installs=True)
def upgrade(stage):
    """From the chart and image of 1.3.0, whose values lack every key that was added since."""
    stage.install_before("--set podAntiAffinity=soft")
    wait_ready()
    stage.start_senders()
    time.sleep(30)
    version = "kubectl exec highlander-0 -- /highlander --version"
    before = show(version)
    stage.upgrade("--set image.repository=highlander")
    require(show(version) != before, "the pods still run the earlier program")


@scene(installs=True)
def helm_test_apart(stage):
    """Pods that can't find each other are ready all the same. `helm test` has to fail for them."""
    stage.install("--set config.cluster_connect={127.0.0.1:1}")
    wait_ready()
    show("helm test highlander", 1)
    require("sees only 1 of 2" in show("kubectl logs highlander-test-0"), "it fails for no reason")


@scene(installs=True)
def uninstall(stage):
    stage.install()
    stage.uninstall()
    kinds = "all,secret,configmap,pdb,networkpolicy"
    left = sh(f"kubectl get {kinds} -l {SELECTOR} -o name")
    require(not left, f"the release has left {left}")

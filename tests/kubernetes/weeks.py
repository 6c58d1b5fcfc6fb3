"""The operator's scenes: weeks of a platform engineer who runs the prometheus-operator.

The weeks run at the same time. A week fails if a step fails, if nothing is stored during a step, or
if an alert of the chart fires or is long pending during a step that gives no cause for one.
"""
import collections
import concurrent.futures
import math
import os
import re
import threading
import time
import traceback

import witness
from stage import SELECTOR, Failure, apply, require, say, sh, show, wait
from storage import PORT
from week import REPLICAS, Week, led_groups, only

Plan = collections.namedtuple("Plan", "steps storage is_agent has_disks scrapes_api_server",
                              defaults=["victoria-metrics", False, False, False])
PLANS = {
    "plain": Plan("install quiet roll add-monitor delete-pod upgrade outage roll-in-outage repair",
                  storage="prometheus", scrapes_api_server=True),
    "disk": Plan("install quiet roll delete-pod roll-in-outage repair upgrade lose-nodes",
                 has_disks=True),
    "shards": Plan("install shards-2 quiet upgrade shards-3 shards-1 look shard-label shards-2 "
                   "upgrade lose-shard shards-3"),
    "agent": Plan("install quiet roll shards-2 outage roll-in-outage repair",
                  storage="prometheus", is_agent=True)}
PREFIX = "operator-"
Step = collections.namedtuple("Step", "play may_alert")
STEPS = {}
# A step answers for so many seconds after its end, and a round may take so long to arrive.
AFTERMATH, ARRIVAL = 30, 50
OUTAGE = 150
# The runbook allows `odd_replica` so many seconds to clear.
ODD_CLEARS_WITHIN = 12 * 60
# HighlanderLosses goes on for so many seconds after a loss, and so into the following steps.
LOSSES_FIRES_FOR = 10 * 60
# Seconds between two queries of a step that waits for the witness.
PAUSE = 2
ADMIN = "--admin 127.0.0.1:9092"
STORAGE = f"--storage http://storage:{PORT}"


def parse(scene):
    """Returns the week and the steps of `operator-WEEK` or `operator-WEEK:STEP,STEP`."""
    name, _, chosen = scene.removeprefix(PREFIX).partition(":")
    steps = chosen.split(",") if chosen else PLANS[name].steps.split()
    for it in steps:
        require(it in STEPS, f"'{it}' is no step. There are: {' '.join(STEPS)}")
    require(steps[0] == "install", f"the first step of {scene} must be install")
    return name, steps


def play_all(scenes, chart, prometheus):
    """Returns each week's scene, seconds, count of rounds, and failure if it has one."""
    version = "v" + re.search(r"\d+\.\d+\.\d+", sh(f"{prometheus} --version"))[0]

    def play_scene(scene):
        name, steps = parse(scene)
        threading.current_thread().name = name
        return PREFIX + name, *play(Week(name, PLANS[name], chart, version), steps)

    with concurrent.futures.ThreadPoolExecutor(len(scenes)) as pool:
        return list(pool.map(play_scene, scenes))


def play(week, steps):
    began, ended = time.time(), threading.Event()
    threading.Thread(target=week.watch, args=[ended], name=week.name, daemon=True).start()
    since, total, lines, failures = began, collections.Counter(), [], []
    losses_until = 0
    try:
        for name in steps:
            say(f"== {name}, {time.strftime('%T')}, at a load of {os.getloadavg()[0]:.1f}")
            STEPS[name].play(week)
            time.sleep(AFTERMATH + ARRIVAL)
            until = time.time() - ARRIVAL
            rounds = witness.count(week.name, since, until)
            alerts = witness.alerts(week.name, since)
            # An agent answers no query.
            if not week.plan.is_agent:
                week.run_in_pod(f"highlander verify {STORAGE} {week.replica_flags()} --match "
                                f"'{{__name__=~\".+\"}}' --from {int(since)} --to {int(until)}")
            unexplained = alerts - ({"odd_replica"} if since < week.odd_until else set())
            unexplained -= week.true_faults
            if "HighlanderLosses" in week.true_faults:
                losses_until = time.time() + LOSSES_FIRES_FOR
            week.true_faults.clear()
            if since < losses_until:
                unexplained.discard("HighlanderLosses")
            elif STEPS[name].may_alert and "HighlanderLosses" in alerts:
                losses_until = time.time() + LOSSES_FIRES_FOR
            if unexplained and not STEPS[name].may_alert:
                failures.append(f"{name} raises {', '.join(sorted(unexplained))}")
                witness.failed_scrapes(week.name, since)
            require(rounds["stored"], "nothing is stored")
            lines.append(f"{name:15} {dict(rounds)}  {' '.join(sorted(alerts))}")
            since, total = until, total + rounds
    except Exception as error:
        say(f"FAILED: {error if isinstance(error, Failure) else traceback.format_exc()}")
        show(f"kubectl -n {week.name} get pods; kubectl -n {week.name} get events | tail", None)
        failures.append(f"{name}: {error}")
    ended.set()
    say("\n".join(["the week's steps:", *lines]))
    return round(time.time() - began), total, "; ".join(failures)


def step(may_alert=False):
    def register(play):
        STEPS[play.__name__.replace("_", "-")] = Step(play, may_alert)
        return play
    return register


@step()
def install(week):
    apply("Namespace", week.name)
    week.install_chart()
    week.install_prometheus()
    show(f"helm test highlander -n {week.name}")
    probe = f'up{{prometheus="{week.name}/k8s",job="probe/highlander-nodes"}}'
    wait("the chart's Probe is up", lambda: witness.recent(probe), PAUSE)


@step()
def quiet(week):
    time.sleep(120)


@step()
def look(week):
    week.run_in_pod(f"highlander status {ADMIN}")


@step()
def roll(week):
    old = week.uids(REPLICAS)
    week.change_prometheus(podMetadata={"annotations": {"changed": str(time.time())}})
    week.wait_ready(REPLICAS, len(old), old)


@step()
def add_monitor(week):
    """The kubelet sees a changed Secret within a minute or two, and not at once for both pods."""
    week.monitor_pods("more", {"app": "storage"}, PORT, only("__name__", "process_.*"))
    selector = f'up{{job="more",namespace="{week.name}"}}'
    wait("both scrape it", lambda: len(witness.recent(selector)) > 1, PAUSE)


@step()
def delete_pod(week):
    replicas = len(week.uids(REPLICAS))
    week.kubectl(f"delete pod {led_groups(week.statuses())[0]['promoted']}")
    week.wait_ready(REPLICAS, replicas)


@step()
def upgrade(week):
    old = week.uids(SELECTOR)
    sh(f"helm upgrade highlander {week.chart} -n {week.name} --reuse-values "
       f"--set-string podAnnotations.changed={int(time.time())}")
    week.wait_ready(SELECTOR, 2, old)


def scale_storage(week, replicas):
    week.kubectl(f"scale deployment storage --replicas {replicas}")
    week.wait_ready("app=storage", replicas)


@step(may_alert=True)
def outage(week):
    scale_storage(week, 0)
    time.sleep(OUTAGE)
    scale_storage(week, 1)


@step(may_alert=True)
def roll_in_outage(week):
    """Each replica loses its backlog, so there is something to repair."""
    scale_storage(week, 0)
    time.sleep(OUTAGE)
    roll(week)
    scale_storage(week, 1)
    time.sleep(30)


@step(may_alert=True)
def repair(week):
    """Runs the commands that the status offers."""
    look(week)
    offers = {loss.get("repair") for status in week.statuses() for loss in status["losses"]}
    for offer in sorted(filter(None, offers)):
        offer = re.sub(r"( --replica URL)+", " " + week.replica_flags(), offer)
        week.run_in_pod(offer.replace("--storage URL", STORAGE))
    week.run_in_pod(f"highlander ctl {ADMIN} acknowledge")


def reshard(week, shards):
    """With three shards, the chart's targets are on another one than with one or two."""
    def has_arrived():
        replicas = witness.replicas_by_target(week.name)
        return lasting <= replicas.keys() and all(it % 2 == 0 for it in replicas.values())

    lasting = {it for it in witness.replicas_by_target(week.name) if "-shard-" not in it.pod}
    week.change_prometheus(shards=shards)
    week.wait_ready(REPLICAS, 2 * shards)
    # The pods that stay get their new configuration only with the kubelet's next look.
    time.sleep(100)
    # A reloader that misses that change looks again only after three minutes.
    if not has_arrived():
        week.true_faults.add("lacking_targets")
        if not lasting <= witness.replicas_by_target(week.name).keys():
            week.true_faults |= {"HighlanderNothingPromoted", "HighlanderLosses"}
        wait("each target is scraped by a pair", has_arrived, PAUSE)
    is_odd = shards > 1 and not week.has_shard_label
    week.odd_until = math.inf if is_odd else min(week.odd_until, time.time() + ODD_CLEARS_WITHIN)


for number in 1, 2, 3:
    STEPS[f"shards-{number}"] = Step(lambda week, shards=number: reshard(week, shards), False)


@step()
def shard_label(week):
    """The advice of docs/kubernetes.md for shards."""
    def labelled():
        found = witness.recent(f'up{{prometheus="{week.name}/k8s",shard!=""}}')
        return {labels["prometheus_replica"] for labels in found}

    week.change_prometheus(externalLabels={"shard": "$(SHARD)"})
    wait("all have the label", lambda: len(labelled()) == len(week.uids(REPLICAS)), PAUSE)
    week.has_shard_label = True
    week.odd_until = min(week.odd_until, time.time() + ODD_CLEARS_WITHIN)


@step(may_alert=True)
def lose_shard(week):
    """Both pods of a shard are away for four minutes, which must stay a fault.

    It is the second shard, unless that scrapes only its own pods.
    """
    replicas = len(week.uids(REPLICAS))
    others = witness.recent(f'up{{prometheus="{week.name}/k8s",'
                            'prometheus_replica=~".*-shard-1-.",pod!~".*-shard-1-."}')
    name = "prom-agent-k8s" if week.plan.is_agent else "prometheus-k8s"
    name += "-shard-1" if others else ""
    week.change_prometheus(paused=True)
    week.kubectl(f"scale statefulset {name} --replicas 0")
    time.sleep(240)
    faults = [it for status in week.statuses() for it in status["wrong"] if "no replica" in it]
    require(faults, "no fault names the lost shard")
    week.change_prometheus(paused=False)
    week.kubectl(f"scale statefulset {name} --replicas 2")
    week.wait_ready(REPLICAS, replicas)
    # The loss is listed once the shard has shown that it has no backlog.
    wait("the gap is a loss", lambda: witness.recent(
        f'ALERTS{{prometheus="{week.name}/k8s",alertname="HighlanderLosses"}}'), PAUSE)


@step(may_alert=True)
def lose_nodes(week):
    """All of Highlander's pods are gone, and so are no targets. That must raise the alerts."""
    def has(alert, state):
        return witness.recent(f'ALERTS{{prometheus="{week.name}/k8s",instance="",'
                              f'alertname="{alert}",alertstate="{state}"}}')

    week.kubectl("scale statefulset highlander --replicas 0")
    wait("HighlanderDown fires", lambda: has("HighlanderDown", "firing"), PAUSE)
    require(has("HighlanderDeliveryStopped", "pending"), "HighlanderDeliveryStopped is not pending")
    week.kubectl("scale statefulset highlander --replicas 2")
    week.wait_ready(SELECTOR, 2)

"""Compares a week's storage with the witness, and reads the chart's alerts from the witness.

Each replica also writes directly to the witness, which keeps the replica label. So the samples and
alerts of a replaced pod still count.
"""
import bisect
import collections
import json
import time
import urllib.parse

from prometheus_operator import NAMESPACE
from stage import API, TIMEOUT, get, say
from storage import PORT

INTERVAL = 15
# cAdvisor renews a sample every 10 to 20 s, however often it is scraped.
OTHER_INTERVALS = {"kubelet": 30, "apiserver": 30, "kubelet/probes": 30, "kubelet/cadvisor": 24}
# While the lead moves, an alert is pending for a round or two.
PENDING_SECONDS_MAX = 90
Target = collections.namedtuple("Target", "job instance metrics_path pod")


def query(expression, at, service="witness", namespace=NAMESPACE):
    address = json.loads(get(f"{API}/{namespace}/services/{service}"))["spec"]["clusterIP"]
    parameters = urllib.parse.urlencode({"query": expression, "time": int(at)})
    answer = get(f"http://{address}:{PORT}/api/v1/query?{parameters}", seconds=TIMEOUT)
    return json.loads(answer)["data"]["result"]


def samples(selector, since, until, *storage):
    """Returns the labels and the times of each series that has more than stale markers."""
    found = [(it["metric"], [at for at, value in it["values"] if value != "NaN"])
             for it in query(f"{selector}[{int(until - since)}s]", until, *storage)]
    return [(labels, times) for labels, times in found if times]


def recent(selector):
    """Returns the labels of each series that was 1 in the last minute, as `up` or `ALERTS` are."""
    return [it["metric"] for it in query(f"max_over_time({selector}[1m]) == 1", time.time())]


def replicas_by_target(week):
    """Counts the replicas that have lately scraped each target."""
    found = query(f'last_over_time(up{{prometheus="{week}/k8s"}}[45s]) == 1', time.time())
    return collections.Counter(Target(*(it["metric"].get(name, "") for name in Target._fields))
                               for it in found)


def alerts(week, since):
    """Prints the chart's alerts, and returns those that fired or were long pending.

    A HighlanderFault goes by the name of its kind.
    """
    raised = set()
    selector = f'ALERTS{{prometheus="{week}/k8s",alertname=~"Highlander.*"}}'
    for labels, times in samples(selector, since, time.time()):
        if labels["alertstate"] == "firing" or len(times) * INTERVAL > PENDING_SECONDS_MAX:
            raised.add(labels.get("kind", labels["alertname"]))
        keys = "alertname", "alertstate", "kind", "cause", "group", "prometheus_replica"
        words = " ".join(labels[key] for key in keys if key in labels)
        say(f"    alert {words}, {clock(times[0])} to {clock(times[-1])}")
    return raised


def failed_scrapes(week, since):
    """Prints the scrapes that have failed, since their stale markers often explain a loss."""
    selector = f'up{{prometheus="{week}/k8s"}}[{int(time.time() - since)}s]'
    for it in query(selector, time.time()):
        if failed := [clock(at) for at, value in it["values"] if value == "0"]:
            labels = {**it["metric"], "__name__": "up"}
            say(f"    {labels['prometheus_replica']} failed to scrape {origin_of(labels)} "
                f"{labels['instance']} at {' '.join(failed)}")


def count(week, since, until):
    """Counts the stored, missing and doubled rounds between two times, and prints examples."""
    span = f'{{prometheus="{week}/k8s"}}', since - 60, until + 40
    sent, stored = by_series(samples(*span)), by_series(samples(*span, "storage", week))
    total, flaws = collections.Counter(), collections.defaultdict(list)
    for series, replicas in sent.items():
        labels, copies = dict(series), stored.get(series, [])
        origin = origin_of(labels)
        total["stored"] += sum(since <= at < until for times in copies for at in times)
        interval = OTHER_INTERVALS.get(origin, INTERVAL)
        for flaw, at in [*missing(replicas, copies, interval), *doubled(replicas, copies)]:
            if since <= at < until:
                total[flaw] += 1
                flaws[origin, flaw].append((at, f"{labels['__name__']} {labels.get('pod', '')}"))
    say(f"rounds from {clock(since)} to {clock(until)}: {dict(total)}")
    for (origin, flaw), found in sorted(flaws.items()):
        (first, example), (last, _) = min(found), max(found)
        say(f"    {origin}: {len(found)} {flaw}, {clock(first)} to {clock(last)}, as in {example}")
    return total


def by_series(found):
    """Maps the labels without the replica's to a list of times for each replica."""
    series = collections.defaultdict(list)
    for labels, times in found:
        labels.pop("prometheus_replica", None)
        series[frozenset(labels.items())].append(times)
    return series


def origin_of(labels):
    if labels["__name__"].startswith("ALERTS"):
        return "alerts"
    if ":" in labels["__name__"]:
        return "rules"
    return labels.get("job", "") + labels.get("metrics_path", "").removeprefix("/metrics")


def missing(replicas, copies, interval):
    """Yields each round that a replica has, and that no stored sample is near."""
    stored, last = sorted(sum(copies, [])), 0
    for at in sorted(sum(replicas, [])):
        place = bisect.bisect(stored, at)
        neighbours = stored[max(place - 1, 0):place + 1]
        is_covered = any(abs(at - other) < 0.97 * interval for other in neighbours)
        if not is_covered and at - last > 0.95 * interval:
            last = at
            yield "missing" if len(neighbours) == 2 else "missing at an end", at


def doubled(replicas, copies):
    """Yields the later of two close samples in the storage, unless one replica has sent both."""
    def has_both(times, first, second):
        return times.count(first) > 1 if first == second else first in times and second in times

    for times in copies:
        for first, second in zip(times, times[1:]):
            is_close = second - first < 0.45 * INTERVAL
            if is_close and not any(has_both(it, first, second) for it in replicas):
                yield "doubled", second


def clock(at):
    return time.strftime("%T", time.localtime(at))

"""Runs scenes one after another under continuous load, and ends with a table. `run` starts it.

A scene takes over the installation of the one before, which saves a minute each. Its rounds begin
where those of the one before end, so no round between two scenes escapes the judge.
"""
import argparse
import os
import sys
import tempfile
import time
import traceback

import prometheus_operator
import weeks
from scenes import SCENES
from stage import Failure, Stage, say, show, wait, wait_ready
from storage import INTERVAL, SERIES, TARGETS, Count

# A scene answers for the scrapes of this many seconds after its last step. The pause also lets a
# new pod receive its copies: a cluster protects against one failure at a time.
AFTERMATH = 3 * INTERVAL
COLUMNS = "{:22} {:>7} {:>6} {:>9} {:>7} {:>7} {:>9} {:>5} {:>6} {:>7}  {}"
BLANK = "-" * len(Count._fields)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--list", action="store_true")
    for name in "--release", "--before", "--peers", "--operator", "--crds":
        parser.add_argument(name)
    parser.add_argument("--api-server", nargs=2, type=int, metavar=("STATUS", "SECONDS"))
    parser.add_argument("scenes", nargs="*")
    arguments = parser.parse_args()
    of_operator = [it for it in arguments.scenes if it.startswith(weeks.PREFIX)]
    if arguments.list:
        return list_scenes(of_operator)
    os.chdir(tempfile.mkdtemp())
    stage = Stage(arguments.release, arguments.before, f"{arguments.peers}/prometheus")
    played = [(name, *play(stage, name)) for name in arguments.scenes if name in SCENES]
    # Judged last, so that a sample which arrives during a later scene still counts against its own.
    rows = [judge(stage, *it) for it in played]
    if of_operator:
        rows += play_weeks(stage, arguments, of_operator)
    if arguments.api_server:
        status, seconds = arguments.api_server
        rows.insert(0, ["api-server", seconds, *BLANK, "FAILED" if status else "passed"])
    print("\n" + COLUMNS.format("scene", "seconds", *Count._fields[:-1], "delay s", "result"))
    for row in rows:
        print(COLUMNS.format(*row))
    failed = sum(row[-1].startswith("FAILED") for row in rows)
    print(f"\n{len(rows) - failed} of {len(rows)} scenes passed")
    return 1 if failed else 0


def list_scenes(of_operator):
    """Prints the names of all scenes, or returns what is wrong with a week's chosen steps."""
    try:
        names = [weeks.parse(it)[0] for it in of_operator]
    except Failure as error:
        return str(error)
    if len(set(names)) < len(names):
        return "a week can run only once"
    print("\n".join([*SCENES, *(weeks.PREFIX + it for it in weeks.PLANS)]))


def play(stage, name):
    """Returns the scene's seconds, the span of its rounds, and its remark or its failure."""
    scene, began = SCENES[name], time.time()
    print(f"\n== {name}, {time.strftime('%T')}", flush=True)
    try:
        if scene.installs or not stage.judged_from:
            stage.uninstall()
        if not scene.installs and not stage.judged_from:
            stage.install()
            wait_ready()
            stage.start_senders()
            time.sleep(AFTERMATH)
        stage.reported.clear()
        began = time.time()
        remark = scene.play(stage)
        seconds, span = round(time.time() - began), None
        if stage.judged_from:
            until = time.time() + AFTERMATH
            wait("the storage and the twins have caught up", lambda: all(
                stage.storage.has_all_after(until, place) for place in stage.storage.samples))
            span, stage.judged_from = (stage.judged_from, until), until
            say(stage.storage.count(*span))
        return seconds, span, remark
    except Exception as error:
        say(f"FAILED: {error if isinstance(error, Failure) else traceback.format_exc()}")
        show("kubectl get pods; kubectl get events | tail -n 15", None)
        # The next scene starts with a new installation.
        stage.judged_from = None
        return round(time.time() - began), None, error


def judge(stage, name, seconds, span, remark):
    """Returns a scene's row of the table."""
    if isinstance(remark, Exception):
        return [name, seconds, *BLANK, "FAILED: " + str(remark).partition("\n")[0][:100]]
    count = stage.storage.count(*span) if span else None
    allowed = SCENES[name].allowed
    # One request in flight may come again, and it has at most two rounds of each series.
    rounds = {"missing": 0, "doubled": 0, "reordered": 0, "alien": 0, "resent": 2} | allowed
    for column, most in rounds.items():
        if count and getattr(count, column) > most * TARGETS * SERIES:
            return [name, seconds, *count, f"FAILED: too many are {column}"]
    limits = ", ".join(f"{most * TARGETS * SERIES} {column}" for column, most in allowed.items())
    words = ["passed", remark, limits and f"may have {limits}"]
    return [name, seconds, *(count or BLANK), "; ".join(filter(None, words))]


def play_weeks(stage, arguments, scenes):
    """Runs the operator's scenes, and returns their rows of the table."""
    print(f"\n== the operator, {time.strftime('%T')}", flush=True)
    try:
        stage.uninstall()
        victoria_metrics = f"{arguments.peers}/victoria-metrics"
        prometheus_operator.install(arguments.operator, arguments.crds, victoria_metrics)
    except Failure as error:
        say(f"FAILED: {error}")
        return [["operator", 0, *BLANK, "FAILED: it can't be installed"]]
    rows = []
    for name, seconds, rounds, failure in weeks.play_all(
            scenes, stage.chart, f"{arguments.peers}/prometheus"):
        count = Count(*BLANK)._replace(stored=rounds["stored"], doubled=rounds["doubled"],
                                       missing=rounds["missing"] + rounds["missing at an end"])
        result = "FAILED: " + failure.partition("\n")[0][:100] if failure else "passed"
        rows.append([name, seconds, *count, result])
    return rows


sys.exit(main())

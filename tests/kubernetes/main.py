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
    for name in "--release", "--before", "--prometheus":
        parser.add_argument(name)
    parser.add_argument("--api-server", nargs=2, type=int, metavar=("STATUS", "SECONDS"))
    parser.add_argument("scenes", nargs="*")
    arguments = parser.parse_args()
    if arguments.list:
        return print("\n".join(SCENES))
    os.chdir(tempfile.mkdtemp())
    stage = Stage(arguments.release, arguments.before, arguments.prometheus)
    played = [(name, *play(stage, name)) for name in arguments.scenes]
    # Judged last, so that a sample which arrives during a later scene still counts against its own.
    rows = [judge(stage, *it) for it in played]
    if arguments.api_server:
        status, seconds = arguments.api_server
        rows.insert(0, ["api-server", seconds, *BLANK, "FAILED" if status else "passed"])
    print("\n" + COLUMNS.format("scene", "seconds", *Count._fields[:-1], "delay s", "result"))
    for row in rows:
        print(COLUMNS.format(*row))
    failed = sum(row[-1].startswith("FAILED") for row in rows)
    print(f"\n{len(rows) - failed} of {len(rows)} scenes passed")
    return 1 if failed else 0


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


sys.exit(main())

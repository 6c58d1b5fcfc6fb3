"""The targets, the storage and the twins in one HTTP server, and the judge of what was stored.

Each Prometheus replica pushes through Highlander to the storage, and directly to its twin. A round
is one scrape of one series. The storage must have each round that either twin has, once and in
order, and no sample that neither has. The judge never asks Highlander.
"""
import base64
import collections
import http.server
import struct
import time

PORT = 8428
# A short scrape interval gives even the quickest scene several rounds.
INTERVAL, TARGETS, SERIES = 5, 4, 3

Sample = collections.namedtuple("Sample", "series time value arrival")
Count = collections.namedtuple("Count", "stored twins missing doubled reordered alien resent delay")


class Storage(http.server.ThreadingHTTPServer):
    def __init__(self, address):
        super().__init__((address, PORT), Handler)
        self.samples = {"storage": [], "a": [], "b": []}
        self.is_up = True
        # Without any, the storage asks for no login.
        self.passwords = set()
        self.last_password = None

    def handle_error(self, *_):
        """Stays silent, because a pod that ends resets its connections."""

    def has_all_after(self, moment, place="storage"):
        """Returns whether each series has a sample that was scraped after `moment`."""
        series = {it.series for it in self.samples[place] if it.time > moment}
        return len(series) == TARGETS * SERIES

    def count(self, since, until):
        """Compares the storage with the twins, for the scrapes between two times."""
        def is_inside(at):
            return since <= at < until

        twins = self.samples["a"] + self.samples["b"]
        known = {it[:3] for it in twins}
        alien = sum(is_inside(it.time) and it[:3] not in known for it in self.samples["storage"])
        stored = missing = doubled = reordered = resent = delay = 0
        for series in {it.series for it in twins}:
            times = []
            for it in (it for it in self.samples["storage"] if it.series == series):
                # A request in flight at a crash may come again, which stores nothing new.
                if it.time in times:
                    resent += is_inside(it.time)
                    continue
                if is_inside(it.time):
                    stored += 1
                    reordered += it.time < max(times, default=0)
                    delay = max(delay, it.arrival - it.time)
                times.append(it.time)
            scraped = [[it.time for it in self.samples[twin] if it.series == series]
                       for twin in "ab"]
            missing += missing_rounds(scraped, sorted(times), is_inside)
            doubled += sum(map(is_inside, doubled_rounds(sorted(times))))
        sizes = "/".join(str(sum(is_inside(it.time) for it in self.samples[twin])) for twin in "ab")
        return Count(stored, sizes, missing, doubled, reordered, alien, resent, round(delay))


# The replicas scrape at different offsets. At a failover, one step between stored samples may
# therefore be half an interval shorter or longer, which both functions below allow.

def missing_rounds(scraped, stored, is_inside):
    """Counts the rounds that the storage lacks. `scraped` has the times of each twin."""
    uncovered = [0]
    for at in sorted(filter(is_inside, sum(scraped, []))):
        is_covered = any(abs(at - other) < 0.8 * INTERVAL for other in stored)
        if not is_covered and at - uncovered[-1] > 0.95 * INTERVAL:
            uncovered.append(at)
    # Long steps don't add up: after a failover and back, the storage has as many rounds as a twin.
    shortfall = min(sum(map(is_inside, it)) for it in scraped) - sum(map(is_inside, stored))
    # The edges of a span and one failover can each hide a round.
    return max(len(uncovered) - 1, shortfall - 2)


def doubled_rounds(stored):
    kept, doubled = [0, 0], []
    for at in stored:
        is_early = at - kept[-1] < 0.45 * INTERVAL or at - kept[-2] < 1.05 * INTERVAL
        (doubled if is_early else kept).append(at)
    return doubled


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def answer(self, status, text=""):
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self):
        value = time.time() % 1e6
        self.answer(200, "".join(f'work_total{{n="{n}"}} {value:.1f}\n' for n in range(SERIES)))

    def do_POST(self):
        storage, body = self.server, self.rfile.read(int(self.headers["Content-Length"]))
        place = self.path.removeprefix("/twin/") if self.path.startswith("/twin/") else "storage"
        if place == "storage":
            login = base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic "))
            storage.last_password = password = login.decode().partition(":")[2]
            if not storage.is_up:
                return self.answer(503)
            if storage.passwords and password not in storage.passwords:
                return self.answer(401)
        storage.samples[place].extend(list(samples_of(body, is_twin=place != "storage")))
        self.answer(204)


def samples_of(body, is_twin):
    """Yields the targets' samples in a remote write request, without stale markers."""
    for series in messages(unsnappy(body), 1):
        labels = {it[1]: it[2] for it in (dict(fields(label)) for label in messages(series, 1))}
        if is_twin:
            del labels[b"prometheus_replica"]
        for sample in (dict(fields(it)) for it in messages(series, 2)):
            value, = struct.unpack("<d", sample.get(1, bytes(8)))
            # A stale marker is a NaN, which fails the comparison.
            if labels[b"__name__"] == b"work_total" and value >= 0:
                yield Sample(tuple(sorted(labels.items())), sample[2] / 1000, value, time.time())


def messages(data, number):
    return (value for key, value in fields(data) if key == number)


def fields(data):
    """Yields number and value of each protobuf field: a varint, or else its bytes."""
    at = 0
    while at < len(data):
        key, at = varint(data, at)
        value, at = varint(data, at) if key & 7 in (0, 2) else (8, at)
        if key & 7:
            value, at = data[at:at + value], at + value
        yield key >> 3, value


def unsnappy(data):
    out, at = bytearray(), varint(data, 0)[1]
    while at < len(data):
        kind, size, at = data[at] & 3, data[at] >> 2, at + 1
        width = (max(size - 59, 0), 1, 2, 4)[kind]
        number, at = int.from_bytes(data[at:at + width], "little"), at + width
        if kind == 0:
            size = (number if width else size) + 1
            out += data[at:at + size]
            at += size
            continue
        size, back = ((size & 7) + 4, size >> 3 << 8 | number) if kind == 1 else (size + 1, number)
        for _ in range(size):
            out.append(out[-back])
    return bytes(out)


def varint(data, at):
    value = shift = 0
    while True:
        value |= (data[at] & 127) << shift
        at, shift = at + 1, shift + 7
        if data[at - 1] < 128:
            return value, at

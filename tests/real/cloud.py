"""Stand-ins for issuers and managed storages, on the loopback. Other people's code decides what is valid.

    cloud.py PORT TLS_PORT TUNNEL_PORT STORAGE_PORT

Authlib issues and checks tokens, moto gives out roles, and botocore verifies signatures. Each request is a
line of requests.jsonl. The files issuer-down and storage-down switch those off, and revoke ends all tokens.
The tunnel is a proxy that leads every CONNECT to TLS_PORT, whatever host it names.
"""

import datetime
import json
import logging
import os
import re
import secrets
import socket
import sys
import threading
import time
import urllib.error
import urllib.request

os.environ["AUTHLIB_INSECURE_TRANSPORT"] = "1"

import flask
from authlib.integrations.flask_oauth2 import AuthorizationServer
from authlib.oauth2.rfc6749 import ClientMixin, grants
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from moto.moto_server.werkzeug_app import create_backend_app
from werkzeug.serving import make_server

PORT, TLS_PORT, TUNNEL_PORT, STORAGE_PORT = map(int, sys.argv[1:])
SECRET = "s3cret +/&= of the client"
WORKLOAD_TOKEN = "the.token.of-the-workload"
TENANT = "11111111-1111-1111-1111-111111111111"
SHORT_LIFE = 10

app, request, lock = flask.Flask(__name__), flask.request, threading.Lock()
app.url_map.merge_slashes = False
app.config["OAUTH2_TOKEN_EXPIRES_IN"] = {"client_credentials": SHORT_LIFE}
sts = create_backend_app("sts").test_client()
# The end and the owner of each token; the secret, session token and owner of each access key.
tokens = {}
keys = {name: ("secret/of+" + name, None, name) for name in ("STATIC", "ENVIRONMENT", "PROFILE")}


def note(**fields):
    with lock, open("requests.jsonl", "a") as file:
        print(json.dumps(fields), file=file)


@app.before_request
def keep_body():
    request.get_data()


@app.after_request
def note_request(answer):
    note(
        method=request.method,
        path=request.path,
        query=request.args.to_dict(),
        form=request.form.to_dict(),
        headers={name.lower(): value for name, value in request.headers},
        status=answer.status_code,
        owner=flask.g.get("owner"),
        issued=flask.g.get("issued", []),
    )
    return answer


class Client(ClientMixin):
    def __init__(self, name):
        self.name = name

    def get_client_id(self):
        return self.name

    def get_allowed_scope(self, scope):
        return scope or ""

    def check_client_secret(self, secret):
        # The header has it form-encoded, and Authlib leaves a plus as it is.
        return secret in (SECRET, SECRET.replace(" ", "+"))

    def check_endpoint_auth_method(self, method, endpoint):
        return method != "client_secret_basic" or self.name != "form"

    def check_grant_type(self, grant_type):
        return grant_type == "client_credentials"


class Grant(grants.ClientCredentialsGrant):
    TOKEN_ENDPOINT_AUTH_METHODS = ["client_secret_basic", "client_secret_post", "workload"]


def save_token(token, owner):
    tokens[token["access_token"]] = (time.time() + int(token["expires_in"]), owner)
    flask.g.issued = [token["access_token"]]
    return token


def of_workload(query_client, asked):
    is_right = asked.form.get("client_assertion") == WORKLOAD_TOKEN
    return query_client(asked.form["client_id"]) if is_right else None


issuer = AuthorizationServer(app, Client, lambda token, asked: save_token(token, asked.client.name))
issuer.register_grant(Grant)
issuer.register_client_auth_method("workload", of_workload)


@app.post("/token")
@app.post("/<tenant>/oauth2/v2.0/token")
def token(tenant=None):
    if os.path.exists("issuer-down"):
        return f"closed for repairs, {request.headers.get('Authorization')}", 503
    return issuer.create_token_response()


@app.get("/common/discovery/instance")
def aliases():
    tenant = request.args["authorization_endpoint"].removesuffix("/oauth2/v2.0/authorize")
    names = {"preferred_network": request.host, "preferred_cache": request.host, "aliases": [request.host]}
    return {"tenant_discovery_endpoint": f"{tenant}/v2.0/.well-known/openid-configuration", "metadata": [names]}


@app.get("/<tenant>/v2.0/.well-known/openid-configuration")
def discovery(tenant):
    # As Entra ID does, it names a tenant by its id also when asked by its domain.
    base = f"https://{request.host}/{TENANT if '.' in tenant else tenant}"
    paths = {"token_endpoint": "oauth2/v2.0/token", "authorization_endpoint": "authorize", "issuer": "v2.0"}
    return {name: f"{base}/{path}" for name, path in paths.items()}


@app.get("/metadata/identity/oauth2/token")
@app.get("/app-service")
def managed_identity():
    if request.headers.get("Metadata") != "true" and request.headers.get("X-Identity-Header") != SECRET:
        return "a header is missing", 400
    end = str(int(time.time()) + 3600)
    token = {"access_token": secrets.token_urlsafe(900), "expires_in": "3600", "expires_on": end}
    return save_token(token, request.args.get("client_id", "machine"))


def signer():
    """Returns the owner of the keys by which botocore arrives at the request's signature."""
    found = re.fullmatch(
        r"AWS4-HMAC-SHA256 Credential=(\w+)/\d+/([\w-]+)/(\w+)/aws4_request, SignedHeaders=(\S+), Signature=(\w+)",
        request.headers.get("Authorization", ""),
    )
    if not found or found[1] not in keys:
        return None
    (key, region, service, names, signature), (secret, session, owner) = found.groups(), keys[found[1]]
    target = request.environ["RAW_URI"]
    url = target if target.startswith("http") else f"http://{request.host}{target}"
    again = AWSRequest(request.method, url, {it: request.headers[it] for it in names.split(";")}, request.get_data())
    again.context["timestamp"] = request.headers["X-Amz-Date"]
    auth = SigV4Auth(Credentials(key, secret), service, region)
    is_right = auth.signature(auth.string_to_sign(again, auth.canonical_request(again)), again) == signature
    is_right &= request.headers.get("X-Amz-Security-Token") == session
    return f"{owner} in {region} for {service}" if is_right else None


@app.post("/")
@app.post("/sts/")
def roles():
    flask.g.owner = signer()
    if not flask.g.owner and request.form.get("WebIdentityToken") != WORKLOAD_TOKEN:
        return "SignatureDoesNotMatch", 403
    host = "https://sts.amazonaws.com"
    # Each request has a thread, and they share the client.
    with lock:
        xml = sts.post("/", base_url=host, data=request.get_data(), content_type=request.content_type).text
    key, *flask.g.issued = (re.search(f"<{it}>(.*?)<", xml)[1] for it in ("AccessKeyId", "SecretAccessKey", "SessionToken"))
    keys[key] = (*flask.g.issued, request.form["RoleArn"].rsplit("/")[-1])
    return xml


def new_keys(owner):
    key, flask.g.issued = secrets.token_hex(10).upper(), [secrets.token_urlsafe(30), secrets.token_urlsafe(600)]
    keys[key] = (*flask.g.issued, owner)
    end = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(hours=6)
    fields = zip(("AccessKeyId", "SecretAccessKey", "Token"), (key, *flask.g.issued))
    return {"Code": "Success", "Expiration": end.strftime("%Y-%m-%dT%H:%M:%SZ"), **dict(fields)}


@app.get("/container")
def container():
    return new_keys("container") if request.headers.get("Authorization") == WORKLOAD_TOKEN else ("no token", 401)


@app.put("/latest/api/token")
def instance_token():
    return "of-the-instance", {"X-Aws-Ec2-Metadata-Token-Ttl-Seconds": "300"}


@app.get("/latest/meta-data/iam/security-credentials/")
@app.get("/latest/meta-data/iam/security-credentials/<role>")
def instance(role=None):
    if request.headers.get("X-Aws-Ec2-Metadata-Token") != "of-the-instance":
        return "no token", 401
    return new_keys(role) if role else "instance"


@app.post("/moved/<path:name>")
def moved(name):
    return flask.redirect(f"/store/{name}", 307)


@app.post("/moved-to-http/<path:name>")
def moved_to_http(name):
    return flask.redirect(f"http://127.0.0.1:{PORT}/store/{name}", 307)


@app.post("/moved-token")
def moved_token():
    return flask.redirect("/token", 308)


@app.route("/forbidden", methods=["GET", "POST"])
def forbidden():
    return f"not with {request.headers['Authorization']}", 403


@app.route("/store/<path:name>", methods=["GET", "POST"])
def store(name):
    if os.path.exists("storage-down"):
        return "the storage is down", 503
    with lock:
        if os.path.exists("revoke"):
            os.remove("revoke")
            tokens.clear()
    given = request.headers.get("Authorization", "")
    end, owner = tokens.get(given.removeprefix("Bearer "), (0, None))
    flask.g.owner = owner if time.time() < end else signer()
    if not flask.g.owner:
        return f"not with {given} {request.headers.get('X-Amz-Security-Token')}", 401
    if request.method == "GET":
        try:
            url = f"http://127.0.0.1:{STORAGE_PORT}/{name}?{request.query_string.decode()}"
            return urllib.request.urlopen(url).read()
        except urllib.error.HTTPError as refusal:
            return refusal.read(), refusal.code
    if STORAGE_PORT:
        headers = {it: request.headers[it] for it in ("Content-Type", "Content-Encoding")}
        url = f"http://127.0.0.1:{STORAGE_PORT}/api/v1/write"
        try:
            urllib.request.urlopen(urllib.request.Request(url, request.get_data(), headers))
        except urllib.error.HTTPError as refusal:
            return refusal.read(), refusal.code
    return "", 204


def copy(source, sink):
    try:
        while piece := source.recv(65536):
            sink.sendall(piece)
        sink.shutdown(socket.SHUT_WR)
    except OSError:
        pass


def tunnel(client):
    lines = iter(client.makefile("r", newline="\r\n").readline, "\r\n")
    (method, target, _), headers = next(lines).split(), dict(it.strip().split(": ", 1) for it in lines)
    note(method=method, path=target, headers={name.lower(): value for name, value in headers.items()})
    client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
    server = socket.create_connection(("127.0.0.1", TLS_PORT))
    threading.Thread(target=copy, args=(server, client)).start()
    copy(client, server)


logging.getLogger("werkzeug").setLevel(logging.WARNING)
tunnels = socket.create_server(("127.0.0.1", TUNNEL_PORT))
for port, tls in ((TLS_PORT, ("cloud.crt", "cloud.key")), (PORT, None)):
    threading.Thread(target=make_server("127.0.0.1", port, app, threaded=True, ssl_context=tls).serve_forever).start()
while True:
    threading.Thread(target=tunnel, args=(tunnels.accept()[0],)).start()

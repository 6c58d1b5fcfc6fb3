# The image: the program, its shared libraries and CA certificates. It has no shell, and no time zone: the log is
# in UTC.
#
# dist/release builds only the last stage, and gives it a folder in place of the first. Docker builds both, from
# the root of the repository:
#
#     docker build -f dist/Dockerfile --build-arg HIGHLANDER_COMMIT=$(git rev-parse --short=8 HEAD) -t highlander .
FROM rust:1-bookworm AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates jq \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
ARG HIGHLANDER_COMMIT=unknown
RUN cargo build --profile lto --locked && dist/image-files target/lto/highlander /out

FROM scratch
COPY --from=build /out/system /
COPY --from=build /out/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /out/highlander /out/licenses.txt /
# /var/lib/highlander, for `state` and queues. A volume mounted there takes over its owner.
COPY --from=build --chown=65532:65532 /out/state /var/lib
# The default hold directory is made there.
ENV STATE_DIRECTORY=/var/lib/highlander
# A number, because the image has no /etc/passwd; Kubernetes' runAsNonRoot needs one too.
USER 65532:65532
# Data, the admin listener, and the datagrams of a cluster.
EXPOSE 9091 9092 6746/udp
ENTRYPOINT ["/highlander"]

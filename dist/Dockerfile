# An image with nothing in it but the program and CA certificates, built from the root of the repository:
#
#     docker build -f dist/Dockerfile -t highlander:0.1.0 .
#
# The binary is static, so the image has no system that needs updates; mimalloc replaces the slow allocator of
# musl. The certificates are Debian's at the time of the build. The image has no time zone: the log is in UTC.
FROM rust:1-bookworm AS build
# The allocator, zstd and parts of TLS are C.
RUN apt-get update \
    && apt-get install -y --no-install-recommends musl-tools ca-certificates \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN target=$(uname -m)-unknown-linux-musl \
    && rustup target add "$target" \
    && cargo build --release --locked --target "$target" --bin highlander \
    && mkdir /out \
    # Function names stay, for the stack of a process that hangs. Lines and variables are removed.
    && strip --strip-debug -o /out/highlander "target/$target/release/highlander" \
    # Folder for `state` and queues. A volume mounted there takes over its owner.
    && install -d -o 65532 -g 65532 -m 0700 /out/state

FROM scratch
COPY --from=build /out/highlander /highlander
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build --chown=65532:65532 /out/state /var/lib/highlander
# A number, because the image has no /etc/passwd; Kubernetes' runAsNonRoot needs one too.
USER 65532:65532
# Data, the admin listener, and the datagrams of a cluster.
EXPOSE 9091 9092 6746/udp
ENTRYPOINT ["/highlander"]
